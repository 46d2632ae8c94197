//! What an old release does to the values of a new one.

use std::sync::atomic::{AtomicU32, Ordering};

use serde::Deserialize;
use serde_json::json;

use super::*;

#[derive(Deserialize, Serialize)]
struct Tab {
    #[serde(alias = "old_lines", default, skip_serializing_if = "Vec::is_empty")]
    lines: Vec<Line>,
}

#[derive(Deserialize, Serialize)]
struct Line {
    #[serde(alias = "old_dish")]
    dish: String,
}

fn set_in(
    fields: &mut UnknownFields,
    stored: Option<&Value>,
    dishes: &[&str],
) -> Result<Value, AtRisk> {
    let lines = dishes.iter().map(|&dish| Line { dish: dish.to_owned() }).collect();
    let new = serde_json::to_vec(&Tab { lines }).unwrap();
    let value = fields.handle_set::<Tab>(stored.map(|it| it.to_string().into()), &new)?;
    Ok(parse(&value).unwrap())
}

fn set(stored: &Value, dishes: &[&str]) -> Result<Value, AtRisk> {
    set_in(&mut UnknownFields::default(), Some(stored), dishes)
}

fn at_risk<T>(field: &str) -> Result<T, AtRisk> {
    Err(AtRisk(field.to_owned()))
}

#[test]
fn unknown_fields_stay_with_their_items() {
    let (soup, tea) = (json!({"dish": "soup", "hot": 1}), json!({"dish": "tea", "hot": 2}));
    let stored = json!({"guest": "ana", "lines": [soup, tea]});
    let tab = |lines: Value| Ok(json!({"guest": "ana", "lines": lines}));

    assert_eq!(set(&stored, &["soup", "tea", "soup"]), tab(json!([soup, tea, {"dish": "soup"}])));
    assert_eq!(set(&stored, &["tea", "soup"]), tab(json!([tea, soup])));
    assert_eq!(set(&stored, &["tea"]), tab(json!([tea])));
    assert_eq!(set(&stored, &[]), Ok(json!({"guest": "ana"})));
}

#[test]
fn no_item_gets_a_field_by_a_guess() {
    let stored = json!({"lines": [{"dish": "tea", "hot": 0}, {"dish": "soup", "hot": 1}]});
    assert_eq!(set(&stored, &["tea", "stew"]), at_risk("hot"));
    let without_tea = json!({"lines": [{"dish": "pie"}, {"dish": "soup", "hot": 1}]});
    assert_eq!(set(&stored, &["pie", "soup"]), Ok(without_tea));

    let twins = json!({"lines": [{"dish": "tea"}, {"dish": "tea", "hot": 1}]});
    assert_eq!(set(&twins, &["tea"]), at_risk("hot"));
    assert_eq!(set(&twins, &["tea", "tea"]), Ok(twins.clone()));
}

#[test]
fn what_has_unknown_fields_may_be_removed_but_not_moved() {
    let stored = json!({"guest": "ana", "lines": [{"dish": "soup"}]}).to_string();
    let mut fields = UnknownFields::default();
    fields.handle_removal::<Tab>(stored.as_bytes()).unwrap();
    assert!(fields.handle_set::<Value>(None, br#"{"total":12}"#).is_ok());
    assert_eq!(set_in(&mut fields, None, &["soup"]), at_risk("guest"));

    let mut fields = UnknownFields::default();
    set_in(&mut fields, None, &["soup"]).unwrap();
    assert_eq!(fields.handle_removal::<Tab>(stored.as_bytes()), at_risk("guest"));

    let mut fields = UnknownFields::default();
    set_in(&mut fields, Some(&json!({"lines": [{"dish": "soup", "hot": 1}]})), &[]).unwrap();
    assert_eq!(set_in(&mut fields, Some(&json!({})), &["soup"]), at_risk("hot"));
}

#[test]
fn a_field_that_was_read_under_another_name_is_not_kept() {
    let stored = json!({"guest": "ana", "old_lines": [{"dish": "soup"}]});
    assert_eq!(set(&stored, &["tea"]), Ok(json!({"guest": "ana", "lines": [{"dish": "tea"}]})));
    assert_eq!(set(&stored, &[]), Ok(json!({"guest": "ana"})));

    let stored = json!({"lines": [{"old_dish": "soup"}]});
    assert_eq!(set(&stored, &["tea"]), Ok(json!({"lines": [{"dish": "tea"}]})));
}

/// Reads a value as a `T`, changes it, and returns what is stored then.
fn edit<T: DeserializeOwned + Serialize>(
    stored: &Value,
    change: impl Fn(&mut T),
) -> Result<Value, AtRisk> {
    let mut value = T::deserialize(stored).unwrap();
    change(&mut value);
    let new = serde_json::to_vec(&value).unwrap();
    let value = UnknownFields::default().handle_set::<T>(Some(stored.to_string().into()), &new)?;
    Ok(parse(&value).unwrap())
}

#[test]
fn a_type_keeps_unknown_fields_although_it_never_writes_the_same_twice() {
    static CLOCK: AtomicU32 = AtomicU32::new(0);
    fn tick() -> u32 {
        CLOCK.fetch_add(1, Ordering::Relaxed)
    }
    fn rotate<S: serde::Serializer>(tags: &[u32], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(tags.iter().cycle().skip(tick() as usize).take(tags.len()))
    }
    #[derive(Deserialize, Serialize)]
    struct Tagged {
        #[serde(serialize_with = "rotate")]
        tags: Vec<u32>,
        #[serde(default = "tick")]
        since: u32,
    }
    let stored = json!({"tags": [1, 2, 3, 4, 5, 6, 7], "tip": 5});
    assert_eq!(edit(&stored, |it: &mut Tagged| it.tags.push(8)).unwrap()["tip"], 5);
}

#[test]
fn a_field_that_is_read_and_not_written_is_not_kept() {
    #[derive(Deserialize, Serialize)]
    struct Card {
        #[serde(default, skip_serializing)]
        euros: u32,
        cents: u32,
    }
    let stored = json!({"euros": 10, "cents": 0, "tip": 5});
    let migrated = edit(&stored, |card: &mut Card| card.cents += 100 * card.euros);
    assert_eq!(migrated, Ok(json!({"cents": 1_000, "tip": 5})));
}

#[test]
fn the_items_of_a_set_do_not_swap_their_fields() {
    #[derive(Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
    struct Dish {
        name: String,
    }
    let stored = json!([{"name": "tea", "hot": 1}, {"name": "soup", "hot": 2}]);
    assert_eq!(edit(&stored, |_: &mut BTreeSet<Dish>| {}), at_risk("hot"));
}
