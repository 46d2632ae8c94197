//! Patterns that select topics by their names.

use std::{fmt, str::FromStr};

use thiserror::Error;

use crate::id::TopicName;

/// A pattern for names of topics. `*` matches any text, including slashes. As in a route, `{name}` matches any one
/// segment, `{*name}` all further ones, and `{{` and `}}` a brace.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Pattern(Vec<Piece>);

#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Piece {
    Text(String),
    /// Any text.
    Any,
    /// Any text that is not empty and has no slash in it.
    Segment,
    /// Any one character. With `Any` behind it, it is `{*name}`.
    Character,
}

/// The error of an invalid pattern. No topic was touched.
#[derive(Clone, Eq, Error, PartialEq)]
#[error("the pattern {pattern:?} is invalid: {why}")]
#[non_exhaustive]
pub struct InvalidPattern {
    /// The pattern.
    pub pattern: String,
    /// The reason why it is invalid.
    pub why: &'static str,
}

debug_as_sentence!(InvalidPattern);

impl Pattern {
    /// How many pieces a pattern may have. The limit bounds the time that matching takes.
    const MAX_PIECES: usize = 32;

    /// Returns whether the pattern matches this topic.
    pub fn matches(&self, name: &TopicName) -> bool {
        matches(&self.0, name.as_str())
    }
}

impl FromStr for Pattern {
    type Err = InvalidPattern;

    /// Parses a topic pattern into pieces: literal text, `*` for any text, `{name}` for one path segment, and `{*name}`
    /// for any text of at least one character.
    fn from_str(pattern: &str) -> Result<Self, InvalidPattern> {
        let invalid = |why| InvalidPattern { pattern: pattern.to_owned(), why };
        let mut pieces = Vec::new();
        let mut rest = pattern;
        while !rest.is_empty() {
            let (text, special) = split_text(rest);
            if !text.is_empty() {
                pieces.push(Piece::Text(text));
            }
            rest = match special.strip_prefix('*') {
                Some(after) => {
                    pieces.push(Piece::Any);
                    after
                }
                None if special.is_empty() => special,
                None => {
                    let end = special.find('}').ok_or_else(|| invalid("`{` without `}`"))?;
                    if special.starts_with("{*") {
                        pieces.extend([Piece::Character, Piece::Any]);
                    } else {
                        pieces.push(Piece::Segment);
                    }
                    &special[end + 1..]
                }
            };
        }
        match pieces.len() {
            0 => Err(invalid("it is empty")),
            len if len > Self::MAX_PIECES => Err(invalid("it has more than 32 pieces")),
            _ => Ok(Self(pieces)),
        }
    }
}

impl fmt::Display for Pattern {
    /// Writes the pattern in the syntax that it is parsed from, without the names of its parameters. `{*}` is stored as
    /// two pieces, `Character` and then `Any`, so the second is skipped.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut pieces = self.0.iter();
        while let Some(piece) = pieces.next() {
            match piece {
                Piece::Text(text) => f.write_str(&text.replace('{', "{{").replace('}', "}}"))?,
                Piece::Any => f.write_str("*")?,
                Piece::Segment => f.write_str("{}")?,
                Piece::Character => {
                    pieces.next();
                    f.write_str("{*}")?;
                }
            }
        }
        Ok(())
    }
}

/// Splits a pattern before its first `*` or parameter. In the text, a doubled brace stands for one.
fn split_text(mut rest: &str) -> (String, &str) {
    let mut text = String::new();
    while let Some(next) = rest.chars().next() {
        let is_doubled = rest.starts_with("{{") || rest.starts_with("}}");
        if matches!(next, '*' | '{') && !is_doubled {
            break;
        }
        text.push(next);
        rest = &rest[if is_doubled { 2 } else { next.len_utf8() }..];
    }
    (text, rest)
}

/// Returns whether `pieces` match the whole of `text`. Only the latest `*` is backtracked, because
/// text that an earlier `*` has consumed need not be searched again.
fn matches(pieces: &[Piece], text: &str) -> bool {
    let mut at = pieces;
    let mut rest = text;
    let mut backtrack: Option<(&[Piece], &str)> = None;
    loop {
        match match_prefix(at, rest) {
            Some((after, left)) if after.is_empty() && left.is_empty() => return true,
            Some((after, left)) if let Some(Piece::Any) = after.first() => {
                (at, rest) = (&after[1..], left);
                if at.is_empty() {
                    return true;
                }
                backtrack = Some((at, rest));
            }
            _ => {
                let Some((pieces, from)) = backtrack else { return false };
                let Some(first) = from.chars().next() else { return false };
                (at, rest) = (pieces, &from[first.len_utf8()..]);
                backtrack = Some((at, rest));
            }
        }
    }
}

/// Matches the pieces before the next `*` at the start of `text`. Returns the pieces and the text
/// that are left.
///
/// Returns `None` if the text does not match.
fn match_prefix<'a, 'b>(
    mut pieces: &'a [Piece],
    mut text: &'b str,
) -> Option<(&'a [Piece], &'b str)> {
    while let Some((piece, after)) = pieces.split_first() {
        text = match piece {
            Piece::Text(expected) => text.strip_prefix(expected.as_str())?,
            Piece::Segment => {
                let end = text.find('/').unwrap_or(text.len());
                // Text that follows `{name}` within the same segment is searched for from the segment's end.
                let end = match after.first() {
                    Some(Piece::Text(next)) if !next.starts_with('/') => {
                        text[..end].rfind(next.split('/').next()?)?
                    }
                    _ => end,
                };
                (end > 0).then(|| &text[end..])?
            }
            Piece::Character => text.strip_prefix(|_| true)?,
            Piece::Any => return Some((pieces, text)),
        };
        pieces = after;
    }
    Some((pieces, text))
}

/// The topics that a subscription reads.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum Selection {
    /// All topics that match, now or later, except for the private topics of sessions.
    Pattern(Pattern),
    /// One topic.
    Topic(TopicName),
}

impl Selection {
    /// Returns whether a topic is selected.
    pub fn includes(&self, topic: &TopicName) -> bool {
        match self {
            Self::Topic(name) => name == topic,
            Self::Pattern(pattern) => !topic.is_private() && pattern.matches(topic),
        }
    }
}

impl fmt::Display for Selection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Topic(topic) => write!(f, "{topic}"),
            Self::Pattern(pattern) => write!(f, "{pattern}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_matches_the_expected_topics() {
        let table = [
            ("/chat/lobby", "/chat/lobby", true),
            ("/chat/lobby", "/chat/lobby2", false),
            ("/chat/*", "/chat/a/b", true),
            ("/chat*", "/chat", true),
            ("/chat/*", "/chat", false),
            ("*", "/anything/at all", true),
            ("*/b", "/a/b/c/b", true),
            ("*/b", "/a/b/c", false),
            ("/a*b*c", "/a-b-b-c", true),
            ("/a*b*c", "/a-c-b", false),
            ("/chat/{room}", "/chat/a", true),
            ("/chat/{room}", "/chat/a/b", false),
            ("/chat/{room}/x", "/chat/a/x", true),
            ("/chat{room}", "/chat", false),
            ("/{a}/{b}", "/x/y", true),
            ("/{a}-{b}", "/x-y-z", true),
            ("/{a}.json", "/x.json", true),
            ("*{last}", "/a/b", true),
        ];
        for (pattern, topic, expected) in table {
            let name = TopicName::parse(topic).unwrap();
            let found = pattern.parse::<Pattern>().unwrap().matches(&name);
            assert_eq!(found, expected, "{pattern} {topic}");
        }
        for wrong in ["", "/a/{b", &"*".repeat(33)] {
            assert!(wrong.parse::<Pattern>().is_err(), "{wrong}");
        }
    }

    /// Goal: no pattern takes longer than its pieces times the name's length.
    #[test]
    fn a_hostile_pattern_is_matched_quickly() {
        let pattern: Pattern = "*a".repeat(16).parse().unwrap();
        let name = TopicName::parse(&format!("/{}b", "a".repeat(200))).unwrap();
        assert!(!pattern.matches(&name));
    }
}
