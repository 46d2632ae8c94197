//! [`GatedMailbox`]: the only way in which a transport reaches a handler.

use std::{
    sync::Arc,
    task::{Context, Poll},
};

use super::{AccessPermit, Cause, Denial, RefusedClient, WriteAccess};
use crate::{
    hub::{AnswerSlot, Call, Hub, IsIdle, Mailbox, MailboxFull, NotSafe, mailbox::HandlerCall},
    id::SessionId,
    message::{Message, Refusal, refusal::code},
    proto::Close,
};

/// A mailbox for one client. It takes the client's messages only if its [`AccessPermit`] allows writing, and drops the
/// others. To report that to its client, a transport calls [`check_write`](Self::check_write) first.
#[derive(Debug)]
pub(crate) struct GatedMailbox<C = Call> {
    mailbox: Arc<Mailbox<C>>,
    permission: Permission,
}

#[derive(Clone, Debug)]
enum Permission {
    Write,
    /// The connection carries no messages of the client.
    ReadByTransport,
    ReadOnly(Arc<ReadOnly>),
}

#[derive(Debug)]
struct ReadOnly {
    hub: Arc<Hub>,
    subject: RefusedClient,
    reason: Arc<str>,
}

impl<C: HandlerCall> GatedMailbox<C> {
    /// Wraps a mailbox with the write access of `permit`.
    pub(crate) fn new(
        mailbox: Arc<Mailbox<C>>,
        permit: &AccessPermit,
        session: Option<SessionId>,
        hub: &Arc<Hub>,
    ) -> Self {
        let permission = match &permit.writing {
            WriteAccess::Allowed => Permission::Write,
            WriteAccess::NotAsked => Permission::ReadByTransport,
            WriteAccess::Refused(reason) => Permission::ReadOnly(Arc::new(ReadOnly {
                hub: Arc::clone(hub),
                subject: permit.subject(session),
                reason: Arc::clone(reason),
            })),
        };
        Self { mailbox, permission }
    }

    /// Returns a mailbox that no guard has seen, for tests of what lies behind the gate.
    #[cfg(test)]
    pub(crate) fn unchecked(mailbox: Arc<Mailbox<C>>) -> Self {
        Self { mailbox, permission: Permission::Write }
    }

    /// Checks that the client may send messages to the handler.
    ///
    /// # Errors
    ///
    /// The client may only read. That is counted and logged.
    pub(crate) fn check_write(&self) -> Result<(), Close> {
        let denial = match &self.permission {
            Permission::Write => return Ok(()),
            Permission::ReadByTransport => {
                Denial::new(Cause::ReadOnly, "this request may only read")
            }
            Permission::ReadOnly(read_only) => {
                let denial = Denial::new(Cause::ReadOnly, read_only.reason.to_string());
                read_only.hub.gate().refusals().refuse(&read_only.subject, denial)
            }
        };
        Err(denial.close().clone())
    }

    /// See [`Mailbox::post`].
    pub(crate) fn post(&self, call: C) {
        if self.check(&call).is_ok() {
            self.mailbox.post(call);
        }
    }

    /// See [`Mailbox::post_and_listen`]. Returns `None` if the call is dropped.
    #[cfg(feature = "grpc")]
    pub(crate) fn post_and_listen(
        &self,
        call: C,
    ) -> Option<tokio::sync::oneshot::Receiver<Result<(), crate::proto::CallError>>> {
        self.check(&call).ok()?;
        Some(self.mailbox.post_and_listen(call))
    }

    /// See [`Mailbox::try_post`].
    pub(crate) fn try_post(&self, call: C) -> Result<(), MailboxFull<C>> {
        if self.check(&call).is_ok() { self.mailbox.try_post(call) } else { Ok(()) }
    }

    /// See [`Mailbox::try_call`].
    pub(crate) fn try_call(&self, call: C) -> Result<(), MailboxFull<C>> {
        if self.check(&call).is_ok() { self.mailbox.try_call(call) } else { Ok(()) }
    }

    /// See [`Mailbox::call_returned_by`].
    pub(crate) fn call_returned_by<T>(&self, action: impl FnOnce(IsIdle) -> (T, Option<C>)) -> T {
        self.mailbox.call_returned_by(action)
    }

    /// See [`Mailbox::ask`].
    pub(crate) async fn ask(&self, call: C) -> Result<(), Close> {
        self.check(&call)?;
        self.mailbox.ask(call).await
    }

    /// See [`Mailbox::poll_room`].
    pub(crate) fn poll_room(&self, cx: &Context<'_>) -> Poll<()> {
        self.mailbox.poll_room(cx)
    }

    /// See [`Mailbox::has_reserve`].
    #[cfg(feature = "socketio")]
    pub(crate) fn has_reserve(&self) -> bool {
        self.mailbox.has_reserve()
    }

    fn check(&self, call: &C) -> Result<(), Close> {
        if call.is_message() && !call.is_channel_envelope() { self.check_write() } else { Ok(()) }
    }
}

impl GatedMailbox {
    /// Passes a call to the handler and waits for it, as [`ask`](Self::ask) does, and until its work is safe. Returns the
    /// handler's answer as JSON if the call is a message to the handler of an `App`'s channel, and `None` for any other call.
    pub(crate) async fn ask_for_answer(
        &self,
        hub: &Hub,
        permit: &AccessPermit,
        call: Call,
    ) -> Result<Option<Message>, Close> {
        if call.is_channel_envelope() {
            return self.ask(call).await.map(|()| None);
        }
        let Call::Message(message) = call else { return self.ask(call).await.map(|()| None) };
        let is_query =
            hub.gate().channels.of(permit.topic()).is_some_and(|kind| kind.is_query(&message));
        let answer = AnswerSlot::default();
        let _waiting = answer.unwanted.clone().drop_guard();
        self.ask(Call::Asked(message, answer.clone())).await?;
        let answer = answer.get(hub).await.map_err(|NotSafe| {
            Refusal::temporary("the call has run, but its node has stopped before that was safe")
                .with_code(code::UNAVAILABLE)
        })?;
        // The answer may have what was written after the user's removal. The client's next try passes the guard again.
        if is_query && !permit.validity(hub).is_valid() {
            return Err(Refusal::temporary("the user's access has changed")
                .with_code(code::UNAVAILABLE)
                .into());
        }
        Ok(permit.allowed.is_some().then_some(answer))
    }
}

impl<C> Clone for GatedMailbox<C> {
    fn clone(&self) -> Self {
        Self { mailbox: Arc::clone(&self.mailbox), permission: self.permission.clone() }
    }
}
