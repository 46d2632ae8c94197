//! Tests of which licence applies.

use super::*;
use crate::license::{Grant, SavedLicenses, SigningKey};

fn day(day: u32) -> SystemTime {
    SystemTime::UNIX_EPOCH + DAY * day
}

fn vendor() -> SigningKey {
    SigningKey::from_bytes([7; 32])
}

/// Returns a grant for this many nodes, from day `start` on for 100 days, with 14 days of grace.
fn grant(nodes: u32, start: u32, issued_ms: Option<u64>) -> Grant {
    Grant { issued_ms, ..Grant::new("Example Ltd", nodes).unwrap().for_days(day(start), 100) }
}

fn undated(nodes: u32) -> License {
    vendor().issue(&grant(nodes, 100, None)).unwrap()
}

fn dated(nodes: u32, start: u32, issued_ms: u64) -> License {
    vendor().issue(&grant(nodes, start, Some(issued_ms))).unwrap()
}

fn terms(license: Option<&License>) -> LicenseSettings {
    LicenseSettings {
        licenses: Vec::from_iter(license.cloned()),
        vendors: vec![vendor().public_key()],
        ..LicenseSettings::default()
    }
}

fn licenses(license: &License) -> Licenses {
    let mut licenses = Licenses::new(terms(Some(license)), "chat".to_owned(), day(100));
    licenses.handle_seat();
    licenses
}

fn passed_on(tokens: impl IntoIterator<Item = Arc<str>>) -> AnnouncedLicenses<'static> {
    AnnouncedLicenses { kept: tokens.into_iter().collect(), ..AnnouncedLicenses::default() }
}

/// Returns a node that starts without a licence of its own, from the store of another one.
fn restarted(before: &Licenses, at: u32) -> Licenses {
    let decisions = before.decisions().to_string();
    let stored = SavedLicenses { tokens: before.tokens_to_save(), decisions, ..Default::default() };
    Licenses::new(LicenseSettings { stored, ..terms(None) }, "chat".to_owned(), day(at))
}

/// Shows these licences on a day, and returns how many nodes may be active then.
fn seats(licenses: &mut Licenses, announced: &[&License], at: u32) -> u32 {
    let tokens = announced.iter().map(|license| Arc::clone(&license.token));
    licenses.handle_announced(&passed_on(tokens), day(at));
    licenses.seats(day(at)).regular.get()
}

#[test]
fn an_expired_licence_lets_only_one_node_start() {
    let mut licenses = licenses(&undated(4));
    assert_eq!(seats(&mut licenses, &[], 215), 4, "half a day of grace is left");
    assert_eq!(seats(&mut licenses, &[], 216), 1);
    assert_eq!(seats(&mut licenses, &[], 100), 4, "a clock may be set back");
}

#[test]
fn the_largest_of_undated_licences_applies_and_is_passed_on() {
    let mut ours = licenses(&undated(4));
    assert_eq!(seats(&mut ours, &[&undated(9), &undated(7)], 100), 9);
    assert_eq!(seats(&mut ours, &[], 100), 9);
    let unlicensed = LicenseSettings { unlicensed: NonZeroU32::new(2), ..terms(None) };
    let mut others = Licenses::new(unlicensed, "chat".to_owned(), day(100));
    assert_eq!((seats(&mut others, &[], 100), others.tokens(day(100))), (2, (None, vec![])));
    others.handle_announced(&passed_on(ours.tokens(day(100)).0), day(100));
    assert_eq!(seats(&mut others, &[], 100), 9);
    assert_eq!(seats(&mut others, &[], 216), 2);
}

#[test]
fn an_undated_renewal_for_fewer_nodes_applies_once_the_larger_licence_is_over() {
    let renewal = vendor().issue(&grant(3, 190, None)).unwrap();
    let mut licenses = licenses(&renewal);
    assert_eq!(seats(&mut licenses, &[&undated(9)], 195), 9);
    assert_eq!(licenses.date_warning(day(195)), None);
    assert_eq!(seats(&mut licenses, &[], 216), 3);
}

#[test]
fn the_licence_that_was_issued_last_applies_from_its_first_day() {
    for trial in [undated(10), dated(10, 100, 1)] {
        let mut licenses = licenses(&trial);
        let (paid, renewal) = (dated(3, 100, 2), dated(2, 200, 3));
        assert_eq!(seats(&mut licenses, &[&paid, &renewal], 100), 3);
        assert_eq!(licenses.passed_over(), Some(&trial));
        let tokens = (Some(paid.token), vec![Arc::clone(&renewal.token)]);
        assert_eq!(licenses.tokens(day(100)), tokens);
        assert_eq!(licenses.last_gapless_license(), Some(&renewal));
        assert_eq!(seats(&mut licenses, &[], 199), 3);
        assert_eq!(licenses.date_warning(day(199)), None);
        assert_eq!(seats(&mut licenses, &[], 201), 3, "its last day lasts in some time zones");
        assert_eq!(seats(&mut licenses, &[], 202), 2);
    }
}

#[test]
fn an_older_licence_applies_again_after_a_short_newer_one() {
    let for_ever = Grant { issued_ms: Some(1), ..Grant::new("Example Ltd", 3).unwrap() };
    let mut licenses = licenses(&dated(10, 100, 2));
    assert_eq!(seats(&mut licenses, &[&vendor().issue(&for_ever).unwrap()], 100), 10);
    assert_eq!(licenses.date_warning(day(190)), None);
    assert_eq!(seats(&mut licenses, &[], 216), 3);
}

#[test]
fn a_renewal_that_has_begun_comes_before_a_newer_licence_in_its_days_of_grace() {
    let mut licenses = licenses(&dated(1, 100, 2));
    assert_eq!(seats(&mut licenses, &[&dated(5, 204, 1)], 203), 1);
    assert_eq!(seats(&mut licenses, &[], 204), 5);
    assert_eq!(licenses.date_warning(day(204)), None);
}

#[test]
fn a_licence_that_would_never_apply_is_not_installed() {
    let paid = dated(3, 100, 2);
    let mut licenses = licenses(&paid);
    let mut install = |license: &License| licenses.install(license.token.as_bytes(), day(150));
    assert_eq!(install(&paid), Ok(paid.clone()));
    let id = paid.id().to_owned();
    let superseded = InstallError::Superseded { id, issued_ms: Some(2), own_issued_ms: Some(1) };
    assert_eq!(install(&dated(9, 100, 1)), Err(superseded));
    assert!(matches!(install(&dated(9, 1, 3)), Err(InstallError::NotInForce(_))));
    let forged = SigningKey::from_bytes([8; 32]).issue(&grant(9, 100, Some(3))).unwrap();
    assert!(matches!(install(&forged), Err(InstallError::Invalid(_))));
    assert!(install(&dated(9, 300, 3)).is_ok());
    assert_eq!(licenses.in_force(day(150)), Some(&paid));
    assert!(licenses.date_warning(day(190)).unwrap().1.ends_with("begins only on 1970-10-28"));
}

#[test]
fn a_stored_licence_applies_unless_it_is_undated_and_the_node_has_its_own() {
    let own = undated(3);
    for (own, stored, seats) in
        [(None, undated(9), 9), (Some(&own), undated(9), 3), (Some(&own), dated(2, 100, 1), 2)]
    {
        let tokens = vec!["damaged".to_owned(), stored.to_string()];
        let terms = LicenseSettings {
            stored: SavedLicenses { tokens, ..Default::default() },
            ..terms(own)
        };
        let licenses = Licenses::new(terms, "chat".to_owned(), day(100));
        assert_eq!(licenses.seats(day(100)).regular.get(), seats);
    }
}

#[test]
fn licences_of_other_vendors_and_clusters_are_ignored() {
    let ours = undated(4);
    let mut licenses = licenses(&ours);
    let grant = Grant::new("Example Ltd", 99).unwrap();
    let forged = SigningKey::from_bytes([8; 32]).issue(&grant).unwrap();
    let elsewhere = Grant { cluster: Some("other".to_owned()), ..grant };
    let elsewhere = vendor().issue(&elsewhere).unwrap();
    assert_eq!(seats(&mut licenses, &[&forged, &elsewhere], 100), 4);
    assert!(licenses.is_unverified(&forged.token) && !licenses.is_unverified(&elsewhere.token));
    let more = passed_on(["EXO1.x.y".into(), "".into(), "x".repeat(9_999).into()]);
    licenses.handle_announced(&more, day(100));
    assert_eq!(licenses.tokens(day(100)), (Some(ours.token), vec![]));
}

#[test]
fn a_licence_that_does_not_apply_lets_the_first_node_start_and_says_why() {
    let reason = licenses(&undated(4)).not_in_force(day(99)).unwrap();
    assert_eq!(reason.to_string(), "the licence of Example Ltd begins on 1970-04-11");
    let grant = Grant { cluster: Some("other".to_owned()), ..Grant::new("a", 4).unwrap() };
    let mut other = licenses(&vendor().issue(&grant).unwrap());
    assert_eq!(seats(&mut other, &[], 100), 1);
    assert!(matches!(other.not_in_force(day(100)), Some(NotInForce::OtherCluster { .. })));
    assert_eq!(other.tokens(day(100)), (None, vec![]));
}

#[test]
fn an_operator_is_warned_from_a_month_before_the_end_on() {
    let licenses = licenses(&undated(4));
    let kind = |at| licenses.date_warning(day(at)).map(|(kind, _)| kind);
    assert_eq!(kind(171), None);
    let (_, text) = licenses.date_warning(day(172)).unwrap();
    assert!(text.starts_with("the licence of Example Ltd ends on 1970-07-20: ask "), "{text}");
    assert_eq!(kind(201), Some(Licenses::ENDS), "its last day has not ended everywhere");
    assert_eq!([kind(202), kind(215)], [Some(Licenses::GRACE); 2]);
    assert_eq!(kind(216), Some(Licenses::NOT_IN_FORCE));
}

#[test]
fn a_renewal_that_no_peer_would_learn_is_refused_until_there_is_room() {
    let mut licenses = licenses(&dated(2, 100, 1));
    let mut install = |turn: u32, today| {
        let renewal = dated(2, 100 + 100 * turn, 1 + u64::from(turn));
        licenses.install(renewal.token.as_bytes(), day(today)).map(drop)
    };
    assert_eq!([1, 2, 3].map(|turn| install(turn, 100)), [const { Ok(()) }; 3]);
    assert_eq!(install(4, 100), Err(InstallError::TooManyLater));
    assert_eq!(install(4, 220), Ok(()));
}

#[test]
fn a_renewal_cuts_neither_the_last_day_before_it_nor_its_own_first_day_short() {
    // The licence ends on day 200. Day 201 begins on day 200 at 10:00, and day 200 ends on day 201 at 12:00.
    for (renewed, seats_meanwhile) in [(2, 3), (5, 5)] {
        let mut licenses = licenses(&dated(3, 100, 1));
        let renewal = dated(renewed, 201, 2);
        assert_eq!(seats(&mut licenses, &[&renewal], 200), 3);
        assert_eq!(seats(&mut licenses, &[], 201), seats_meanwhile);
        assert_eq!(seats(&mut licenses, &[], 202), renewed);
    }
}

#[test]
fn a_node_passes_on_and_saves_its_own_licence_only_once_it_has_a_seat() {
    let own = dated(1, 100, 9);
    let mut licenses = Licenses::new(terms(Some(&own)), "chat".to_owned(), day(100));
    let clusters = dated(3, 100, 1);
    assert_eq!(seats(&mut licenses, &[&clusters], 100), 1);
    assert_eq!(licenses.tokens(day(100)).0.as_ref(), Some(&clusters.token));
    assert_eq!(restarted(&licenses, 100).in_force(day(100)), Some(&clusters));
    licenses.handle_seat();
    assert_eq!(licenses.tokens(day(100)).0, Some(own.token));
}

#[test]
fn the_licence_of_a_node_that_starts_counts_only_for_more_seats_and_while_it_is_offered() {
    let mut licenses = Licenses::new(terms(Some(&dated(3, 100, 1))), "chat".to_owned(), day(100));
    for (offer, seats) in [(Some(1), 3), (Some(5), 5), (None, 3)] {
        let offered = offer.map(|nodes| dated(nodes, 100, 2).token).into_iter().collect();
        licenses.handle_announced(
            &AnnouncedLicenses { offered, ..AnnouncedLicenses::default() },
            day(100),
        );
        assert_eq!(licenses.seats(day(100)).regular.get(), seats);
    }
}

#[test]
fn a_removed_licence_stays_away_until_it_is_installed_again() {
    let (right, wrong) = (dated(3, 100, 1), dated(1, 100, 2));
    let mut licenses = licenses(&right);
    assert_eq!(seats(&mut licenses, &[&wrong], 100), 1);
    let mut licenses = restarted(&licenses, 100);
    assert_eq!(licenses.remove(wrong.id(), day(100)), Ok(wrong.clone()));
    assert_eq!(seats(&mut licenses, &[&wrong], 100), 3);
    assert_eq!(seats(&mut restarted(&licenses, 100), &[&wrong], 100), 3);
    assert!(matches!(licenses.remove(wrong.id(), day(100)), Err(RemoveError::Unknown { .. })));
    licenses.install(wrong.token.as_bytes(), day(100)).unwrap();
    assert_eq!(seats(&mut licenses, &[], 100), 1);
}

#[test]
fn a_clock_that_is_ahead_for_a_moment_costs_no_licence() {
    let mut licenses = licenses(&undated(1));
    assert_eq!(seats(&mut licenses, &[&dated(3, 100, 1), &dated(5, 201, 2)], 150), 3);
    assert_eq!(seats(&mut licenses, &[], 260), 5);
    assert_eq!(restarted(&licenses, 150).seats(day(150)).regular.get(), 3);
    assert_eq!(seats(&mut licenses, &[], 150), 3);
}

#[test]
fn what_a_licence_takes_away_is_known_before_it_is_installed() {
    let paid = Grant { features: vec!["sso".to_owned()], ..grant(4, 100, Some(1)) };
    let licenses = licenses(&vendor().issue(&paid).unwrap());
    let losses = |grant: Grant| {
        licenses.losses(vendor().issue(&grant).unwrap().token.as_bytes(), 4, day(150)).unwrap()
    };
    assert_eq!(losses(Grant { issued_ms: Some(2), ..paid.clone() }), [""; 0]);
    let other = Grant { customer: "Other Ltd".to_owned(), ..grant(4, 100, Some(2)) };
    let expected =
        ["the feature sso is dropped", "the customer changes from Example Ltd to Other Ltd"];
    assert_eq!(losses(other), expected);
    let renewal = Grant { features: paid.features, ..grant(3, 201, Some(2)) };
    let expected =
        ["the seats fall from 4 to 3", "from 1970-07-21, only 3 of the 4 nodes have a seat"];
    assert_eq!(losses(renewal), expected);
}

#[test]
fn the_loss_of_all_spare_seats_is_announced() {
    let spare = vendor().issue(&Grant { spare_nodes: 1, ..grant(3, 100, Some(1)) }).unwrap();
    let losses = licenses(&spare).losses(dated(3, 100, 2).token.as_bytes(), 3, day(100));
    assert_eq!(losses.unwrap(), ["no spare seat is left for deploys"]);
}

#[test]
fn a_node_that_joins_after_a_wrong_licence_can_go_back_to_the_one_before() {
    let (paid, wrong) = (dated(3, 100, 1), dated(1, 100, 2));
    let mut first = licenses(&paid);
    first.install(wrong.token.as_bytes(), day(100)).unwrap();
    let mut later = Licenses::new(terms(None), "chat".to_owned(), day(100));
    assert_eq!(seats(&mut later, &[&wrong, &first.replaced(day(100)).unwrap()], 100), 1);
    later.remove(wrong.id(), day(100)).unwrap();
    assert_eq!(later.in_force(day(100)), Some(&paid));
}
