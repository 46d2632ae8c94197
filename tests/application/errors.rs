//! Compares the error messages that users read with `errors.txt`, in which a person can review them.
//!
//! `UPDATE=1` rewrites the file. Review what has changed.

use std::{fmt::Write, io, path::Path, time::Duration};

use exosphere::{
    AnswerError, ClosureError, ControlError, JoinError, MessageId, PublishError, ResumeError,
    SessionId, TopicName, WithdrawError,
    id::{NodeId, Principal, PushKey},
    live::topic_map::MapError,
    tables::{RecoverError, TableError},
};

/// Appends the name of an error type, and below it one line for each message.
fn section<E: std::error::Error>(
    text: &mut String,
    name: &str,
    errors: impl IntoIterator<Item = E>,
) {
    writeln!(text, "{name}").unwrap();
    for error in errors {
        assert!(format!("{error:?}").starts_with(&error.to_string()), "`main` prints {error:?}");
        writeln!(text, "  {error}").unwrap();
    }
    text.push('\n');
}

fn name_errors(text: &mut String) {
    section(text, "SessionId::from_str", ["me".parse::<SessionId>().unwrap_err()]);
    section(text, "MessageId::from_str", ["17".parse::<MessageId>().unwrap_err()]);
    section(text, "NodeId::from_str", ["this one".parse::<NodeId>().unwrap_err()]);
    let names = ["", "~mine", "/chat//lobby", "/chat\n"];
    section(text, "TopicName::parse", names.map(|name| TopicName::parse(name).unwrap_err()));
    section(text, "Principal::new", [Principal::new("").unwrap_err()]);
    section(text, "PushKey::from_str", ["".parse::<PushKey>().unwrap_err()]);
}

fn topic_errors(text: &mut String) {
    let publish = [
        PublishError::InvalidKey("".parse::<PushKey>().unwrap_err()),
        PublishError::Filtered { filter: "polite".into(), reason: "mind your language".into() },
        PublishError::SessionOver,
        PublishError::ShuttingDown,
        PublishError::TooLarge { bytes: 2_000_000 },
        PublishError::TooManyRecipients { named: 1_001 },
        PublishError::TooManyTopics,
        PublishError::TopicClosed,
    ];
    section(text, "PublishError", publish);
    let answer = [
        AnswerError::Refused { reason: "mind your language".into() },
        AnswerError::SessionOver,
        AnswerError::NoNode,
        AnswerError::TimedOut { within: Duration::from_secs(30) },
        AnswerError::TooLarge { bytes: 2_000_000, limit: 1_048_576 },
    ];
    section(text, "AnswerError", answer);
    let join = [
        JoinError::NoRoom,
        JoinError::SessionOver,
        JoinError::ShuttingDown,
        JoinError::TooManyTopics,
        JoinError::TopicClosed,
    ];
    section(text, "JoinError", join);
    let withdraw = [
        WithdrawError::NotKept,
        WithdrawError::ShuttingDown,
        WithdrawError::TooManySessions { named: 1_001 },
    ];
    section(text, "WithdrawError", withdraw);
    section(text, "ResumeError", [ResumeError::SessionOver, ResumeError::ShuttingDown]);
    section(text, "ClosureError", [ClosureError::ShuttingDown, ClosureError::TooMany]);
    section(text, "MapError", [MapError::WriteAfterRead]);
}

fn table_errors(text: &mut String) {
    section(text, "TableError", [TableError::InvalidKey { bytes: 300 }, TableError::TooLarge]);
    section(text, "RecoverError", [RecoverError::NotNeeded]);
}

#[test]
fn error_messages_match_the_reviewed_file() {
    let mut text = String::new();
    name_errors(&mut text);
    topic_errors(&mut text);
    table_errors(&mut text);
    let control = [
        ControlError::Bind(io::ErrorKind::AddrInUse.into()),
        ControlError::Exposed { addr: "0.0.0.0:7080".parse().unwrap() },
        ControlError::InvalidHost { host: "https://ops.example".into() },
        ControlError::InvalidPath { path: "tower".into() },
        ControlError::NoToken,
        ControlError::NotItsOwnServer,
        ControlError::WeakToken,
    ];
    section(&mut text, "ControlError", control);
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/application/errors.txt");
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(&file, &text).unwrap();
    }
    let known = std::fs::read_to_string(&file).unwrap();
    assert_eq!(text, known, "if the new wording is right, run this with UPDATE=1");
}

#[test]
fn a_boxed_error_that_main_returns_prints_its_sentence_and_its_causes() {
    let printed = |error: Box<dyn std::error::Error>| format!("{error:?}");
    let full = || exosphere::StartError::MaxLicenses { max: 3, active: 3 };
    assert_eq!(printed(full().into()), full().to_string());
    let taken = exosphere::ServeError::Bind(io::Error::other("it is taken"));
    assert_eq!(printed(taken.into()), "cannot listen for clients: it is taken");
}
