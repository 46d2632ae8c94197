//! Routes fleeting messages, which are never stored, to connected clients and to their nodes.

use super::{Core, Lane, Refused, check_message};
use crate::proto::{Act, Fleeting};

/// How many sessions of a topic are scanned to find the nodes that need a message. If there are more, all nodes get it.
const MAX_SCANNED_SESSIONS: usize = 256;

impl Core {
    /// Sends a message to those sessions of a topic whose clients are connected now, on any node. Nothing of it
    /// is kept.
    ///
    /// # Errors
    ///
    /// [`Refused`]: nothing was sent.
    pub fn publish_fleeting(&mut self, message: &Fleeting) -> Result<(), Refused> {
        self.check(Act::Write)?;
        check_message(message.entry.message(), message.entry.to())?;
        let topic = message.entry.topic();
        if self.is_closed(topic) {
            return Err(Refused::TopicClosed);
        }
        if let Some(session) = topic.private_session() {
            self.replica.session(session).ok_or(Refused::NoSession)?;
        }
        for node in self.peers.readers_of(topic, MAX_SCANNED_SESSIONS, &self.replica) {
            if let Some(peer) = self.peers.get_mut(node).filter(|peer| peer.linked) {
                let dropped = peer.fleeting.push(message.clone());
                let given_to_clients = 0;
                self.flight_recorder.count_fleeting(given_to_clients, dropped);
                self.peers.wake(Lane::Journal, Some(node));
            }
        }
        self.attachments.deliver_fleeting(
            message,
            self.replica.topics(),
            &mut self.flight_recorder,
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;
    use crate::{
        id::{NodeId, SessionId, TopicName},
        proto::{
            AttachmentKey, Budget, CoreLimits, Holder, Position, Recipients,
            wire::{Encoded, Frame},
        },
    };

    const ALL: Budget = Budget { messages: 99, bytes: 1 << 20 };

    #[expect(clippy::disallowed_methods, reason = "some instant to count from")]
    fn start() -> Instant {
        Instant::now()
    }

    fn name() -> TopicName {
        TopicName::parse("/a").unwrap()
    }

    fn session(bits: u128) -> SessionId {
        SessionId::from_bits(bits)
    }

    fn say(from: u128, topic: TopicName, to: Recipients, text: &str) -> Fleeting {
        Fleeting::new(Some(session(from)), topic, to, text.into())
    }

    /// Creates a node with one client in the topic.
    fn node(id: u64, client: u128, now: Instant) -> (Core, AttachmentKey) {
        let mut core = Core::new(NodeId::from_bits(id), CoreLimits::default());
        let key = core.attach(None, session(client), "/a", &Holder::default(), now).key;
        core.join(session(client), &name(), now).unwrap();
        (core, key)
    }

    /// Carries everything on the journal's lane from one node to another. Returns how many frames that were.
    fn carry(from: &mut Core, to: &mut Core, now: Instant) -> usize {
        let frames = from.poll_transmit(to.id(), Lane::Journal, 1 << 20, now);
        for frame in &frames {
            to.handle_frame(from.id(), Frame::decode(&frame.to_bytes()).unwrap(), now);
        }
        frames.len()
    }

    fn read(core: &mut Core, key: AttachmentKey) -> Vec<String> {
        let batch = core.read(key, ALL);
        assert!(
            batch.entries.is_empty() && core.mark(key).is_none(),
            "there is nothing to confirm"
        );
        batch.fleeting.iter().map(|entry| entry.message().as_text().unwrap().to_owned()).collect()
    }

    #[test]
    fn connected_clients_of_all_nodes_get_a_fleeting_message_and_nothing_is_kept() {
        let now = start();
        let ((mut a, one), (mut b, two)) = (node(1, 1, now), node(2, 2, now));
        a.handle_link_up(b.id(), Position::new(), now);
        b.handle_link_up(a.id(), Position::new(), now);
        carry(&mut a, &mut b, now);
        carry(&mut b, &mut a, now);
        assert!(read(&mut a, one).is_empty() && read(&mut b, two).is_empty());
        let before = a.replica().applied().clone();

        let others = Recipients::except([session(1)]);
        for text in ["ana types", "ana types more"] {
            a.publish_fleeting(&say(1, name(), others.clone(), text)).unwrap();
        }
        assert_eq!(carry(&mut a, &mut b, now), 1, "only the latest waits");
        assert_eq!((read(&mut a, one), read(&mut b, two)), (vec![], vec!["ana types more".into()]));
        assert_eq!(std::mem::take(b.outputs().wakes), [two]);

        let alone = say(1, TopicName::private(session(2)), Recipients::Everyone, "psst");
        a.publish_fleeting(&alone).unwrap();
        carry(&mut a, &mut b, now);
        assert_eq!(read(&mut b, two), ["psst"]);

        b.leave(session(2), &name(), now).unwrap();
        a.publish_fleeting(&say(1, name(), Recipients::Everyone, "gone")).unwrap();
        carry(&mut a, &mut b, now);
        assert!(read(&mut b, two).is_empty(), "the session has left");
        assert_eq!(read(&mut a, one), ["gone"]);
        assert_eq!((a.replica().applied(), a.replica().topics().messages()), (&before, 0));
    }

    #[test]
    fn a_fleeting_message_to_an_unknown_session_or_closed_topic_is_refused() {
        let now = start();
        let (mut core, _) = node(1, 1, now);
        let unknown = say(1, TopicName::private(session(9)), Recipients::Everyone, "");
        assert_eq!(core.publish_fleeting(&unknown), Err(Refused::NoSession));
        core.set_closed(&name(), true, now).unwrap();
        let closed = say(1, name(), Recipients::Everyone, "");
        assert_eq!(core.publish_fleeting(&closed), Err(Refused::TopicClosed));
    }

    #[test]
    fn a_lagging_client_gets_stored_messages_before_fleeting_ones() {
        let now = start();
        let (mut core, key) = node(1, 1, now);
        core.publish(&name(), Recipients::Everyone, "kept".into(), now).unwrap();
        core.publish_fleeting(&say(2, name(), Recipients::Everyone, "moment")).unwrap();
        let one = Budget { messages: 1, ..ALL };
        let (first, second) = (core.read(key, one), core.read(key, one));
        assert_eq!((first.entries.len(), first.fleeting.len(), first.more), (1, 0, true));
        assert_eq!((second.entries.len(), second.fleeting.len()), (0, 1));
        let frame = Encoded::fleeting(&say(2, name(), Recipients::Everyone, "moment"));
        assert!(matches!(Frame::decode(&frame.to_bytes()), Ok(Frame::Fleeting(_))));
    }
}
