//! The table of what each kind of client gets, in `docs/guarantees.md`: each "yes" has a test.

use std::{fs, path::Path};

const DOORS: &str = "every_transport_keeps_the_guarantees";
const CHANNELS: &str = "rights_once_outcome_and_share_hold_whatever_users_and_nodes_do";
const GRPC_KEYS: &str =
    "a_keyed_message_is_handled_once_and_each_retry_gets_its_outcome_on_any_node";
const GRPC_HISTORY: &str = "a_client_reads_older_messages_and_sees_who_is_present";
const PLAIN_SIGN_OUT: &str = "a_sign_out_ends_event_streams_polls_and_stock_clients";

/// The start of each row, and the test of each of its "yes" cells, from left to right.
const ROWS: &[(&str, &[&str])] = &[
    (
        "a session resumes",
        &["ready_age_and_gap_hold_through_any_deploys", DOORS, DOORS, DOORS, DOORS, DOORS],
    ),
    ("each message comes once", &[CHANNELS, DOORS, DOORS, DOORS, DOORS]),
    (
        "a topic's history",
        &[
            "after_an_expired_session_a_channel_has_what_it_missed_or_a_gap",
            "an_inbox_has_what_came_while_its_client_was_away_also_in_a_later_session",
            "an_event_source_resumes_after_its_last_event_on_any_node",
            "a_poll_waits_for_messages_and_gets_all_that_follow_its_etag",
        ],
    ),
    (
        "the client learns",
        &[
            "a_client_gets_a_gap_for_lost_messages",
            "the_position_of_the_ack_shows_a_later_session_its_gap",
            "a_socket_io_client_is_reported_as_recovered_only_if_it_missed_nothing",
            "an_event_source_that_has_missed_too_much_gets_a_gap",
        ],
    ),
    (
        "what it sends again",
        &[
            "each_push_runs_once_and_in_order_wherever_its_client_goes",
            GRPC_KEYS,
            "an_event_with_a_key_is_handled_once_however_often_it_is_sent",
        ],
    ),
    (
        "a retry gets",
        &[
            CHANNELS,
            GRPC_KEYS,
            "a_retry_gets_the_original_answer_on_every_node_whatever_its_offset",
        ],
    ),
    (
        "the [inbox]",
        &[
            "the_page_of_notifications_signs_in_and_shows_what_its_user_has_missed",
            "an_inbox_has_what_came_while_its_client_was_away_also_in_a_later_session",
        ],
    ),
    (
        "a [sign-out]",
        &[
            "all_sessions_and_sockets_of_a_person_end_on_all_nodes",
            "signing_out_and_an_expired_credential_end_the_topics_of_a_stream",
            "a_sign_out_or_a_removal_disconnects_the_user_of_a_token",
            PLAIN_SIGN_OUT,
            PLAIN_SIGN_OUT,
            PLAIN_SIGN_OUT,
        ],
    ),
    (
        "messages have their sort key",
        &["events_that_are_sorted_by_their_keys_are_in_the_order_of_the_history", GRPC_HISTORY],
    ),
    ("a [last value]", &["all_clients_end_up_with_the_last_value_that_a_new_one_gets"]),
    (
        "[older messages]",
        &["a_client_gets_history_and_live_messages_without_a_gap_or_a_duplicate", GRPC_HISTORY],
    ),
    (
        "[presence]",
        &[
            "exosphere_js_sees_who_is_present_over_each_transport",
            GRPC_HISTORY,
            "an_event_stream_has_events_about_presence",
        ],
    ),
    ("[shared state]", &["two_pages_equal_the_database_after_kills_and_a_freeze"]),
];

/// Returns the text of all Rust files in a folder of tests, and in its folders.
fn sources(folder: &Path) -> String {
    let mut text = String::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            text += &sources(&path);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            text += &fs::read_to_string(path).unwrap();
        }
    }
    text
}

#[test]
fn each_yes_in_the_table_of_clients_names_a_test_that_exists() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let folders = ["application", "external", "transports", "whole"];
    let tests = folders.map(|folder| sources(&root.join("tests").join(folder))).concat();
    let page = fs::read_to_string(root.join("docs/guarantees.md")).unwrap();
    let table = page.lines().skip_while(|line| !line.starts_with("| | ours")).skip(2);
    let rows: Vec<_> = table.take_while(|line| line.starts_with('|')).collect();
    assert_eq!(rows.len(), ROWS.len());
    for (row, (start, names)) in rows.into_iter().zip(ROWS) {
        assert!(row.starts_with(&format!("| {start}")), "{row}");
        assert_eq!(row.matches("| yes").count(), names.len(), "{row}");
        for name in *names {
            assert!(tests.contains(&format!("fn {name}(")), "there is no test {name}");
        }
    }
}
