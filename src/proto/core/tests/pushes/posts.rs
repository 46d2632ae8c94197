//! Posts to any node, for a session that is attached to one of them.

use super::*;
use crate::proto::{Mark, Post, PostKey, Posted, wire::MAX_MESSAGE_BYTES};

const SERIES: u64 = 5;

impl Nodes {
    fn attach_series(&mut self, id: u64, series: u64) -> AttachmentKey {
        let key = self.attach(id);
        self.get(id).set_series(key, series);
        key
    }

    fn post(&mut self, id: u64, confirmed: Option<(u64, Mark)>, numbers: &[u64]) -> PostKey {
        let pushes = numbers.iter().map(|&number| (key(number), Message::from("p"))).collect();
        let now = self.now;
        self.get(id).post(Post::new(session(), confirmed, pushes), now)
    }

    /// Posts a push of the maximum size.
    fn post_much(&mut self, id: u64, number: u64) -> PostKey {
        let message = Message::binary(vec![0; MAX_MESSAGE_BYTES]);
        let now = self.now;
        self.get(id).post(Post::new(session(), None, vec![(key(number), message)]), now)
    }

    /// Returns what node `from` sends next to node `to` on the lane of its journal.
    fn journal(&mut self, from: u64, to: u64, limit_bytes: usize) -> Vec<Frame> {
        let now = self.now;
        let to = NodeId::from_bits(to);
        let frames = self.get(from).poll_transmit(to, Lane::Journal, limit_bytes, now);
        frames.iter().map(|frame| Frame::decode(&frame.to_bytes()).unwrap()).collect()
    }

    /// Returns how many pushes of the one post on node `id` are stored, or `None` if it must be posted again.
    fn posted(&mut self, id: u64) -> Option<usize> {
        self.settle();
        match &std::mem::take(self.get(id).outputs().posted)[..] {
            [(_, Posted::Stored(stored))] => {
                assert!(stored.iter().all(|push| push.nodes > 1), "{stored:?}");
                Some(stored.len())
            }
            [(_, Posted::Later)] => None,
            posted => panic!("{posted:?}"),
        }
    }

    fn open_on(&mut self, id: u64) -> Vec<PushKey> {
        let inbox = self.get(id).replica().inbox(session()).unwrap();
        inbox.open().map(|push| push.key.clone()).collect()
    }
}

#[test]
fn the_owner_accepts_posts_from_any_node_in_order_and_once() {
    let mut nodes = Nodes::new([1, 2, 3]);
    nodes.attach_series(1, SERIES);
    for (id, numbers) in [(1, [1, 2]), (2, [2, 3]), (3, [3, 4]), (2, [4, 5])] {
        nodes.post(id, None, &numbers);
        assert_eq!(nodes.posted(id), Some(2), "on node {id}");
    }
    let expected: Vec<_> = (1..=5).map(key).collect();
    assert_eq!(nodes.open_on(3), expected);
    let owner = nodes.get(3).replica().session(session()).unwrap().claim.node;
    assert_eq!(owner, NodeId::from_bits(1), "a post claims no session");
}

#[test]
fn a_push_over_the_limit_and_all_later_ones_must_be_posted_again() {
    let mut nodes = Nodes::new([1, 2]);
    nodes.attach_series(1, SERIES);
    let numbers: Vec<_> = (1..=100).collect();
    nodes.post(2, None, &numbers);
    assert_eq!(nodes.posted(2), Some(64));
    nodes.post(2, None, &numbers[64..]);
    assert_eq!(nodes.posted(2), None);
    nodes.post(2, None, &[65, 1]);
    assert_eq!(nodes.posted(2), None, "a known push is no exception");
    let (now, first) = (nodes.now, key(1));
    nodes.get(1).finish_push(session(), &first, now);
    nodes.post(1, None, &numbers[64..]);
    assert_eq!(nodes.posted(1), Some(1));
    assert_eq!(nodes.open_on(2), (2..=65).map(key).collect::<Vec<_>>());
}

/// Goal: duplicate pushes also count towards `Post::MAX_PUSHES`.
#[test]
fn only_the_first_pushes_of_a_long_post_are_accepted() {
    let mut nodes = Nodes::new([1, 2]);
    nodes.attach_series(1, SERIES);
    let numbers: Vec<_> = (1..=100).collect();
    for some in numbers.chunks(50) {
        nodes.post(1, None, some);
        assert_eq!(nodes.posted(1), Some(50));
        let now = nodes.now;
        some.iter().for_each(|&number| nodes.get(1).finish_push(session(), &key(number), now));
    }
    for id in [1, 2] {
        nodes.post(id, None, &numbers);
        assert_eq!(nodes.posted(id), Some(Post::MAX_PUSHES), "on node {id}");
    }
    let pushes: Vec<_> = numbers.iter().map(|&number| (key(number), Message::from("p"))).collect();
    let mut post = Post::new(session(), None, Vec::new());
    post.pushes = pushes;
    let frame = Frame::decode(&Encoded::post(1, &post).to_bytes()).unwrap();
    let Frame::Post { post: read, .. } = frame else { panic!("{frame:?}") };
    assert_eq!(read.pushes, post.pushes[..Post::MAX_PUSHES], "whatever a peer forwards");
}

#[test]
fn forwarded_posts_and_journal_operations_do_not_starve_each_other() {
    let mut nodes = Nodes::new([1, 2]);
    nodes.attach_series(1, SERIES);
    let now = nodes.now;
    for number in 1..=3 {
        nodes.post(2, None, &[number]);
        let message = Message::from("m");
        nodes.get(2).publish(&topic(), Recipients::Everyone, message, now).unwrap();
    }
    for _ in 0..3 {
        let frames = nodes.journal(2, 1, 1);
        assert!(matches!(frames[..], [Frame::Operation { .. }, Frame::Post { .. }]), "{frames:?}");
    }
    assert!(nodes.journal(2, 1, 1).is_empty());
}

#[test]
fn posts_to_forward_are_bounded_and_those_nobody_waits_for_are_not_sent() {
    let mut nodes = Nodes::new([1, 2]);
    nodes.attach_series(1, SERIES);
    let posts: Vec<_> = (1..=8).map(|number| nodes.post_much(2, number)).collect();
    assert_eq!(std::mem::take(nodes.get(2).outputs().posted), []);
    let refused = nodes.post_much(2, 9);
    assert_eq!(std::mem::take(nodes.get(2).outputs().posted), [(refused, Posted::Later)]);
    nodes.get(2).forget_post(posts[0]);
    nodes.post_much(2, 10);
    assert_eq!(std::mem::take(nodes.get(2).outputs().posted), [], "there is room again");
    let sent = nodes.journal(2, 1, usize::MAX).into_iter().map(|frame| match frame {
        Frame::Post { post, .. } => post.pushes[0].0.clone(),
        frame => panic!("{frame:?}"),
    });
    let expected: Vec<_> = (2..=8).chain([10]).map(key).collect();
    assert_eq!(sent.collect::<Vec<_>>(), expected);
    for number in 11..=18 {
        nodes.post_much(2, number);
    }
    assert_eq!(std::mem::take(nodes.get(2).outputs().posted), [], "nothing waits to be sent");
}

#[test]
fn a_post_must_be_repeated_if_no_node_can_accept_it() {
    let mut nodes = Nodes::new([1, 2]);
    nodes.post(1, None, &[1]);
    assert_eq!(nodes.posted(1), None, "nobody knows the session");
    let attachment = nodes.attach_series(1, SERIES);
    let now = nodes.now;
    nodes.get(1).detach(attachment, Detachment::Lost, Duration::from_secs(60), now);
    for id in [1, 2] {
        nodes.post(id, None, &[1]);
        assert_eq!(nodes.posted(id), None, "it is attached nowhere");
    }
    nodes.attach_series(1, SERIES);
    nodes.post(2, None, &[1]);
    nodes.kill(1);
    assert_eq!(nodes.posted(2), None, "its owner died before it answered");
    nodes.attach_series(2, SERIES + 1);
    nodes.start(3);
    nodes.pass(Duration::from_secs(4), Duration::from_millis(100));
    nodes.post(3, None, &[1]);
    assert_eq!(nodes.posted(3), Some(1));
    assert_eq!(nodes.open_on(3), [key(1)]);
}

/// Goal: the answer means that what was posted is stored, and not merely accepted.
#[test]
fn a_post_is_answered_once_it_is_stored() {
    let mut nodes = Nodes::new([1, 2]);
    nodes.attach_series(1, SERIES);
    let post = nodes.post(1, None, &[1]);
    assert_eq!(std::mem::take(nodes.get(1).outputs().posted), [], "nobody else has it");
    nodes.get(1).forget_post(post);
    assert_eq!(nodes.posted(1), Some(1));
}

#[test]
fn a_post_confirms_only_messages_of_its_own_connection() {
    let mut nodes = Nodes::new([1, 2]);
    nodes.attach(1);
    let now = nodes.now;
    nodes.get(1).join(session(), &topic(), now).unwrap();
    nodes.publish(2);
    let mut is_given_again = |series, confirmed| {
        let attachment = nodes.attach_series(1, series);
        assert_eq!(nodes.get(1).read(attachment, ALL).entries.len(), 1);
        let mark = nodes.get(1).mark(attachment).unwrap();
        nodes.post(2, Some((confirmed, mark)), &[]);
        assert_eq!(nodes.posted(2), Some(0));
        let attachment = nodes.attach_series(1, series + 100);
        !nodes.get(1).read(attachment, ALL).entries.is_empty()
    };
    assert!(is_given_again(SERIES + 1, SERIES), "that was another connection");
    assert!(!is_given_again(SERIES + 2, SERIES + 2));
}

/// Goal: an attachment that needs a new mark is woken once its outstanding mark is confirmed.
#[test]
fn an_attachment_that_waits_for_a_confirmation_is_woken_by_it() {
    let mut nodes = Nodes::new([1, 2]);
    let attachment = nodes.attach_series(1, SERIES);
    let now = nodes.now;
    nodes.get(1).join(session(), &topic(), now).unwrap();
    nodes.publish(2);
    nodes.get(1).read(attachment, ALL);
    let mark = nodes.get(1).mark(attachment).unwrap();
    nodes.publish(2);
    nodes.get(1).read(attachment, ALL);
    assert_eq!(nodes.get(1).mark(attachment), None, "one is under way");
    assert!(nodes.get(1).read(attachment, ALL).is_empty());
    nodes.get(1).outputs().wakes.clear();
    nodes.post(2, Some((SERIES, mark)), &[]);
    assert_eq!(nodes.posted(2), Some(0));
    assert_eq!(std::mem::take(nodes.get(1).outputs().wakes), [attachment]);
    assert!(nodes.get(1).mark(attachment).is_some());
}

/// Delivers everything between these two nodes, and nothing else.
fn exchange(nodes: &mut Nodes, pair: [u64; 2]) {
    let now = nodes.now;
    let [a, b] = pair.map(NodeId::from_bits);
    let mut is_moving = true;
    while std::mem::take(&mut is_moving) {
        for (from, to) in [(a, b), (b, a)] {
            for lane in Lane::ALL {
                let frames =
                    nodes.cores.get_mut(&from).unwrap().poll_transmit(to, lane, usize::MAX, now);
                for frame in frames {
                    let frame = Frame::decode(&frame.to_bytes()).unwrap();
                    nodes.cores.get_mut(&to).unwrap().handle_frame(from, frame, now);
                    is_moving = true;
                }
            }
        }
    }
}

/// Lets a client poll node `id`, and leave without confirming the answer. Returns how many messages it got.
fn poll(nodes: &mut Nodes, id: u64, key: AttachmentKey) -> usize {
    let core = nodes.get(id);
    let batch = core.read(key, ALL);
    assert_eq!(batch.gaps, []);
    core.mark(key);
    core.set_away(key, true);
    core.set_implied(key, true);
    batch.entries.len()
}

/// Goal: messages that the second node delivered are not delivered again by the third. Both nodes claim the
/// session in the same epoch, and either of them may have the higher id.
///
/// Method: the third node hears nothing of the second until its client is there.
#[test]
fn a_client_that_moves_faster_than_claims_replicate_gets_nothing_twice() {
    for [first, second, third] in [[1, 2, 3], [1, 3, 2], [3, 1, 2], [3, 2, 1], [2, 1, 3]] {
        let mut nodes = Nodes::new([1, 2, 3]);
        let now = nodes.now;
        let key = nodes.attach(first);
        nodes.get(first).join(session(), &topic(), now).unwrap();
        nodes.settle();
        nodes.publish(first);
        assert_eq!(poll(&mut nodes, first, key), 1);
        let attach = |nodes: &mut Nodes, id| {
            let holder = Holder::default();
            nodes.get(id).attach(Some(session()), session(), "/a", &holder, now).key
        };
        let key = attach(&mut nodes, second);
        exchange(&mut nodes, [first, second]);
        nodes.get(second).publish(&topic(), Recipients::Everyone, "n".into(), now).unwrap();
        assert_eq!(poll(&mut nodes, second, key), 1, "the new one");
        let key = attach(&mut nodes, third);
        assert_eq!(nodes.get(third).read(key, ALL).entries.len(), 0, "the last owner is asked");
        nodes.settle();
        let claim = nodes.get(third).replica().session(session()).unwrap().claim;
        assert_eq!(claim.node, NodeId::from_bits(third), "{first} {second} {third}");
        assert_eq!(nodes.get(third).attachment_of(session()), Some(key), "it is not cut off");
        assert!(
            std::mem::take(nodes.get(third).outputs().wakes).contains(&key),
            "nobody waits for the first node"
        );
        assert_eq!(poll(&mut nodes, third, key), 0, "{first} {second} {third}");
        nodes.publish(first);
        assert_eq!(poll(&mut nodes, third, key), 1, "{first} {second} {third}");
    }
}
