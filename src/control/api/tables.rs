//! The tables: their report, their recovery, and backups of tables and maps.

use std::{io, time::Duration};

use axum::{
    Extension, Json,
    body::{Body, Bytes},
    extract::State,
    response::{IntoResponse, Response},
};
use futures_util::{StreamExt, stream};
use http::{StatusCode, header};
use serde::Serialize;
use tokio::{
    io::{AsyncWriteExt, BufReader, DuplexStream},
    runtime::Handle,
    sync::mpsc,
    time::timeout,
};
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;

use crate::{
    api::table_errors::{BackupError, RecoverError},
    base::Tasks,
    control::{
        endpoint::routes, operator::Operator, problem::Problem, state::SharedState,
        throttle::QueuePlace,
    },
    live::tables::{BackupSummary, backup::Backup},
    node::Node,
    report::{RecoveryReport, TablesReport},
    sentence::with_causes,
};

/// How long a client may take or send nothing of a backup. Then its transfer is broken off.
const MAX_SILENCE: Duration = Duration::from_mins(1);

/// The size of the parts in which a backup is transferred.
const PART_BYTES: usize = 64 << 10;

/// How many parts may wait for a client. Then their thread waits too.
const MAX_WAITING_PARTS: usize = 4;

// The audit log's names of an action and of its target.
const BACK_UP: &str = "download a backup";
const TABLES_AND_MAPS: &str = "tables and maps";

pub(super) fn routes() -> OpenApiRouter<SharedState> {
    OpenApiRouter::new()
        .routes(routes!(tables))
        .routes(routes!(plan_recovery, recover))
        .routes(routes!(backup))
        .routes(routes!(restore))
}

/// Returns who leads the tables, who votes, and how much they hold. Null while the node that answers has no tables.
#[utoipa::path(get, path = "/api/v1/tables", tag = "tables", responses((status = 200, body = Option<TablesReport>)))]
async fn tables(State(node): State<Node>) -> Json<Option<TablesReport>> {
    Json(node.tables_report())
}

/// Returns what a recovery of the tables would do now. Null if none is needed.
#[utoipa::path(get, path = "/api/v1/tables/recovery", tag = "tables", responses((status = 200, body = Option<RecoveryReport>)))]
async fn plan_recovery(State(node): State<Node>) -> Json<Option<RecoveryReport>> {
    Json(node.plan_table_recovery().ok())
}

/// Lets the tables go on after a majority of their voters is gone for good, and dismisses all missing members.
///
/// First make sure that the lost voters are off. The status is 409 if no recovery is needed.
#[utoipa::path(post, path = "/api/v1/tables/recovery", tag = "tables", responses((status = 200, body = RecoveryReport)))]
async fn recover(operator: Operator) -> Result<Json<RecoveryReport>, Problem> {
    let recovered = operator.node().recover_tables().await.map_err(Problem::from);
    let target = match &recovered {
        Ok(report) if !report.must_stay_off.is_empty() => {
            format!("tables, without {}", report.must_stay_off.join(", "))
        }
        _ => "tables".to_owned(),
    };
    operator.record("recover", &target, None, recovered).map(Json)
}

/// Returns a backup of all tables and maps, with a line of JSON for each entry.
///
/// The backup is complete only if its last line is `{"entries":N}`. The status is 409 if there is nothing to back up.
#[utoipa::path(post, path = "/api/v1/backup", tag = "tables",
    responses((status = 200, body = String, content_type = "application/x-ndjson")))]
async fn backup(
    operator: Operator,
    Extension(place): Extension<QueuePlace>,
) -> Result<Response, Problem> {
    let cluster = operator.node().cluster();
    let backup = match cluster.take_backup().await {
        Ok(backup) => backup,
        Err(error) => return operator.record(BACK_UP, TABLES_AND_MAPS, None, Err(error.into())),
    };
    let (download, body) = Download::new(operator.node().client_tasks().clone());
    tokio::task::spawn_blocking(move || {
        let sent = download.send_backup(&backup);
        if operator.record(BACK_UP, TABLES_AND_MAPS, None, sent).is_ok() {
            download.finish();
        }
        drop(place); // This limits the threads and the snapshots that one token can hold.
    });
    Ok(([(header::CONTENT_TYPE, "application/x-ndjson")], body).into_response())
}

/// The sending end of a response's body, for a thread that may block. If it is dropped before
/// [`finish`](Self::finish), the body fails, so that the client does not take it for complete.
struct Download {
    /// `None` follows the last part.
    parts: mpsc::Sender<Option<Bytes>>,
    tasks: Tasks,
}

impl Download {
    fn new(tasks: Tasks) -> (Self, Body) {
        let (parts, mut receiver) = mpsc::channel::<Option<Bytes>>(MAX_WAITING_PARTS);
        let body = stream::poll_fn(move |context| {
            receiver.poll_recv(context).map(|received| match received {
                Some(part) => part.map(Ok),
                None => Some(Err(io::Error::other("the download was broken off"))),
            })
        });
        (Self { parts, tasks }, Body::from_stream(body))
    }

    fn send_backup(&self, backup: &Backup) -> Result<(), Problem> {
        let mut part = Vec::new();
        for line in backup.lines() {
            if part.len() >= PART_BYTES {
                self.send(Some(std::mem::take(&mut part).into()))?;
            }
            part.extend_from_slice(&line);
        }
        self.send(Some(part.into()))
    }

    fn finish(self) {
        let _ = self.send(None); // A client may leave once it has the last line.
    }

    fn send(&self, part: Option<Bytes>) -> Result<(), Problem> {
        let sending = self.tasks.until_cancelled(self.parts.send_timeout(part, MAX_SILENCE));
        match Handle::current().block_on(sending) {
            Some(Ok(())) => Ok(()),
            Some(Err(_)) => Err(Problem::invalid("the client has stopped reading before the end")),
            None => Err(shutting_down()),
        }
    }
}

/// What a restore has put into the cluster.
#[derive(Debug, Serialize, ToSchema)]
struct Restored {
    /// The number of entries in the application's tables.
    table_entries: usize,
    /// The number of entries in maps.
    map_entries: usize,
}

/// Replaces all tables and maps by those of the backup in the body, which may have any size.
///
/// The status is 400 if the backup is incomplete or invalid. Nothing has changed then.
#[utoipa::path(post, path = "/api/v1/restore", tag = "tables", request_body(content = String, content_type = "text/plain"),
    responses((status = 200, body = Restored)))]
async fn restore(operator: Operator, body: Body) -> Result<Json<Restored>, Problem> {
    let node = operator.node();
    let cluster = node.cluster();
    let (reader, writer) = tokio::io::duplex(PART_BYTES);
    let (restored, received) = tokio::join!(
        cluster.restore_from(BufReader::with_capacity(PART_BYTES, reader)),
        node.client_tasks().until_cancelled(receive(body, writer)),
    );
    let restored = match (restored, received) {
        (Ok(summary), _) => Ok(summary),
        // The file only seems to be cut off.
        (Err(BackupError::Invalid { .. }), Some(Err(broken))) => Err(broken),
        (Err(BackupError::Invalid { .. }), None) => Err(shutting_down()),
        (Err(error), _) => Err(error.into()),
    };
    let BackupSummary { table_entries, map_entries } =
        operator.record("restore a backup", TABLES_AND_MAPS, None, restored)?;
    Ok(Json(Restored { table_entries, map_entries }))
}

/// Passes an upload into `pipe`, as fast as that is read.
async fn receive(body: Body, mut pipe: DuplexStream) -> Result<(), Problem> {
    let silent = || {
        let why = "nothing was restored, because the upload was silent for a minute";
        Problem::new(StatusCode::REQUEST_TIMEOUT, why)
    };
    let mut parts = body.into_data_stream();
    while let Some(part) = timeout(MAX_SILENCE, parts.next()).await.map_err(|_| silent())? {
        let part = part.map_err(|error| {
            Problem::invalid(format!("nothing was restored, because the upload broke off: {error}"))
        })?;
        // After a refusal, the rest is discarded. Many clients read no answer until they have sent all.
        let _ = pipe.write_all(&part).await;
    }
    Ok(())
}

fn shutting_down() -> Problem {
    let why = "this node is shutting down, and has changed nothing: ask another one";
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, why)
}

impl From<BackupError> for Problem {
    fn from(error: BackupError) -> Self {
        let status = match error {
            BackupError::Empty => StatusCode::CONFLICT,
            BackupError::Invalid { .. } => StatusCode::BAD_REQUEST,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self::new(status, with_causes(&error))
    }
}

impl From<RecoverError> for Problem {
    fn from(error: RecoverError) -> Self {
        let status = match error {
            RecoverError::Failed { .. } => StatusCode::SERVICE_UNAVAILABLE,
            RecoverError::NotNeeded => StatusCode::CONFLICT,
        };
        Self::new(status, error.to_string())
    }
}
