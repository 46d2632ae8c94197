//! The types of `proto` that public signatures of the first release use, although the root does not export them.

use exosphere::{
    id::Seq,
    proto::{
        Announcement, Departure, InvalidToken, Kept, Position, Seat, Testimony,
        wire::{self, ProtocolRange},
    },
};

use super::*;

implements! {
    Clone | PartialEq | Send | Sync | Debug: Announcement, Departure, InvalidToken, Kept, Position, ProtocolRange,
        Testimony;
    Serialize | DeserializeOwned: Kept, Position, ProtocolRange, Testimony;
    Default | Eq: Announcement, Position, ProtocolRange;
    Copy | Eq: Departure, Kept, ProtocolRange;
    Hash | FromIterator<(NodeId, Seq)>: Position;
    Display: ProtocolRange;
    StdError: InvalidToken;
}

fields! {
    Announcement { protocol: ProtocolRange, state: MemberState, role: Option<String>, tags: BTreeMap<String, String>,
        url: Option<String> };
    ProtocolRange { min: u16, max: u16 };
    Testimony { node: NodeId, message: MessageId, session: SessionId, kept: Kept, topic: Option<TopicName>,
        stored_ms: Option<u64>, origin_lives: bool, stored_on: Vec<NodeId>, is_for: Option<bool>, knows_origin: bool,
        is_withdrawn: bool, owner: Option<NodeId>, away: Option<Detachment>, closed: Option<CloseReason>,
        is_past: bool, is_given: bool, is_lost: bool, is_complete: bool, complete_ms: Option<u64>,
        remembers_given: bool, remembers_withheld: bool, steps: Vec<Step>, seat: Seat };
}

variants! {
    Departure { Left, Died, Replaced };
    Seat { In, Behind, Left, Never, Unknown };
    Kept { Still, Ended(_), Unheard, Forgotten };
}

functions! {
    Announcement::check: fn(&'a Announcement) -> Result<(), InvalidAnnouncement>;
    Explanation::of: fn(MessageId, SessionId, &'a [Testimony], Vec<NodeId>) -> Explanation;
    Member::new: fn(NodeId, SocketAddr, Option<Arc<Announcement>>) -> Member;
    Member::protocol: fn(&'a Member) -> ProtocolRange;
    MemberEvent::between: fn(&'a Roster, &'a Roster, fn(&Member) -> Departure) -> Vec<MemberEvent>;
    Position::new: fn() -> Position;
    Position::advance: fn(&'a mut Position, NodeId, Seq) -> bool;
    Position::merge: fn(&'a mut Position, &'a Position) -> bool;
    Position::meet: fn(&'a mut Position, &'a Position);
    Position::forget: fn(&'a mut Position, NodeId);
    Position::get: fn(&'a Position, NodeId) -> Seq;
    Position::covers: fn(&'a Position, MessageId) -> bool;
    Position::includes: fn(&'a Position, &'a Position) -> bool;
    Position::total: fn(&'a Position) -> u64;
    Position::token: fn(&'a Position) -> String;
    Position::parse_token: fn(&'a str) -> Result<Position, InvalidToken>;
    ProtocolRange::new: fn(u16, u16) -> ProtocolRange;
    ProtocolRange::parse: fn(&'a str) -> Option<ProtocolRange>;
    ProtocolRange::agree: fn(ProtocolRange, ProtocolRange) -> Result<u16, wire::Refusal>;
}

const _: fn(&Position) -> Option<(NodeId, Seq)> = |position| position.iter().next();
const _: Position = Position::new();
const _: [ProtocolRange; 2] = [ProtocolRange::OURS, ProtocolRange::new(1, 1)];
const _: [usize; 6] = [
    Announcement::MAX_TAGS,
    Announcement::MAX_WORD_BYTES,
    Announcement::MAX_URL_BYTES,
    Position::MAX_ORIGINS,
    Position::MAX_TOKEN_CHARS,
    Testimony::MAX_STEPS,
];
