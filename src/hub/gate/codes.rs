//! Converts between a [`Refusal`], which clients see, and the [`Close`] that carries it through handlers and
//! transports.

use std::sync::Arc;

use crate::{
    message::{Refusal, refusal::code},
    proto::{Close, CloseCode},
};

impl From<Refusal> for Close {
    /// Refuses one message. Its sender gets the reason if it waits for an answer, and the session goes on.
    fn from(refusal: Refusal) -> Self {
        let close_code = match refusal.code() {
            Some(code::INTERNAL) if refusal.is_temporary() => CloseCode::Internal,
            _ if refusal.is_temporary() => CloseCode::TryAgainLater,
            Some(code::FORBIDDEN | code::UNAUTHORIZED) => CloseCode::Forbidden,
            _ => CloseCode::Policy,
        };
        let close = Self::of_message(close_code, refusal.reason().to_owned(), refusal.reason());
        Self { refusal: Some(Arc::new(refusal)), ..close }
    }
}

impl Close {
    /// Returns whether this error of one message is temporary, so that its sender should try again.
    pub(crate) fn is_temporary(&self) -> bool {
        matches!(self.code, CloseCode::Internal | CloseCode::TryAgainLater)
    }

    /// Converts this error to the refusal that the client receives.
    pub(crate) fn to_refusal(&self) -> Refusal {
        let details = self.refusal.as_ref().map(|refusal| refusal.details().clone());
        Refusal::of_parts(self.reason.to_string(), self.is_temporary(), details.unwrap_or_default())
    }

    /// Returns the refusal that the client receives, if this error has a code.
    pub(crate) fn coded(&self) -> Option<Refusal> {
        self.refusal.as_ref()?.code()?;
        Some(self.to_refusal())
    }

    /// Adds a code for the client, unless the error has one.
    pub(crate) fn or_code(self, code: &str) -> Self {
        Self { refusal: Some(Arc::new(self.to_refusal().or_code(code))), ..self }
    }
}
