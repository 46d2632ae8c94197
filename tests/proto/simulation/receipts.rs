//! Checks publishers' receipts: each request to report whether a message was delivered or dropped gets a true
//! answer.

use exosphere::{
    id::MessageId,
    proto::{Ending, Verdict},
};

use super::{
    Checked, violated,
    world::{World, short},
};

impl World {
    /// Sometimes requests the fate of a published message.
    pub(super) fn ask(&mut self, node: usize, id: MessageId) {
        if self.dice.chance(300) {
            let nodes = self.dice.below(4);
            let core = self.core_mut(node);
            let keys = [core.watch_settled(id), core.watch_stored(id, nodes)];
            self.asked.extend(keys.map(|key| ((node, key), id)));
        }
    }

    /// Checks rule S11: each request gets one answer, and the answer is true.
    pub(super) fn check_verdicts(&mut self, node: usize) -> Checked {
        for (key, verdict) in std::mem::take(self.core_mut(node).outputs().verdicts) {
            let Some(id) = self.asked.remove(&(node, key)) else {
                return violated("S11 receipts", format!("n{node} was not asked: {verdict:?}"));
            };
            self.check_verdict(node, id, verdict)?;
        }
        Ok(())
    }

    /// Checks rule L6: each request was answered.
    pub(super) fn check_answered(&self) -> Checked {
        match self.asked.iter().next() {
            Some(((node, _), id)) => {
                violated("L6 answered", format!("n{node} never reported the fate of {id}"))
            }
            None => Ok(()),
        }
    }

    fn check_verdict(&self, node: usize, id: MessageId, verdict: Verdict) -> Checked {
        match verdict {
            Verdict::Stored { nodes, .. } => {
                let has = |other: &usize| {
                    *other != node
                        && self.views[&(node, *other)].live
                        && (!self.is_alive(*other)
                            || self.core(*other).replica().known().covers(id))
                };
                let most = (0..self.nodes.len()).filter(has).count();
                match nodes <= most {
                    true => Ok(()),
                    false => {
                        let text = format!("n{node} says that {nodes} have {id}, not {most}");
                        violated("S11 receipts", text)
                    }
                }
            }
            Verdict::Settled(Some(Ending::Acknowledged)) => {
                let known = self.core(node).replica().known();
                for promise in &self.truth.published[&id].promises {
                    if known.covers(promise.by)
                        && self.truth.is_due(id, promise)
                        && !self.truth.has(promise.session, id)
                    {
                        let session = short(promise.session);
                        let text = format!("n{node} says that all have {id}: {session} lacks it");
                        return violated("S11 receipts", text);
                    }
                }
                Ok(())
            }
            Verdict::Settled(None) => {
                violated("S11 receipts", format!("n{node} does not know the fate of {id}"))
            }
            // The other verdicts are checked by `check_node`, at the moment when a node drops the
            // message.
            _ => Ok(()),
        }
    }
}
