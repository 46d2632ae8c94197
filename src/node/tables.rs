//! A node's part in the tables: their start, their report, and their recovery.

use std::{path::PathBuf, sync::Arc};

use tracing::Span;

use super::{Inner, Limits, Node};
use crate::{
    api::table_errors::RecoverError,
    base::clock,
    cluster::MeshConfig,
    group::{Disk, Surroundings, Tables},
    proto::tables::{Millis, TableLimits},
    report::{RecoveryReport, TablesReport},
};

impl Node {
    /// Returns who leads the [tables](crate::tables), who votes, and how much they hold. `None` while the cluster has none.
    pub fn tables_report(&self) -> Option<TablesReport> {
        self.tables().report()
    }

    /// Returns what [`recover_tables`](Self::recover_tables) would do now. Show that to an operator first.
    ///
    /// # Errors
    ///
    /// [`RecoverError::NotNeeded`].
    pub fn plan_table_recovery(&self) -> Result<RecoveryReport, RecoverError> {
        Ok(self.tables().plan_recovery().ok_or(RecoverError::NotNeeded)?.1)
    }

    /// Lets the tables go on after a majority of their voters is gone for good, from the longest log that a running node
    /// has. Also [dismisses](Self::dismiss_member) all missing members.
    ///
    /// First make sure that the lost voters are off. If they are only cut off, they go on taking writes. Those are set
    /// aside into a file when the two sides meet again.
    ///
    /// # Errors
    ///
    /// [`RecoverError`]: nothing changed.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the recovery may happen all the same.
    pub async fn recover_tables(&self) -> Result<RecoveryReport, RecoverError> {
        self.tables().recover().await.map_err(RecoverError::of)
    }

    /// Sets up the tables. They start now if the application has channels for them, or the store has some.
    pub(super) fn prepare_tables(&self, settings: &TableSettings, span: &Span) {
        let Inner { hub, mesh, routes, .. } = &*self.inner;
        let (dial, peer_tasks) = mesh.table_streams();
        let disk = settings.store.as_deref().map(|store| Disk::in_store(store, mesh.cluster()));
        let is_used = hub.gate().channels.use_tables() || disk.as_ref().is_some_and(Disk::exists);
        let seat = mesh.enforcer().map(|enforcer| enforcer.lock().seat_status());
        let around = Surroundings {
            hub: Arc::clone(hub),
            roster: mesh.roster(),
            dial,
            peer_tasks,
            span: span.clone(),
            disk,
            founders: settings.founders,
            is_admitted: Box::new(move || seat.as_ref().is_none_or(|seat| seat.borrow().admits())),
            calendar: Box::new(|| Millis(clock::unix_millis())),
            seed: getrandom::u64().expect("the system has random numbers"),
            simulation: None,
        };
        let tables = Tables::new(around);
        let accepting = Arc::downgrade(&tables);
        mesh.accept_table_streams(move |peer, stream| {
            if let Some(tables) = accepting.upgrade() {
                tables.accept(peer, stream);
            }
        });
        if is_used {
            tables.start_with_node();
        }
        routes.directory().tables.get_or_init(|| tables);
    }

    pub(crate) fn tables(&self) -> Arc<Tables> {
        Arc::clone(self.cluster().tables().expect("a node has its tables from its start"))
    }
}

/// What the tables need of a node's settings.
pub(super) struct TableSettings {
    store: Option<PathBuf>,
    founders: Option<usize>,
}

impl TableSettings {
    pub(super) fn of(store: Option<PathBuf>, mesh: &MeshConfig) -> Self {
        Self { store, founders: mesh.founders() }
    }
}

impl Limits {
    pub(super) fn of_tables(&self) -> TableLimits {
        TableLimits { bytes: self.table_bytes, total_bytes: self.total_table_bytes }
    }
}
