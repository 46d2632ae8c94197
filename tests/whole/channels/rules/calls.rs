//! How long the consent of a guard lasts, and which results the calls of an `App` may have.

use exosphere::client::CallError;

use super::{DECIDING, GuardHealth, Millis, Push, Record, Right};

/// How long a node may use a raw guard's answer again for fleeting messages.
const REUSE: Millis = 5_000;

/// A call that the channel's guard has refused, which ends the device's subscription.
pub(super) struct GuardRefusal {
    device: usize,
    topic: String,
    called_at: Millis,
    answered_at: Millis,
}

impl Record {
    /// Checks the result of a call. Its client learns each outcome, so no excuse covers a call.
    pub(in crate::channels) fn settle_call(
        &mut self,
        text: &str,
        result: &Result<String, CallError>,
    ) {
        self.count("calls").step(format!("the call {text} ends with {result:?}"));
        let push = &self.pushes[text];
        let was_handled = push.first_handling.is_some();
        let expiries = &self.devices[push.device].sessions.expiries;
        // The device sees the new session a moment after its calls do.
        let may_expire = expiries.iter().any(|expiry| expiry.at >= push.at)
            || self.devices[push.device].sessions.may_expire();
        let since = push.at.saturating_sub(self.remembered);
        let is_right = match (result, result.as_ref().err().and_then(CallError::code)) {
            (Ok(answer), _) => answer == text && was_handled,
            (Err(CallError::SessionOver), _) => may_expire,
            (_, Some("internal")) => text.ends_with('!') && was_handled,
            (_, Some("unavailable")) => self.has_guard_failed(&push.topic, push.at),
            (_, Some("forbidden" | "members_only")) => {
                let user = self.devices[push.device].user;
                self.rights_since(user, &push.topic, since)
                    .iter()
                    .any(|right| *right < Right::Write)
            }
            _ => false,
        };
        self.check(is_right, &format!("outcome: the call {text} ends with {result:?}"));
        let Push { device, ref topic, at, .. } = self.pushes[text];
        if !self.has_had(device, topic, at, Right::Write) {
            self.count(if was_handled { "called_while_remembered" } else { "called_too_late" });
        }
        if result.as_ref().err().and_then(CallError::code) == Some("members_only") {
            let (topic, answered_at) = (self.pushes[text].topic.clone(), self.now());
            self.guard_refusals.push(GuardRefusal { device, topic, called_at: at, answered_at });
        }
        let push = self.pushes.get_mut(text).unwrap();
        push.is_acknowledged = Some(true);
        push.is_answered = Some(result.is_ok());
    }

    /// Returns since when a device must have had the right to read a message of `at`, if the guard had refused one of
    /// its calls by then. Otherwise returns 0.
    pub(super) fn last_refused_call(&self, device: usize, topic: &str, at: Millis) -> Millis {
        let refusals = self.guard_refusals.iter().filter(|refusal| {
            refusal.device == device && refusal.topic == topic && refusal.answered_at < at
        });
        refusals.map(|refusal| refusal.called_at.saturating_sub(DECIDING)).max().unwrap_or(0)
    }

    /// Returns whether the guard of a topic has failed since shortly before a call.
    fn has_guard_failed(&self, topic: &str, called_at: Millis) -> bool {
        let fails = matches!(self.health, GuardHealth::RefusesForNow | GuardHealth::Panics);
        let has_failed = self.failed_until.is_some_and(|until| until + DECIDING >= called_at);
        topic.starts_with("/project") && (fails || has_failed)
    }

    /// Returns since when a user must have had the right to write, for a push or a call that was made at `at`.
    pub(super) fn consent_since(
        &self,
        device: usize,
        topic: &str,
        at: Millis,
        is_fleeting: bool,
    ) -> Millis {
        let user = self.devices[device].user;
        let removals = self.removals.iter().filter(|(_, who, of)| who == user && of == topic);
        let removed = removals.map(|(removed, ..)| *removed).filter(|removed| *removed <= at).max();
        // A consent lasts for its time, or until a removal.
        let within = |time| at.saturating_sub(time).max(removed.unwrap_or(0));
        if self.is_app {
            return within(self.remembered);
        }
        let since = match self.remembered {
            _ if is_fleeting => at.saturating_sub(REUSE + DECIDING),
            0 => at,
            remembered => within(remembered + DECIDING),
        };
        // `ready` is asked once for a connection.
        if topic.starts_with("/vip") {
            since.min(self.last_fence(device, topic, since))
        } else {
            since
        }
    }
}
