//! [`Savepoint`]: a part of a handler's transaction that can be undone, with all that was emitted in it.

use std::{
    fmt,
    ops::{Deref, DerefMut},
};

use sqlx::{Connection as _, PgConnection, PgTransaction};

use crate::hub::{CurrentCall, JoinedMark};

/// A savepoint of a [`Tx`](super::Tx): see [`Tx::begin`](super::Tx::begin). Pass `&mut *savepoint` to sqlx.
///
/// Unless you commit it, its writes are undone, and so is what the handler has emitted meanwhile.
#[must_use]
pub struct Savepoint<'a> {
    inner: PgTransaction<'a>,
    undo: Undo,
}

impl<'a> Savepoint<'a> {
    pub(super) async fn new(connection: &'a mut PgConnection) -> sqlx::Result<Self> {
        let inner = connection.begin().await?;
        Ok(Self { inner, undo: Undo(CurrentCall::with_joined(|joined| joined.mark())) })
    }

    /// Begins a savepoint within this one.
    ///
    /// # Errors
    ///
    /// The database has failed.
    ///
    /// # Cancel safety
    ///
    /// As for sqlx's `begin`.
    pub async fn begin(&mut self) -> sqlx::Result<Savepoint<'_>> {
        Savepoint::new(&mut self.inner).await
    }

    /// Keeps the savepoint's writes and events as a part of the transaction.
    ///
    /// # Errors
    ///
    /// The database has failed, or a statement in the savepoint. It is undone.
    ///
    /// # Cancel safety
    ///
    /// After you drop the future, fail the call: the writes may be kept without their events.
    pub async fn commit(self) -> sqlx::Result<()> {
        let Self { inner, mut undo } = self;
        inner.commit().await?;
        undo.0 = None;
        Ok(())
    }

    /// Undoes the savepoint's writes and events, as dropping it does.
    ///
    /// # Errors
    ///
    /// The database has failed.
    ///
    /// # Cancel safety
    ///
    /// They are undone in any case.
    pub async fn rollback(self) -> sqlx::Result<()> {
        self.inner.rollback().await
    }
}

impl Deref for Savepoint<'_> {
    type Target = PgConnection;

    fn deref(&self) -> &PgConnection {
        &self.inner
    }
}

impl DerefMut for Savepoint<'_> {
    fn deref_mut(&mut self) -> &mut PgConnection {
        &mut self.inner
    }
}

impl fmt::Debug for Savepoint<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Savepoint").finish_non_exhaustive()
    }
}

/// Drops what has joined the transaction since its mark, if it still has one.
struct Undo(Option<JoinedMark>);

impl Drop for Undo {
    fn drop(&mut self) {
        if let Some(mark) = self.0 {
            CurrentCall::with_joined(|joined| joined.undo_since(mark));
        }
    }
}
