//! Which pushes an inbox accepts, in which order it hands them out, and how two inboxes merge.

use super::*;

fn key(number: u64) -> PushKey {
    PushKey::Counted { epoch: 7, number }
}

fn push(key: PushKey, seq: u64) -> OpenPush {
    OpenPush::new(key, at(seq), "m".into())
}

fn at(seq: u64) -> MessageId {
    MessageId::new(NodeId::from_bits(1), Seq::new(seq))
}

#[expect(clippy::disallowed_methods, reason = "some instant to count from")]
fn start() -> Instant {
    Instant::now()
}

#[test]
fn a_push_is_accepted_once() {
    let (mut inbox, now) = (Inbox::default(), start());
    assert!(inbox.accept(push(key(1), 0), now));
    assert!(!inbox.accept(push(key(1), 1), now));
    inbox.finish(&key(1), at(9), now);
    assert!(inbox.is_idle());
    assert!(!inbox.accept(push(key(1), 2), now), "a push that is done is not accepted again");
    assert!(inbox.accept(push(key(2), 3), now));
}

#[test]
fn a_push_that_arrives_after_a_higher_numbered_one_is_accepted() {
    let (mut inbox, now) = (Inbox::default(), start());
    assert!(inbox.accept(push(key(5), 0), now), "1 to 4 were acknowledged elsewhere");
    assert!(!inbox.has(&key(3), now));
    assert!(inbox.accept(push(key(3), 1), now), "its operation comes later");
    assert!(!inbox.accept(push(key(3), 2), now));
    assert!(inbox.accept(push(key(u64::MAX), 3), now));
    assert!(inbox.runs.get(&7).unwrap().missing.len() <= MAX_MISSING);
}

#[test]
fn a_skipped_push_number_counts_as_missing_until_its_push_is_known() {
    let (mut inbox, now) = (Inbox::default(), start());
    assert!(!inbox.lacks_before(&key(1)));
    assert!(inbox.lacks_before(&key(2)));
    inbox.accept(push(key(1), 0), now);
    assert!(!inbox.lacks_before(&key(2)));
    inbox.accept(push(key(3), 1), now);
    assert!(inbox.lacks_before(&key(4)));
    assert!(!inbox.lacks_before(&key(2)));
    inbox.finish(&key(2), at(9), now);
    assert!(!inbox.lacks_before(&key(4)));
    assert!(!inbox.lacks_before(&PushKey::Named("a".into())));
}

#[test]
fn a_named_push_is_remembered_for_a_while() {
    let (mut inbox, now) = (Inbox::default(), start());
    let named = |name: &str| PushKey::Named(name.into());
    assert!(inbox.accept(push(named("a"), 0), now));
    assert!(!inbox.accept(push(named("a"), 1), now));
    assert!(inbox.accept(push(named("a"), 2), now + NAMED_FOR));
    for number in 0..MAX_NAMED {
        inbox.accept(push(named(&number.to_string()), 3), now);
    }
    assert_eq!(inbox.named.iter().count(), MAX_NAMED);
}

#[test]
fn a_named_push_keeps_its_age_in_a_snapshot() {
    let (mut one, mut other, now) = (Inbox::default(), Inbox::default(), start());
    let (named, later) = (PushKey::Named("a".into()), now + NAMED_FOR / 2);
    one.finish(&named, at(0), now);
    other.merge(one.memory(Some(later)), Vec::new(), |_| true, |_| true, later);
    assert_eq!([later, now + NAMED_FOR].map(|time| other.has(&named, time)), [true, false]);
}

#[test]
fn merging_two_inboxes_combines_their_open_and_handled_pushes() {
    let (mut one, mut other, now) = (Inbox::default(), Inbox::default(), start());
    for number in 1..=3 {
        one.accept(push(key(number), number), now);
    }
    one.finish(&key(1), at(9), now);
    for number in 2..=5 {
        other.accept(push(key(number), number), now);
    }
    let open = other.open.iter().cloned().collect();
    // The other node knows only the operations above 3. This node knows only those up to 3.
    one.merge(other.memory(None), open, |id| id.seq.get() > 3, |id| id.seq.get() <= 3, now);
    let left: Vec<_> = one.open.iter().map(|push| push.key.clone()).collect();
    assert_eq!(left, [2, 3, 4, 5].map(key));
    assert_eq!(one.runs.get(&7), Some(&ClientRun { next: 6, missing: BTreeSet::new() }));
    // Push 2 is done once a node that knew its acceptance no longer lists it as open.
    one.merge(InboxMemory::default(), Vec::new(), |id| id.seq.get() == 2, |_| true, now);
    assert_eq!(one.open.len(), 3);
}

#[test]
fn a_push_that_was_accepted_twice_is_done_once() {
    let (mut one, mut other, now) = (Inbox::default(), Inbox::default(), start());
    one.accept(push(key(1), 1), now);
    one.finish(&key(1), at(9), now);
    other.accept(push(key(1), 2), now);
    let open: Vec<_> = other.open.iter().cloned().collect();
    one.merge(other.memory(None), open, |_| true, |id| id.seq.get() == 1, now);
    assert!(one.is_idle(), "it is done here");
    other.merge(one.memory(None), Vec::new(), |id| id.seq.get() == 1, |_| true, now);
    assert!(other.is_idle(), "it is done there");
}

#[test]
fn a_push_is_not_opened_if_it_was_reported_as_handled_before_it_arrived() {
    let (mut inbox, now) = (Inbox::default(), start());
    inbox.finish(&key(1), at(9), now);
    assert!(!inbox.accept(push(key(1), 0), now));
    assert!(inbox.is_idle());
}

#[test]
fn the_handler_receives_pushes_in_the_order_of_their_numbers() {
    let (mut inbox, now) = (Inbox::default(), start());
    for number in [1, 4, 2, 3] {
        inbox.accept(push(key(number), number), now);
    }
    let next = || inbox.begin(Runner(at(9)), false).map(|push| push.key.clone());
    let told: Vec<_> = std::iter::from_fn(next).collect();
    assert_eq!(told, [1, 2, 3, 4].map(key));
}

#[test]
fn a_merge_adds_the_effects_of_pushes_that_are_open_on_both_sides() {
    let (mut one, mut other, now) = (Inbox::default(), Inbox::default(), start());
    one.accept(push(key(1), 0), now);
    other.accept(push(key(1), 0), now);
    let cause = Cause::new(crate::id::SessionId::from_bits(1), key(1), 0);
    let id = at(9);
    other.note(&cause, id);
    let open = other.open.iter().cloned().collect();
    one.merge(other.memory(None), open, |_| true, |_| true, now);
    assert_eq!(one.effect(&cause), Some(id));
}

#[test]
fn an_effect_is_known_until_the_handler_has_returned() {
    let (mut inbox, now) = (Inbox::default(), start());
    inbox.accept(push(key(1), 0), now);
    let cause = Cause::new(crate::id::SessionId::from_bits(1), key(1), 0);
    let id = at(9);
    assert_eq!(inbox.effect(&cause), None);
    inbox.note(&cause, id);
    assert_eq!(inbox.effect(&cause), Some(id));
    inbox.finish(&key(1), at(9), now);
    assert_eq!(inbox.effect(&cause), None);
}
