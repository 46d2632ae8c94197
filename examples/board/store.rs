//! The choice between two databases. Your application needs only one of them.

use anyhow::{Context, Result};
use exosphere::Refusal;
use tokio::task::block_in_place;
use uuid::Uuid;

use crate::{board::Board, embedded::Embedded, postgres::Postgres};

/// Changes a board, or tells the author why not.
pub(crate) trait Change: FnOnce(&mut Board) -> Result<(), Refusal> {}

impl<F: FnOnce(&mut Board) -> Result<(), Refusal>> Change for F {}

/// The version of a change with the latest board, or why the change is refused.
pub(crate) type Outcome = Result<(u64, Board), Refusal>;

#[derive(Clone)]
pub(crate) enum Store {
    Embedded(Embedded),
    Postgres(Postgres),
}

impl Store {
    /// Returns a board with its version.
    pub(crate) async fn load(&self, id: &str) -> Result<Option<(u64, Board)>> {
        match self {
            Self::Embedded(store) => block_in_place(|| store.load(id)),
            Self::Postgres(store) => store.load(id).await,
        }
    }

    pub(crate) async fn version(&self, id: &str) -> Result<u64> {
        match self {
            Self::Embedded(_) => Ok(self.load(id).await?.context("the board is gone")?.0),
            Self::Postgres(store) => store.version(id).await,
        }
    }

    /// Stores a change as the board's next version. A known `call` changes nothing, and gets its first version again.
    pub(crate) async fn commit(
        &self,
        id: &str,
        call: &str,
        change: impl Change,
    ) -> Result<Outcome> {
        match self {
            Self::Embedded(store) => block_in_place(|| store.commit(id, call, change)),
            Self::Postgres(store) => store.commit(id, call, change).await,
        }
    }

    /// Returns a random text that is the same for all nodes. It stands for a secret of your configuration.
    pub(crate) async fn random(&self, name: &str) -> Result<String> {
        let new = format!("{}{}", Uuid::new_v4().simple(), Uuid::new_v4().simple());
        match self {
            Self::Embedded(store) => block_in_place(|| store.setting(name, &new)),
            Self::Postgres(store) => store.setting(name, &new).await,
        }
    }
}
