//! A database that is throttled, silent, slow to connect, without its replica, or lost by one node only.

mod bulks;
pub(super) mod cable;
mod connections;
pub(super) mod honest;
mod mistaken;
mod nodes;

use exosphere::live::*;
use sqlx::{PgPool, postgres::PgPoolOptions};

use self::cable::Cable;
use super::{Site, add, load};
use crate::support::Tower;

/// A node with a pool and a cable of its own.
pub(super) struct Wired {
    pub(super) tower: Tower,
    pub(super) cable: Cable,
    pub(super) pool: PgPool,
}

impl Site {
    /// Starts a node whose pool is full of idle connections.
    pub(super) async fn wire(&self, pool_size: u32, list: Channel<PgPool>) -> Wired {
        let cable = Cable::to(self.server.port).await;
        let url = format!("{}&application_name=node", cable.url());
        let pool = PgPoolOptions::new().max_connections(pool_size).connect(&url).await.unwrap();
        let tower = self.start_with(&pool, list).await;
        let all = futures_util::future::join_all((0..pool_size).map(|_| pool.acquire())).await;
        drop(all);
        Wired { tower, cable, pool }
    }

    /// Returns a number that SQL selects.
    pub(super) async fn count(&self, sql: &str) -> i64 {
        self.server.answers().await.query_one(&format!("SELECT {sql}"), &[]).await.unwrap().get(0)
    }
}

pub(super) fn list() -> Channel<PgPool> {
    Channel::new(anyone).load(load).on("add", add)
}
