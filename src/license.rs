//! Licences: signed texts that say what a vendor allows a customer.
//!
//! A token is the text `EXO1.<payload>.<signature>`, with both parts in base64url without padding. The
//! payload is JSON. The signature (Ed25519, RFC 8032) is of everything before the last dot, byte for byte:
//! nothing is encoded again to be checked. So a token of which one bit was changed is not signed.

mod decisions;
mod grant;
mod licenses;
mod peaks;
mod saved;
mod schedule;
mod signing_key;

use std::{borrow::Cow, fmt, num::NonZeroU32, sync::Arc, time::SystemTime};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use ed25519_dalek::Signature;
use thiserror::Error;

pub(crate) use decisions::OperatorAction;
pub(crate) use grant::{DAY, IfFull, LicenseSettings};
pub(crate) use licenses::{AnnouncedLicenses, Licenses, Seats};
pub(crate) use peaks::{Peak, Peaks};
pub(crate) use saved::SavedLicenses;

use crate::{
    base::{
        day::Day,
        text_encoding::{Contents, compact, decode},
    },
    proto::licensing::LicenseAnnouncement,
};

pub use grant::{Grant, Validity};
pub use licenses::{InstallError, RemoveError};
pub use signing_key::{InvalidKey, PublicKey, SigningKey};

/// The start of every token, before the number of its version.
const TOKEN_PREFIX: &str = "EXO";

/// The start of every token of this version.
const VERSION: &str = "EXO1";

/// What a token begins with, and has nowhere else.
const START: &str = "EXO1.";

/// A licence that a vendor has signed. Cheap to clone.
///
/// Its text form is the token.
///
/// # Which licence applies
///
/// A cluster can know several licences, but only one applies. Seats are never added up.
///
/// - A licence is in force from its first day to the end of its grace period.
/// - Among the licences in force, the one issued last applies.
/// - When that one has ended, an older licence that has not ended applies again.
/// - A grace period never holds back a renewal.
/// - A renewal that takes something away waits until the last day of its predecessor has ended in every time zone.
/// - Licences without a date of issue rank last. Among them, the one with the most nodes wins, and then the one that
///   ends last.
///
/// A node refuses to install a licence that:
///
/// - is not signed by one of your keys,
/// - has expired,
/// - is for another cluster, or
/// - would never apply, because a licence that ranks higher covers all its days.
///
/// A node keeps up to three licences that begin later, four replaced ones, and the peaks of the last four. Without a
/// store, these last only while at least one node runs.
///
/// Only a node in its first two minutes takes a spare seat. A node that gets no seat changes nothing in the cluster,
/// whatever its licence file holds.
///
/// # Warnings
///
/// Each of these warnings stays until its cause is gone:
///
/// | warning | cause |
/// |---|---|
/// | `license_ends` | the licence ends within 30 days, and no renewal follows |
/// | `license_grace` | the licence has ended, and its grace period runs |
/// | `license_not_in_force` | the licence has expired, has not begun, or is for another cluster |
/// | `license_shortage` | the next licence begins within 30 days, and has fewer seats than are in use |
/// | `license_spare` | this node's spare seat ends within five minutes |
/// | `license_excess` | more nodes serve than the seats and spare seats allow |
/// | `license_refusal` | a node was refused lately, and no seat is free |
/// | `license_file` | the licence file is missing or invalid. The known licences stay in force |
/// | `license_unverified` | a peer has a licence that this node's keys do not verify |
/// | `license_excluded` | peers count this node as one too many, and have cut it off |
#[derive(Clone)]
pub struct License {
    token: Arc<str>,
    grant: Arc<Grant>,
    /// The vendor keys that the licence was verified against. One of them has signed it.
    vendors: Arc<[PublicKey]>,
}

impl License {
    /// The longest token, in bytes. Nodes send it to each other again and again.
    pub const MAX_BYTES: usize = LicenseAnnouncement::MAX_TOKEN_BYTES;

    /// Reads a token, and checks that one of `vendors` has signed it. Nodes that have the licence
    /// trust all of these keys.
    ///
    /// The token may be the bytes of a file. Mail programs, editors and clipboards add line ends,
    /// white space, byte order marks and quotation marks, or save UTF-16 with such a mark. None of that
    /// matters.
    ///
    /// This does not check dates: see [`validity`](Self::validity).
    ///
    /// # Errors
    ///
    /// Returns [`InvalidLicense`] if it is not a token, or none of `vendors` has signed it.
    ///
    /// # Examples
    ///
    /// ```
    /// use exosphere::{Grant, InvalidLicense, License, SigningKey};
    ///
    /// let vendor = SigningKey::from_bytes([7; 32]);
    /// let grant = Grant::new("Example Ltd", 27)?;
    /// let token = vendor.issue(&grant)?;
    /// let license = License::verify(&token.to_string(), &[vendor.public_key()])?;
    /// assert_eq!(license.grant().max_nodes.get(), 27);
    ///
    /// let stranger = SigningKey::from_bytes([8; 32]);
    /// let refused = License::verify(&token.to_string(), &[stranger.public_key()]);
    /// assert_eq!(refused, Err(InvalidLicense::NotSigned { keys: 1 }));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn verify(token: impl AsRef<[u8]>, vendors: &[PublicKey]) -> Result<Self, InvalidLicense> {
        let text = clean(token.as_ref())?;
        let Token { signed, payload, signature } = Token::split(&text)?;
        let signature = BASE64.decode(signature).map_err(|_| InvalidLicense::NotAToken)?;
        let signature = Signature::from_slice(&signature).map_err(|_| InvalidLicense::NotAToken)?;
        if !vendors.iter().any(|vendor| vendor.has_signed(signed.as_bytes(), &signature)) {
            return Err(InvalidLicense::NotSigned { keys: vendors.len() });
        }
        let grant = Arc::new(Grant::read(payload)?);
        Ok(Self { token: text.into(), grant, vendors: vendors.into() })
    }

    /// Verifies all tokens of a licence file, and fails if one is invalid. Each token begins with `START`, and commas
    /// may separate them. A file that begins otherwise is verified as a single token, which yields the fitting error.
    pub(crate) fn verify_all(
        file: &[u8],
        vendors: &[PublicKey],
    ) -> Result<Vec<Self>, InvalidLicense> {
        let joined = compact(&without_comments(file));
        let Some(tokens) = joined.strip_prefix(START) else {
            return Ok(vec![Self::verify(file, vendors)?]);
        };
        let verify =
            |rest: &str| Self::verify([START, rest.trim_end_matches(',')].concat(), vendors);
        tokens.split(START).map(verify).collect()
    }

    /// Reads a token without a check of its signature. The result is for people to read, not to rely on.
    ///
    /// # Errors
    ///
    /// Returns [`InvalidLicense`] if it is not a token.
    pub fn inspect(token: impl AsRef<[u8]>) -> Result<Grant, InvalidLicense> {
        Grant::read(Token::split(&clean(token.as_ref())?)?.payload)
    }

    /// Returns what the licence allows.
    pub fn grant(&self) -> &Grant {
        &self.grant
    }

    /// Returns whether it is valid at this time.
    pub fn validity(&self, now: SystemTime) -> Validity {
        Validity::of(&self.grant, now)
    }

    /// Checks that it applies to this cluster at this time.
    ///
    /// # Errors
    ///
    /// Returns [`NotInForce`] with the reason if it does not apply.
    pub fn check(&self, cluster: &str, now: SystemTime) -> Result<(), NotInForce> {
        let Grant { not_before, expires, grace_days, .. } = *self.grant;
        let customer = || self.grant.customer.clone();
        if let Some(licensed) = self.grant.cluster.as_ref().filter(|granted| *granted != cluster) {
            let licensed = licensed.clone();
            let cluster = cluster.to_owned();
            return Err(NotInForce::OtherCluster { customer: customer(), licensed, cluster });
        }
        match (self.validity(now), expires) {
            (Validity::NotYet, _) => Err(NotInForce::NotYet { customer: customer(), not_before }),
            (Validity::Expired, Some(expires)) => {
                Err(NotInForce::Expired { customer: customer(), expires, grace_days })
            }
            _ => Ok(()),
        }
    }

    /// Returns how many nodes of a cluster may be active at the same time.
    pub fn max_nodes(&self) -> NonZeroU32 {
        self.grant.max_nodes
    }

    /// Returns the id that the vendor gave it.
    pub fn id(&self) -> &str {
        &self.grant.id
    }

    /// Returns whether it is for this cluster, whatever its dates.
    pub(crate) fn is_for(&self, cluster: &str) -> bool {
        self.grant.cluster.as_ref().is_none_or(|granted| granted == cluster)
    }
}

/// Strips what mail programs, editors and clipboards add to a token.
///
/// Fails if the bytes are another kind of file, such as a key, or hold several tokens, or are too long.
fn clean(token: &[u8]) -> Result<String, InvalidLicense> {
    let token = without_comments(token);
    let text = compact(&token);
    match Contents::of(&token) {
        None | Some(Contents::License) => {}
        Some(Contents::OtherEncoding) => return Err(InvalidLicense::Encoding),
        Some(other) => return Err(InvalidLicense::OtherFile { contents: other.name() }),
    }
    if text.matches(START).count() > 1 {
        return Err(InvalidLicense::Several);
    }
    match text.len() {
        0..=License::MAX_BYTES => Ok(text),
        bytes => Err(InvalidLicense::TooLong { bytes }),
    }
}

/// Removes the comments of a file that has a token. One begins with `#`, at the start of a line or after a space.
fn without_comments(file: &[u8]) -> Cow<'_, [u8]> {
    let text = decode(file);
    if !text.contains('#') || !text.contains(START) {
        return file.into();
    }
    let lines = text.split(['\n', '\r']).filter(|line| !line.trim_start().starts_with('#'));
    let lines = lines.map(|line| line.split_once(" #").map_or(line, |(before, _)| before));
    lines.collect::<Vec<_>>().join("\n").into_bytes().into()
}

/// The parts of a token, unchanged.
struct Token<'a> {
    signed: &'a str,
    payload: &'a str,
    signature: &'a str,
}

impl<'a> Token<'a> {
    /// Splits a licence token, `<version>.<payload>.<signature>`, without verifying it. `signed` is the text before the
    /// last dot. Fails if the token lacks the prefix `TOKEN_PREFIX`, has a character outside Base64url, or has another
    /// version.
    fn split(text: &'a str) -> Result<Self, InvalidLicense> {
        let after_prefix = text.strip_prefix(TOKEN_PREFIX).ok_or(InvalidLicense::NotAToken)?;
        let is_foreign = |c: &char| !c.is_ascii_alphanumeric() && !matches!(c, '-' | '_' | '.');
        if let Some(character) = after_prefix.chars().find(is_foreign) {
            return Err(InvalidLicense::Character { character });
        }
        let (signed, signature) = text.rsplit_once('.').ok_or(InvalidLicense::NotAToken)?;
        let (version, payload) = signed.split_once('.').ok_or(InvalidLicense::NotAToken)?;
        if version == VERSION {
            Ok(Self { signed, payload, signature })
        } else {
            Err(InvalidLicense::OtherVersion)
        }
    }
}

/// Licences are equal if their tokens are.
impl PartialEq for License {
    fn eq(&self, other: &Self) -> bool {
        self.token == other.token
    }
}

impl Eq for License {}

impl fmt::Display for License {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.token)
    }
}

/// Leaves out the token, which need not be in a log.
impl fmt::Debug for License {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("License").field(&self.grant).finish()
    }
}

/// The reason why a text is not a licence. Trying again does not help: ask the vendor for the token
/// as it was issued.
#[derive(Clone, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum InvalidLicense {
    /// It is longer than any token.
    #[error("a licence has at most {max} bytes, and this has {bytes}: is it another file?", max = License::MAX_BYTES)]
    TooLong {
        /// How many bytes it has.
        bytes: usize,
    },
    /// It does not look like a token.
    #[error(
        "this is not a licence, or a part is missing: a licence is EXO1.<...>.<...> and nothing else"
    )]
    NotAToken,
    /// It has a character that no licence has, such as a dash that a word processor has put in.
    #[error(
        "this licence has the character {character:?}, and no licence has that: copy it as plain text"
    )]
    Character {
        /// The first such character.
        character: char,
    },
    /// It is neither UTF-8, nor UTF-16 with a byte order mark.
    #[error("this is {}", Contents::OtherEncoding.name())]
    Encoding,
    /// It is another file, such as a key or a certificate.
    #[error("this is {contents}, not a licence")]
    OtherFile {
        /// The apparent content of the file.
        contents: &'static str,
    },
    /// It has more than one licence, which only a node's [licence file](crate::Builder::license_file) may.
    #[error("this has several licences: install or check them one by one")]
    Several,
    /// It is for a later version of this library.
    #[error("this licence is for a later version: update the application")]
    OtherVersion,
    /// None of the vendor's keys has signed it.
    #[error("this licence was changed, or no key of the vendor has signed it (keys tried: {keys})")]
    NotSigned {
        /// How many keys were tried.
        keys: usize,
    },
    /// It is signed, and its contents are invalid.
    #[error("the contents of this licence are invalid: {0}")]
    Payload(String),
    /// It is for zero nodes.
    #[error("a licence must allow at least one node")]
    NoNodes,
    /// The names in the grant would make the token too long.
    #[error(
        "the names in this licence are too long: a licence has at most {} bytes",
        License::MAX_BYTES
    )]
    Names,
}

debug_as_sentence!(InvalidLicense);

/// The reason why a genuine licence does not apply. Running nodes continue, and the first node of a
/// cluster can start all the same. A new licence helps.
#[derive(Clone, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum NotInForce {
    /// It begins later.
    #[error("the licence of {customer} begins on {}", Day(*.not_before))]
    NotYet {
        /// The customer that it is for.
        customer: String,
        /// When it begins, in seconds since 1970.
        not_before: u64,
    },
    /// It has ended, and its days of grace too.
    #[error(
        "the licence of {customer} ended on {}, and its {grace_days} days of grace are over",
        Day(*.expires)
    )]
    Expired {
        /// The customer that it is for.
        customer: String,
        /// When it ended, in seconds since 1970.
        expires: u64,
        /// The days of grace that it had.
        grace_days: u16,
    },
    /// It is for another cluster.
    #[error(
        "the licence of {customer} is for the cluster {licensed:?}, and this one is {cluster:?}"
    )]
    OtherCluster {
        /// The customer that it is for.
        customer: String,
        /// The cluster that it is for.
        licensed: String,
        /// The cluster that the node belongs to.
        cluster: String,
    },
}

debug_as_sentence!(NotInForce);

#[cfg(test)]
mod tests {
    use super::*;

    fn issue() -> (License, PublicKey) {
        let vendor = SigningKey::from_bytes([7; 32]);
        let mut grant = Grant::new("Example Ltd", 27).unwrap();
        grant.features = vec!["sso".to_owned()];
        grant.cluster = Some("chat".to_owned());
        (vendor.issue(&grant).unwrap(), vendor.public_key())
    }

    #[test]
    fn an_issued_token_verifies_and_keeps_its_grant() {
        let (license, vendor) = issue();
        let read = License::verify(format!("\n {license}\r\n"), &[vendor]).unwrap();
        assert_eq!(read, license);
        assert!(read.grant().has_feature("sso"));
        assert_eq!(vendor.to_string().parse(), Ok(vendor));
        let secret = SigningKey::from_bytes([7; 32]);
        let again: SigningKey = secret.to_text().parse().unwrap();
        assert_eq!(again.public_key(), vendor);
        assert!(!format!("{secret:?}").contains(&secret.to_text()));
    }

    /// Goal: a licence is read as mail programs, editors, Windows and clipboards save it.
    #[test]
    fn a_token_still_verifies_after_mail_or_an_editor_reformats_it() {
        let (license, vendor) = issue();
        let token = license.to_string();
        let lines: Vec<_> =
            token.as_bytes().chunks(76).map(|line| str::from_utf8(line).unwrap()).collect();
        let utf16 =
            format!("\u{feff}{token}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();
        for saved in [
            lines.join("\n").into_bytes(),
            format!("> {}", lines.join("\r\n> ")).into_bytes(),
            format!("\u{feff}{token}\u{a0}\n").into_bytes(),
            [b"# M\xfcller\r\n", token.as_bytes()].concat(),
            utf16,
        ] {
            let read = License::verify(&saved, &[vendor]).unwrap();
            assert_eq!(read.to_string(), token, "{}", saved.escape_ascii());
        }
        let keys = [vendor.to_string(), SigningKey::from_bytes([7; 32]).to_text()];
        let [public, secret] =
            keys.map(|key| format!("\u{feff}{}\n{}\u{a0}\r\n", &key[..40], &key[40..]));
        assert_eq!(public.parse(), Ok(vendor));
        assert_eq!(secret.parse::<SigningKey>().unwrap().public_key(), vendor);
        let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
        assert_eq!(PublicKey::read(utf16(&public)), Ok(vendor));
        assert_eq!(SigningKey::read(utf16(&secret)).unwrap().public_key(), vendor);
        assert_eq!(License::verify(utf16(&token), &[vendor]), Err(InvalidLicense::Encoding));
        let unmarked = PublicKey::read(utf16(&vendor.to_string())).unwrap_err().to_string();
        assert!(unmarked.ends_with("save it as UTF-8"), "{unmarked}");
        let refused = SigningKey::read(public).unwrap_err().to_string();
        assert!(
            refused.starts_with("this is a vendor's public key, not a vendor's secret key"),
            "{refused}"
        );
    }

    #[test]
    fn a_file_may_have_several_licences_and_comments() {
        let (first, vendor) = issue();
        let (second, _) = issue();
        let both = Ok(vec![first.clone(), second.clone()]);
        for file in [
            format!("{first}\n{second}\n"),
            format!("\u{feff}# 2026\r\n{first}\r\n\r\n# the renewal\r\n{second}"),
            format!("{first},{second}"),
            format!("{first}{second}"), // `cat` of files without a last line end
        ] {
            assert_eq!(License::verify_all(file.as_bytes(), &[vendor]), both, "{file}");
        }
        let cut = format!("{first}\n{second:.60}");
        assert_eq!(License::verify_all(cut.as_bytes(), &[vendor]), Err(InvalidLicense::NotAToken));
        assert_eq!(
            License::verify(format!("{first}\n{second}"), &[vendor]),
            Err(InvalidLicense::Several)
        );
    }

    #[test]
    fn comments_are_ignored_however_the_file_is_saved() {
        let vendor = SigningKey::from_bytes([7; 32]);
        let license = vendor.issue(&Grant::new("Example Ltd", 3).unwrap()).unwrap();
        let (token, keys) = (license.to_string(), [vendor.public_key()]);
        for (before, after) in
            [(&b"# f\xfcr uns\n"[..], &b""[..]), (b"# ours\r", b"\r"), (b"", b" # ours\n")]
        {
            let file = [before, token.as_bytes(), after].concat();
            assert_eq!(License::verify(&file, &keys).as_ref(), Ok(&license));
            let twice = [&file[..], b"\n", &file].concat();
            assert_eq!(License::verify_all(&twice, &keys).unwrap().len(), 2);
        }
    }

    #[test]
    fn the_example_token_in_the_protocol_notes_is_valid() {
        let notes = include_str!("../proto-notes.md");
        let line = |begin: &str| {
            notes.lines().find_map(|line| line.strip_prefix(begin)).expect("the notes have it")
        };
        let vendor: PublicKey = line("public key ").parse().unwrap();
        assert_eq!(vendor, SigningKey::from_bytes([7; 32]).public_key());
        let token = format!("EXO1.{}", line("EXO1."));
        let license = License::verify(&token, &[vendor]).unwrap();
        let grant =
            Grant { id: "7".to_owned(), issued_ms: None, ..Grant::new("Example Ltd", 27).unwrap() };
        assert_eq!(*license.grant(), grant);
        assert_eq!(SigningKey::from_bytes([7; 32]).issue(&grant).unwrap().to_string(), token);
    }

    #[test]
    fn a_token_with_a_flipped_bit_or_a_missing_end_is_refused() {
        let (license, vendor) = issue();
        let token = license.to_string();
        for place in 0..token.len() {
            for bit in 0..8 {
                let mut changed = token.clone().into_bytes();
                changed[place] ^= 1 << bit;
                let refused = License::verify(&changed, &[vendor]);
                assert!(refused.is_err(), "{place} {bit}: {}", changed.escape_ascii());
            }
            assert!(License::verify(&token[..place], &[vendor]).is_err(), "cut at {place}");
        }
    }

    #[test]
    fn an_invalid_licence_is_refused_with_a_hint() {
        let (license, vendor) = issue();
        let token = license.to_string();
        let other = SigningKey::from_bytes([8; 32]).public_key();
        let refused = |token: &str, keys: &[PublicKey]| License::verify(token, keys).unwrap_err();
        assert_eq!(refused(&token, &[other]), InvalidLicense::NotSigned { keys: 1 });
        assert_eq!(refused(&token, &[]), InvalidLicense::NotSigned { keys: 0 });
        assert!(License::verify(&token, &[other, vendor]).is_ok());
        let long = "x".repeat(1 << 20);
        assert_eq!(refused(&long, &[vendor]), InvalidLicense::TooLong { bytes: 1 << 20 });
        assert_eq!(
            refused(&token.replace("EXO1", "EXO2"), &[vendor]),
            InvalidLicense::OtherVersion
        );
        assert_eq!(License::inspect(&token), Ok(license.grant().clone()));
        assert_eq!(License::inspect(&token[1..]), Err(InvalidLicense::NotAToken));
        let dash = token.replacen('.', ".\u{2013}", 1);
        assert_eq!(refused(&dash, &[vendor]), InvalidLicense::Character { character: '\u{2013}' });
        for (file, contents) in [
            ("", "an empty file"),
            (&*vendor.to_string(), "a vendor's public key"),
            ("-----BEGIN CERTIFICATE-----\nTUlJ", "a certificate"),
            ("RVhPMS5leUpwWkNJ", "Base64 of the text: decode it with `base64 -d`"),
        ] {
            assert_eq!(refused(file, &[vendor]), InvalidLicense::OtherFile { contents });
        }
        let vast = Grant { customer: long, ..license.grant().clone() };
        assert_eq!(SigningKey::from_bytes([7; 32]).issue(&vast), Err(InvalidLicense::Names));
    }

    #[test]
    fn a_malformed_licence_payload_is_refused() {
        let read = |payload: &str| Grant::read(&BASE64.encode(payload));
        let id = 7;
        assert!(
            read(&format!(r#"{{"id":"{id}","customer":"a","max_nodes":1,"later":[]}}"#)).is_ok()
        );
        for payload in [
            format!(r#"{{"id":"{id}","id":"{id}","customer":"a","max_nodes":1}}"#),
            format!(r#"{{"id":"{id}","customer":"a","max_nodes":1,"expires":1,"expires":9}}"#),
            format!(r#"{{"id":"{id}","customer":"a","max_nodes":1}}}}"#),
            format!(r#"{{"id":"{id}","customer":"a","max_nodes":4294967296}}"#),
            format!(r#"{{"id":"{id}","customer":"a","max_nodes":0}}"#),
            format!(r#"{{"id":"{id}","customer":"a","max_nodes":1,"max_nodes":99}}"#),
            format!(r#"{{"id":"{id}","customer":"a"}}"#),
            format!(r#"{{"id":"{id}","customer":"a","max_nodes":-1}}"#),
            "[]".to_owned(),
        ] {
            let refused = read(&payload);
            assert!(matches!(refused, Err(InvalidLicense::Payload(_))), "{payload}: {refused:?}");
        }
    }
}
