//! What a node under a limit announces: its seat request, its licences, and what it does with its seat.
//!
//! The seat request is in `claim`. Gossip carries an announcement as *entries*, each with a name and a text.

use std::{fmt, sync::Arc};

use super::SeatRequest;

/// A node's seat request and licence tokens, which it announces to all others while it is under a licence
/// limit.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct LicenseAnnouncement {
    /// The node's seat request.
    pub claim: SeatRequest,
    /// The licence that applies for the node.
    pub token: Option<Arc<str>>,
    /// The licences that will apply later.
    pub later: Vec<Arc<str>>,
    /// The node's status.
    pub status: Status,
    /// The licence of a node that has no seat yet. It counts only for nodes that start at the same time.
    pub offer: Option<Arc<str>>,
    /// The licence that would apply after a removal of `token`.
    pub replaced: Option<Arc<str>>,
    /// Which licences operators have installed or removed, as text.
    pub decisions: String,
    /// The peak of each of the last licences, as text.
    pub peaks: String,
}

impl LicenseAnnouncement {
    /// The longest token, in bytes. It is short because every node receives it.
    pub const MAX_TOKEN_BYTES: usize = 1 << 10;

    /// How many later licences a node announces. It keeps further ones to itself until there is room.
    pub const MAX_LATER: usize = LATER.len();

    /// Creates an announcement from a seat request, a status and a licence token.
    pub fn new(claim: SeatRequest, status: Status, token: Option<Arc<str>>) -> Self {
        Self {
            claim,
            token,
            later: Vec::new(),
            status,
            offer: None,
            replaced: None,
            decisions: String::new(),
            peaks: String::new(),
        }
    }

    /// Returns the names and values of the gossip entries.
    pub fn entries(&self) -> Vec<(&'static str, String)> {
        let mut entries = vec![
            (CLAIM, self.claim.to_string()),
            (TOKEN, self.token.as_deref().unwrap_or_default().to_owned()),
            (STATUS, self.status.to_string()),
        ];
        for (index, key) in LATER.into_iter().enumerate() {
            entries.push((key, self.later.get(index).map(Arc::to_string).unwrap_or_default()));
        }
        entries.push((OFFER, self.offer.as_deref().unwrap_or_default().to_owned()));
        entries.push((REPLACED, self.replaced.as_deref().unwrap_or_default().to_owned()));
        entries.push((DECISIONS, self.decisions.clone()));
        entries.push((PEAKS, self.peaks.clone()));
        entries
    }

    /// Reads a peer's gossip entries. Returns `None` if the peer is under no limit, or if its seat request or
    /// its status is missing or invalid. Such a peer takes no seat.
    pub fn read<'a>(entry: impl Fn(&str) -> Option<&'a str>) -> Option<Self> {
        let is_short = |token: &&str| (1..=Self::MAX_TOKEN_BYTES).contains(&token.len());
        let token = |key| entry(key).filter(is_short).map(Arc::from);
        Some(Self {
            claim: entry(CLAIM)?.parse().ok()?,
            token: token(TOKEN),
            later: LATER.into_iter().filter_map(token).collect(),
            status: Status::read(entry(STATUS)?)?,
            offer: token(OFFER),
            replaced: token(REPLACED),
            decisions: entry(DECISIONS).unwrap_or_default().to_owned(),
            peaks: entry(PEAKS).unwrap_or_default().to_owned(),
        })
    }

    /// Returns all tokens.
    pub fn tokens(&self) -> impl Iterator<Item = &Arc<str>> {
        self.token.iter().chain(&self.later)
    }
}

/// What a node does with its seat, and what it knows of the limit.
///
/// Gossip carries it as text: `<activity>,<limit>,<peak>`, and `,<spare_until_ms>` on a spare seat. Later versions may
/// add fields.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Status {
    /// What the node does.
    pub activity: Activity,
    /// How many nodes may be active before this one gives up its seat, including spare seats.
    pub limit: u32,
    /// The most nodes that have served at once under the node's licence.
    pub peak: u32,
    /// When the node must give up its spare seat, in milliseconds since 1970, if it has one.
    pub spare_until_ms: Option<u64>,
}

impl Status {
    /// Creates a status.
    pub fn new(activity: Activity, limit: u32, peak: u32) -> Self {
        Self { activity, limit, peak, spare_until_ms: None }
    }

    /// Parses a node's status from gossip: `<activity>,<seat limit>,<peak number of nodes>`, optionally followed by the
    /// time at which a spare seat ends. Returns `None` if one of the first three is invalid.
    fn read(text: &str) -> Option<Self> {
        let mut fields = text.split(',');
        let name = fields.next()?;
        let activity = Activity::ALL.into_iter().find(|activity| activity.name() == name)?;
        let limit = fields.next()?.parse().ok()?;
        let peak = fields.next()?.parse().ok()?;
        let spare_until_ms = fields.next().and_then(|field| field.parse().ok());
        Some(Self { activity, limit, peak, spare_until_ms })
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{},{},{}", self.activity.name(), self.limit, self.peak)?;
        self.spare_until_ms.map_or(Ok(()), |until| write!(f, ",{until}"))
    }
}

/// What a node does, as far as seats are concerned.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Activity {
    /// It does not know yet whether it gets a seat.
    Deciding,
    /// It has a seat.
    Serving,
    /// It waits for a seat.
    Waiting,
    /// It stops, because no seat is free.
    Refused,
    /// It drains.
    Leaving,
}

impl Activity {
    const ALL: [Self; 5] =
        [Self::Deciding, Self::Serving, Self::Waiting, Self::Refused, Self::Leaving];

    fn name(self) -> &'static str {
        match self {
            Self::Deciding => "deciding",
            Self::Serving => "serving",
            Self::Waiting => "waiting",
            Self::Refused => "refused",
            Self::Leaving => "leaving",
        }
    }
}

/// The keys of the gossip entries.
const CLAIM: &str = "lic.k";
const TOKEN: &str = "lic";
const STATUS: &str = "lic.s";
const OFFER: &str = "lic.o";
const REPLACED: &str = "lic.r";
const DECISIONS: &str = "lic.d";
const PEAKS: &str = "lic.p";
const LATER: [&str; 3] = ["lic.1", "lic.2", "lic.3"];

#[cfg(test)]
mod tests {
    use super::*;

    fn read(entries: &[(&str, String)]) -> Option<LicenseAnnouncement> {
        let entry = |key: &str| entries.iter().find(|(name, _)| *name == key);
        LicenseAnnouncement::read(|key| entry(key).map(|(_, value)| &**value))
    }

    #[test]
    fn an_announcement_is_the_same_after_gossip() {
        for token in [None, Some("EXO1.x.y".into())] {
            let status = Status { spare_until_ms: Some(9), ..Status::new(Activity::Serving, 4, 3) };
            let announcement = LicenseAnnouncement {
                later: vec!["EXO1.z.z".into()],
                offer: Some("EXO1.o.o".into()),
                replaced: Some("EXO1.r.r".into()),
                decisions: "-00000000000000aa@1".to_owned(),
                peaks: r#"[["7",5,3]]"#.to_owned(),
                ..LicenseAnnouncement::new(SeatRequest::new(5), status, token)
            };
            assert_eq!(read(&announcement.entries()), Some(announcement));
        }
    }

    #[test]
    fn an_announcement_needs_a_valid_seat_request_and_a_valid_status() {
        let read =
            |claim: &str, status: &str| read(&[(CLAIM, claim.into()), (STATUS, status.into())]);
        assert!(read("5,1,1", "serving,2,1").is_some());
        assert_eq!(read("5,1", "serving,2,1"), None);
        assert_eq!(read("5,1,1", "serving,2"), None);
        assert_eq!(self::read(&[(STATUS, "serving,2,1".into())]), None);
        assert_eq!(self::read(&[(CLAIM, "5,1,1".into()), (TOKEN, "EXO1.x.y".into())]), None);
    }

    #[test]
    fn a_long_token_and_a_further_field_of_the_status_are_ignored() {
        let long = "x".repeat(LicenseAnnouncement::MAX_TOKEN_BYTES + 1);
        let entries =
            [(CLAIM, "5,0,0".into()), (TOKEN, long), (STATUS, "serving,2,1,later".into())];
        let status = Status::new(Activity::Serving, 2, 1);
        assert_eq!(
            read(&entries),
            Some(LicenseAnnouncement::new(SeatRequest::new(5), status, None))
        );
    }
}
