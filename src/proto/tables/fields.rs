//! Keeps the fields of a stored value that an older release of the application does not know.

use std::collections::BTreeMap;

use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

/// Returns `new` with those fields of `stored` that a `T` cannot read. Returns `None` if there are none, or if a `T` would
/// then read something other than `new`. Both are JSON.
pub(crate) fn with_unknown_fields<T: DeserializeOwned + Serialize>(
    stored: &[u8],
    new: &[u8],
) -> Option<Vec<u8>> {
    let as_known = |json: &[u8]| serde_json::to_vec(&serde_json::from_slice::<T>(json).ok()?).ok();
    let parse = |json: &[u8]| serde_json::from_slice::<Value>(json).ok();
    if !stored.contains(&b'{') {
        return None;
    }
    let known = as_known(stored).filter(|known| known != stored)?;
    let new = parse(new)?;
    let mut merged = new.clone();
    merge(&parse(stored)?, &parse(&known)?, &mut merged);
    if merged == new {
        return None;
    }
    let merged = serde_json::to_vec(&merged).ok()?;
    (parse(&as_known(&merged)?)? == new).then_some(merged)
}

/// Adds to `new` what `stored` has beyond `known`, which is the part of it that the application has read.
fn merge(stored: &Value, known: &Value, new: &mut Value) {
    match (stored, known, new) {
        (Value::Object(stored), Value::Object(known), Value::Object(new)) => {
            for (name, field) in stored {
                match (known.get(name), new.get_mut(name)) {
                    (Some(known), Some(new)) => merge(field, known, new),
                    (None, None) => _ = new.insert(name.clone(), field.clone()),
                    _ => {}
                }
            }
        }
        (Value::Array(stored), Value::Array(known), Value::Array(new))
            if stored.len() == known.len() =>
        {
            for (origin, item) in origins(known, new).into_iter().zip(new) {
                if let Some(at) = origin {
                    merge(&stored[at], &known[at], item);
                }
            }
        }
        _ => {}
    }
}

/// Returns for each item of `new` its place in `known`: that of an equal item, or else its own if no item has taken that.
fn origins(known: &[Value], new: &[Value]) -> Vec<Option<usize>> {
    let mut places = BTreeMap::<_, Vec<_>>::new();
    for (at, item) in known.iter().enumerate().rev() {
        places.entry(item.to_string()).or_default().push(at);
    }
    let mut is_taken = vec![false; known.len()];
    let mut origins = vec![None; new.len()];
    for at in (0..new.len()).filter(|&at| known.get(at) == Some(&new[at])) {
        is_taken[at] = true;
        origins[at] = Some(at);
    }
    for (origin, item) in origins.iter_mut().zip(new).filter(|(origin, _)| origin.is_none()) {
        let equal = places.get_mut(&item.to_string());
        *origin =
            equal.and_then(|equal| std::iter::from_fn(|| equal.pop()).find(|&at| !is_taken[at]));
        if let Some(at) = *origin {
            is_taken[at] = true;
        }
    }
    for (at, origin) in origins.iter_mut().enumerate() {
        if origin.is_none() && is_taken.get(at) == Some(&false) {
            *origin = Some(at);
        }
    }
    origins
}

#[cfg(test)]
mod tests {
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
        dish: String,
    }

    fn set(stored: &Value, dishes: &[&str]) -> Value {
        let lines = dishes.iter().map(|&dish| Line { dish: dish.to_owned() }).collect();
        let new = serde_json::to_vec(&Tab { lines }).unwrap();
        let merged = with_unknown_fields::<Tab>(stored.to_string().as_bytes(), &new);
        serde_json::from_slice(&merged.unwrap_or(new)).unwrap()
    }

    #[test]
    fn unknown_fields_stay_with_their_items() {
        let (soup, tea) = (json!({"dish": "soup", "hot": 1}), json!({"dish": "tea", "hot": 2}));
        let stored = json!({"guest": "ana", "lines": [soup, tea]});
        let tab = |lines: Value| json!({"guest": "ana", "lines": lines});

        assert_eq!(set(&stored, &["soup", "tea", "pie"]), tab(json!([soup, tea, {"dish": "pie"}])));
        assert_eq!(set(&stored, &["tea"]), tab(json!([tea])));
        assert_eq!(set(&stored, &["stew", "tea"]), tab(json!([{"dish": "stew", "hot": 1}, tea])));
        assert_eq!(set(&stored, &[]), json!({"guest": "ana"}));
    }

    #[test]
    fn a_field_that_was_read_under_another_name_is_not_kept() {
        let stored = json!({"old_lines": [{"dish": "soup"}]});
        assert_eq!(set(&stored, &["tea"]), json!({"lines": [{"dish": "tea"}]}));
        assert_eq!(set(&stored, &[]), json!({}));
    }
}
