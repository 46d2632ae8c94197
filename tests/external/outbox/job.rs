//! The job of `docs/outbox.md`. A test checks that they are the same.

use std::{collections::HashMap, error::Error, time::Duration};

use deadpool_postgres::Pool;
use exosphere::{Node, PublishError};
use tokio::time::{Instant, sleep};
use tokio_postgres::types::Type;

/// How long a published row stays, so that the job on each side of a partition finds it.
const KEEP: Duration = Duration::from_secs(10);

pub(super) async fn run(node: &Node, pool: &Pool) {
    let job = |_epoch| async {
        let mut published = HashMap::new();
        loop {
            match publish_oldest(node, pool, &mut published).await {
                Ok(0) => {}
                Ok(_) => continue,
                Err(error) => {
                    tracing::warn!("the outbox waits: {error}");
                    // The other side may not reach the database either.
                    published.values_mut().for_each(|since| *since = Instant::now());
                }
            }
            sleep(Duration::from_millis(200)).await;
        }
    };
    node.run_exclusive("outbox", job).await;
}

async fn publish_oldest(
    node: &Node,
    pool: &Pool,
    published: &mut HashMap<i64, Instant>,
) -> Result<usize, Box<dyn Error + Send + Sync>> {
    let sql = "
        WITH deleted AS (DELETE FROM outbox WHERE id = ANY($1))
        SELECT id, key::text, topic, message FROM outbox
        WHERE id NOT IN (SELECT unnest($2)) ORDER BY id LIMIT 100";
    let known: Vec<i64> = published.keys().copied().collect();
    let old: Vec<i64> = known.iter().copied().filter(|id| published[id].elapsed() > KEEP).collect();
    let database = pool.get().await?;
    let rows =
        database.query_typed(sql, &[(&old, Type::INT8_ARRAY), (&known, Type::INT8_ARRAY)]).await?;
    for id in &old {
        published.remove(id);
    }
    for row in &rows {
        let (key, topic, message): (&str, &str, &str) = (row.get(1), row.get(2), row.get(3));
        match async { node.topic(topic)?.publish_once(key, message).await }.await {
            Ok(receipt) => {
                let is_alone = node.members().current().members().len() == 1;
                if receipt.stored(1).await.short && !is_alone {
                    return Err("no other node has the message yet".into());
                }
            }
            Err(error @ (PublishError::ShuttingDown | PublishError::TooManyTopics)) => {
                return Err(error.into());
            }
            // A row that is too large, or has no valid topic, must not hold up the others.
            Err(error) => tracing::warn!(key, "a row is dropped: {error}"),
        }
        published.insert(row.get(0), Instant::now());
    }
    Ok(rows.len())
}
