//! The tokens that are in force. They can be replaced while Tower Control is served.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

use super::{Control, ControlError, token::Token};

/// The tokens that are in force. Cheap to clone: clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Keyring {
    tokens: Arc<Mutex<Vec<Token>>>,
    removal: Arc<Notify>,
}

/// How many tokens a replacement has added and removed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Change {
    pub(crate) added: usize,
    pub(crate) removed: usize,
}

impl Keyring {
    /// Puts the tokens of `new` in place of those with the same names. A token that stays keeps its queues. After an
    /// error, nothing has changed.
    pub(crate) fn replace(&self, mut new: Control) -> Result<Change, ControlError> {
        new.check()?;
        let mut tokens = self.tokens.lock();
        let (old, mut kept): (Vec<_>, Vec<_>) =
            tokens.iter().cloned().partition(|token| is_named_in(token, &new));
        if new.tokens.iter().any(|token| token.is_among(&kept)) {
            return Err(ControlError::SharedToken);
        }
        let (staying, removed): (Vec<_>, Vec<_>) =
            old.into_iter().partition(|token| token.is_among(&new.tokens));
        new.tokens.retain(|token| !token.is_among(&staying));
        let change = Change { added: new.tokens.len(), removed: removed.len() };
        kept.extend(staying);
        kept.extend(new.tokens);
        *tokens = kept;
        if change.removed > 0 {
            self.removal.notify_one();
        }
        Ok(change)
    }

    /// Returns whether [`replace`](Self::replace) would change nothing.
    pub(crate) fn has_exactly(&self, new: &Control) -> bool {
        let mut old = self.tokens.lock().clone();
        old.retain(|token| is_named_in(token, new));
        old.len() == new.tokens.len() && old.iter().all(|token| token.is_among(&new.tokens))
    }

    /// Sets the first tokens.
    pub(super) fn fill(&self, tokens: Vec<Token>) {
        *self.tokens.lock() = tokens;
    }

    /// Finds the token that a request carries.
    pub(super) fn find(&self, presented: &str) -> Option<Token> {
        Token::find(&self.tokens.lock(), presented).cloned()
    }

    /// Waits until a token was removed since the last call. Only one task may wait.
    pub(super) async fn removal(&self) {
        self.removal.notified().await;
    }
}

fn is_named_in(token: &Token, control: &Control) -> bool {
    control.tokens.iter().any(|other| other.name == token.name)
}
