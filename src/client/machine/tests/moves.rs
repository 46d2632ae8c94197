//! Tests of channels that the next node does not know of.

use serde_json::json;

use super::*;
use crate::client::channels::Holder;

impl World {
    /// Returns the key and the text of the one request that the client sends.
    fn request(&mut self) -> (PushKey, String) {
        let said = self.said();
        let [FromClient::Push { key, message, .. }] = &said[..] else { panic!("{said:?}") };
        (key.clone(), String::from_utf8_lossy(message.as_bytes()).into_owned())
    }

    fn ask_for(&mut self, name: &str, level: Level) -> PushKey {
        self.machine.channels.subscribe(name, Holder::Subscriber { history: 0, presence: false });
        let (key, _) = self.request();
        self.hear(&FromNode::Acknowledged { key: key.clone(), level, nodes: 1, had: false });
        key
    }

    fn agree(&mut self, to: PushKey, name: &str, position: &str) {
        let outcomes = json!([{ "topic": name, "position": position }]).to_string();
        self.hear(&FromNode::Answer { to, at: None, said: Ok(Some(outcomes.into())) });
    }

    fn with_two_channels(mut self) -> Self {
        for name in ["/lost", "/known"] {
            let key = self.ask_for(name, Level::Replicated);
            self.agree(key, name, "first");
        }
        self
    }
}

#[test]
fn the_next_node_hears_only_of_the_channels_that_it_has_wrong() {
    let mut world = World::told_of(&[]).with_two_channels();
    world.lose();
    let known = ["/known", "/left"].map(|name| (TopicName::parse(name).unwrap(), false));
    world.connect_with(1, 2, true, Some(known.into()));
    let (key, text) = world.request();
    assert!(text.contains("/lost") && text.contains("first") && !text.contains("/known"));
    assert!(text.contains(r#""unsubscribe":["/left"]"#), "{text}");
    world.agree(key, "/lost", "later");
    let mut events = std::iter::from_fn(|| world.machine.inbox.next());
    assert!(events.any(|event| matches!(event, Event::Gap { .. })));
}

#[test]
fn a_move_without_a_loss_gives_the_last_change_a_second_to_arrive() {
    for (millis, requests) in [(900, 0), (1_100, 1)] {
        let mut world = World::told_of(&[]).with_two_channels();
        world.now += Duration::from_millis(millis);
        world.machine.reconnect(world.now);
        world.connect_with(1, 2, true, Some(Subscribed::new()));
        assert_eq!(world.said().len(), requests);
    }
}

#[test]
fn a_move_without_a_loss_asks_again_only_after_a_second() {
    for (millis, requests) in [(900, 0), (1_100, 1)] {
        let mut world = World::told_of(&[]);
        world.ask_for("/room", Level::Local);
        world.now += Duration::from_millis(millis);
        world.machine.reconnect(world.now);
        world.connect(1, 2, true);
        assert_eq!(world.said().len(), requests);
    }
}

#[test]
fn a_request_that_died_unanswered_with_its_node_is_made_again() {
    let mut world = World::told_of(&[]);
    world.ask_for("/room", Level::Local);
    world.lose();
    world.connect(1, 2, true);
    assert!(world.request().1.contains("/room"));
}
