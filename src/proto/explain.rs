//! What operators are shown: figures, and why a message arrived or did not.

pub(super) mod accounting;
pub(super) mod explanation;
pub(super) mod flight;
pub(super) mod ledger;
pub(super) mod testimony;
pub(super) mod view;
