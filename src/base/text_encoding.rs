//! Reads text as mail programs, editors, clipboards and other systems save it.
//!
//! People copy licences, keys, certificates and secrets from one place to another. On the way
//! something is added: a line end, a byte order mark, a no-break space. This
//! module removes it again. If it cannot, [`Contents`] names what the file holds instead.

use std::borrow::Cow;

use encoding_rs::UTF_8;

/// Decodes the text of a file: as its byte order mark says, and without one as UTF-8. The mark is removed. Invalid bytes
/// become U+FFFD, so a comment may be in any code page.
pub(crate) fn decode(bytes: &[u8]) -> Cow<'_, str> {
    UTF_8.decode(bytes).0
}

/// Decodes as [`decode`] does, but returns `None` if any bytes are invalid.
pub(crate) fn decode_exactly(bytes: &[u8]) -> Option<Cow<'_, str>> {
    let (text, _, has_invalid_bytes) = UTF_8.decode(bytes);
    (!has_invalid_bytes).then_some(text)
}

/// Returns whether a character shows that a file has an encoding which [`decode`] does not read. A code page leaves
/// U+FFFD, and UTF-16 without a byte order mark leaves zeros.
pub(crate) fn is_undecoded(c: char) -> bool {
    matches!(c, '\0' | char::REPLACEMENT_CHARACTER)
}

/// Removes everything that was added to a token or a key, which holds neither white space nor
/// quotation marks: line ends, marks, the `>` of a quoted mail, the `=` at the end of its lines,
/// quotation marks, and the `\n` of a text in JSON.
///
/// [Undecoded](is_undecoded) characters within a line stay, so that the caller refuses the file.
pub(crate) fn compact(bytes: &[u8]) -> String {
    let text = decode(bytes).replace("\\r", "\n").replace("\\n", "\n");
    let mut compact = String::with_capacity(text.len());
    for line in text.split(['\n', '\r']) {
        let line = line.trim_start_matches(|c| c == '>' || is_blank(c));
        let line = line.trim_end_matches(is_blank).trim_end_matches('=');
        compact.extend(line.chars().filter(|&c| !is_blank(c) || is_undecoded(c)));
    }
    compact.trim_matches(is_quotation_mark).to_owned()
}

/// Returns the PEM sections of a file, each rewritten as three lines: `BEGIN`, the Base64 body, and `END`. This undoes
/// lost or escaped line ends, stray blanks and mail quoting. Incomplete sections are skipped, so the result may be
/// empty.
pub(crate) fn repair_pem(bytes: &[u8]) -> String {
    let text = decode(bytes).replace("\\r", "\n").replace("\\n", "\n");
    let visible = text.chars().filter(|&c| c.is_whitespace() || !is_blank(c) || is_undecoded(c));
    let text: String = visible.map(|c| if c.is_whitespace() { ' ' } else { c }).collect();
    let mut repaired = String::new();
    let mut rest = &*text;
    while let Some((_, after_begin)) = rest.split_once(BEGIN) {
        rest = after_begin;
        let Some((label, body)) = after_begin.split_once(DASHES) else { continue };
        let Some((body, after_end)) = body.split_once(END) else { continue };
        let label = label.split_whitespace().collect::<Vec<_>>().join(" ");
        // Each line of a quoted mail begins with `>`.
        let body: String = body.chars().filter(|c| !matches!(c, ' ' | '>')).collect();
        if !label.is_empty() && !body.contains(DASHES) {
            repaired += &format!("{BEGIN}{label}{DASHES}\n{body}\n{END}{label}{DASHES}\n");
            rest = after_end;
        }
    }
    repaired
}

/// Returns whether a character is white space or invisible: a byte order mark, a soft hyphen, a
/// mark of direction or a control character.
pub(crate) fn is_blank(c: char) -> bool {
    let is_mark = matches!(c, '\u{ad}' | '\u{180e}' | '\u{200b}'..='\u{200f}' | '\u{feff}')
        || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2069}');
    is_mark || c.is_whitespace() || c.is_control()
}

/// The apparent contents of a file, for errors that name them.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Contents {
    Certificate,
    CertificateRequest,
    Der,
    Document,
    Empty,
    EncryptedKey,
    License,
    OpenSshKey,
    OtherEncoding,
    Pkcs12,
    PrivateKey,
    PublicKey,
    SigningKey,
    Twice,
    VendorKey,
}

impl Contents {
    /// Recognizes what kind of file this is, such as a certificate or a key. Returns `None` for an unknown kind.
    ///
    /// Binary formats are recognized by their first bytes, and text by a prefix in `BEGINNINGS`. A PEM header also
    /// counts in the middle of the text.
    pub(crate) fn of(bytes: &[u8]) -> Option<Self> {
        let binary = match bytes {
            // Both formats begin with an ASN.1 SEQUENCE (0x30). In PKCS#12, its first element is the
            // version number 3.
            [0x30, 0x82, _, _, 0x02, 0x01, 0x03, ..] => Some(Self::Pkcs12),
            [0x30, 0x80..=0x83, ..] | [0x30, _, 0x02, 0x01, ..] => Some(Self::Der),
            _ => BINARY_DOCUMENTS
                .iter()
                .any(|magic| bytes.starts_with(magic))
                .then_some(Self::Document),
        };
        let text = || {
            let text = decode(bytes);
            let text = compact(text[..text.floor_char_boundary(MAX_INSPECTED_BYTES)].as_bytes());
            if text.contains(is_undecoded) {
                return Some(Self::OtherEncoding);
            }
            let begins = |(begin, contents): &(&str, Self)| {
                let is_pem = begin.starts_with(DASHES);
                let is_match = text.starts_with(begin) || is_pem && text.contains(begin);
                is_match.then_some(*contents)
            };
            if text.is_empty() { Some(Self::Empty) } else { BEGINNINGS.iter().find_map(begins) }
        };
        binary.or_else(text)
    }

    /// Returns a name for the contents that fits after "this is".
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Certificate => "a certificate",
            Self::CertificateRequest => "a certificate request",
            Self::Der => "DER, not PEM",
            Self::Document => "a document",
            Self::Empty => "an empty file",
            Self::EncryptedKey => "an encrypted private key",
            Self::License => "a licence",
            Self::OpenSshKey => "a key for OpenSSH",
            Self::OtherEncoding => {
                "neither UTF-8, nor UTF-16 with a byte order mark: if it is the right file, save it as UTF-8"
            }
            Self::Pkcs12 => "PKCS#12, not PEM",
            Self::PrivateKey => "a private key",
            Self::PublicKey => "a public key",
            Self::SigningKey => "a vendor's secret key",
            Self::Twice => "Base64 of the text: decode it with `base64 -d`",
            Self::VendorKey => "a vendor's public key",
        }
    }
}

/// How many bytes of a file are examined to recognize its contents.
const MAX_INSPECTED_BYTES: usize = 64 << 10;

const DASHES: &str = "-----";
const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";

/// The beginnings of known texts after white space is removed. PEM may have them anywhere. The
/// first match counts.
const BEGINNINGS: &[(&str, Contents)] = &[
    ("EXO1.", Contents::License),
    ("exosphere-vendor:", Contents::VendorKey),
    ("exosphere-vendor-secret:", Contents::SigningKey),
    ("-----BEGINENCRYPTED", Contents::EncryptedKey),
    ("-----Proc-Type:4,ENCRYPTED", Contents::EncryptedKey),
    ("-----BEGINOPENSSH", Contents::OpenSshKey),
    ("-----BEGINPRIVATE", Contents::PrivateKey),
    ("-----BEGINRSAPRIVATE", Contents::PrivateKey),
    ("-----BEGINECPRIVATE", Contents::PrivateKey),
    ("-----BEGINCERTIFICATEREQUEST", Contents::CertificateRequest),
    ("-----BEGINCERTIFICATE", Contents::Certificate),
    ("-----BEGINPUBLIC", Contents::PublicKey),
    ("ssh-", Contents::OpenSshKey),
    // `-----BEGIN `, `EXO1.` and `exosphere-` in Base64.
    ("LS0tLS1CRUdJTi", Contents::Twice),
    ("RVhPMS", Contents::Twice),
    ("ZXhvc3BoZXJlL", Contents::Twice),
    ("<!DOCTYPE", Contents::Document),
    ("<html", Contents::Document),
    ("{\\rtf", Contents::Document),
];

/// The first bytes of documents that are not text: PDF, and formats that are archives.
const BINARY_DOCUMENTS: &[&[u8]] = &[b"%PDF", b"PK\x03\x04", b"\x1f\x8b"];

fn is_quotation_mark(c: char) -> bool {
    matches!(c, '"' | '\'' | '`' | '<' | '>' | '\u{2018}'..='\u{201f}' | '\u{ab}' | '\u{bb}')
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: &str =
        "EXO1.eyJpZCI6IjcifQ.5948V0FHjTBU40uVhq4_bx-87V42Ayrpi1aCIqlpAk6YsgYnTKfO4v";

    fn utf16_of(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    /// Returns the text as people receive it: by mail, from Windows, from a word processor, a web
    /// page or JSON.
    fn saved(text: &str) -> Vec<Vec<u8>> {
        let lines: Vec<_> =
            text.as_bytes().chunks(20).map(|line| str::from_utf8(line).unwrap()).collect();
        let marked = format!("\u{feff}{text}");
        vec![
            text.into(),
            format!("{text}\n").into(),
            format!("\u{a0}{text}\u{200b}\r\n\r\n").into(),
            lines.join("\n").into(),
            lines.join("\r\n").into(),
            lines.join("=\r\n").into(),
            format!("> {}", lines.join("\n> ")).into(),
            lines.join("\u{ad}").into(),
            format!("\"{text}\\n\"").into(),
            format!("\u{201c}{text}\u{201d}").into(),
            marked.clone().into(),
            utf16_of(&marked, u16::to_le_bytes),
            utf16_of(&marked, u16::to_be_bytes),
            format!("{text}\0").into(),
        ]
    }

    #[test]
    fn a_token_is_read_however_it_was_saved() {
        for saved in saved(TOKEN) {
            assert_eq!(compact(&saved), TOKEN, "{}", saved.escape_ascii());
            assert_eq!(Contents::of(&saved), Some(Contents::License), "{}", saved.escape_ascii());
        }
    }

    #[test]
    fn no_encoding_is_guessed() {
        for text in [TOKEN, "-----BEGIN CERTIFICATE-----\nTUlJ\n-----END CERTIFICATE-----\n"] {
            for unmarked in [utf16_of(text, u16::to_le_bytes), utf16_of(text, u16::to_be_bytes)] {
                assert_ne!(compact(&unmarked), compact(text.as_bytes()));
                assert_eq!(repair_pem(&unmarked), "");
                assert_eq!(Contents::of(&unmarked), Some(Contents::OtherEncoding));
            }
        }
        let latin_1 = [TOKEN.as_bytes(), b"\xa0"].concat();
        assert_eq!(Contents::of(&latin_1), Some(Contents::OtherEncoding));
    }

    #[test]
    fn pem_is_repaired_however_it_was_saved() {
        let section =
            |label: &str| format!("-----BEGIN {label}-----\nTUlJ+/==\n-----END {label}-----\n");
        let text = format!("{}{}", section("CERTIFICATE"), section("RSA PRIVATE KEY"));
        for text in [
            text.clone(),
            format!("\u{feff}{text}"),
            text.replace('\n', "\r\n"),
            text.replace('\n', " "),
            text.replace('\n', "\\n"),
            text.replace(' ', "\u{a0}"),
            format!("    {}", text.replace('\n', "\n    ")),
            format!("> {}", text.replace('\n', "\n> ")),
            format!("Here it is, -----BEGIN\n\n{text}\nBest wishes"),
        ] {
            let repaired = repair_pem(text.as_bytes());
            assert!(repaired.ends_with(&section("RSA PRIVATE KEY")), "{text:?}: {repaired}");
            assert!(repaired.contains(&section("CERTIFICATE")), "{text:?}: {repaired}");
        }
        let cut = "-----BEGIN CERTIFICATE-----\nTUlJ";
        assert_eq!(repair_pem(cut.as_bytes()), "");
    }

    #[test]
    fn the_kind_of_a_file_with_unexpected_contents_is_recognized() {
        for (bytes, contents) in [
            (&b""[..], Contents::Empty),
            (b"\xef\xbb\xbf \r\n", Contents::Empty),
            (b"subject=x\n-----BEGIN CERTIFICATE-----\nTUlJ", Contents::Certificate),
            (b"-----BEGIN PRIVATE KEY-----\nTUlJ", Contents::PrivateKey),
            (b"-----BEGIN ENCRYPTED PRIVATE KEY-----\n", Contents::EncryptedKey),
            (b"-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\n", Contents::EncryptedKey),
            (b"LS0tLS1CRUdJTiBDRVJUSUZJQ0FURS0tLS0t\n", Contents::Twice),
            (b"\x30\x82\x01\x0a\x30\x82", Contents::Der),
            (b"\x30\x2e\x02\x01\x00\x30", Contents::Der),
            (b"\x30\x82\x0a\x00\x02\x01\x03\x30", Contents::Pkcs12),
            (b"PK\x03\x04word/document.xml", Contents::Document),
        ] {
            assert_eq!(Contents::of(bytes), Some(contents), "{}", bytes.escape_ascii());
        }
        assert_eq!(Contents::of(b"Dear customer,"), None);
        assert_eq!(Contents::of(b"0123456789abcdef"), None);
    }

    #[test]
    fn any_bytes_are_read_without_a_panic() {
        let mut bytes = Vec::new();
        for step in 0..20_000_usize {
            // Pieces of the expected texts, in any order and cut anywhere.
            let piece: &[u8] = match step % 7 {
                0 => b"-----BEGIN ",
                1 => b"-----END ",
                2 => b"-----",
                3 => &[0xff, 0xfe],
                4 => b"\\n",
                5 => TOKEN.as_bytes(),
                _ => &[0, 0x30],
            };
            let at = step * 7919 % (bytes.len() + 1);
            bytes.splice(at..at, piece[..step * 31 % (piece.len() + 1)].iter().copied());
            bytes.truncate(64);
            let (compact, _) = (compact(&bytes), Contents::of(&bytes));
            assert!(!compact.contains(|c| is_blank(c) && c != '\0'), "{}", bytes.escape_ascii());
            let repaired = repair_pem(&bytes);
            assert_eq!(repair_pem(repaired.as_bytes()), repaired, "{}", bytes.escape_ascii());
        }
    }
}
