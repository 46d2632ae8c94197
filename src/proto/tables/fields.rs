//! Keeps the fields of a stored value that an older release of the application does not know.
//!
//! Such a field stays with its object, if that keeps its path, or is an unchanged item of the same list. Otherwise the
//! object has left. It may have been removed, moved or changed, and JSON does not tell which. So a transaction in which
//! it leaves may write nothing that resembles it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Map, Value};

/// The names of an object's fields.
type Shape = BTreeSet<String>;

/// A stored field that a type does not write: what that type writes of its object, and its name.
type Extra = (Shape, String);

/// The name of a field that a change might erase.
#[derive(Debug, Eq, PartialEq)]
pub(crate) struct AtRisk(pub(crate) String);

/// Watches the changes of one transaction.
#[derive(Debug, Default)]
pub(crate) struct UnknownFields {
    may_drop: bool,
    /// The objects that have left, each with one of its unknown fields.
    left: BTreeMap<Shape, String>,
    /// The objects that were added or changed.
    written: BTreeSet<Shape>,
    /// The old and new values of the writes that `written` lacks. They are only parsed once an object has left.
    writes: Vec<(Option<Bytes>, Bytes)>,
}

impl UnknownFields {
    /// From now on, values are written as they are.
    pub(crate) fn allow_dropping(&mut self) {
        self.may_drop = true;
    }

    /// Returns what to store for `new`. `seen` is the value that it replaces, if the transaction has read that.
    pub(crate) fn handle_set<T: DeserializeOwned + Serialize>(
        &mut self,
        seen: Option<Bytes>,
        new: &[u8],
    ) -> Result<Bytes, AtRisk> {
        let mut value = Bytes::copy_from_slice(new);
        if self.may_drop {
            return Ok(value);
        }
        if let Some((stored, known)) = seen.as_deref().and_then(partly_known::<T>)
            && let Some(new) = parse(new)
        {
            let mut merged = new.clone();
            self.merge(&stored, &known, &mut merged)?;
            if known_of::<T>(&merged).is_some_and(|read| sorted(read) == sorted(new)) {
                value = merged.to_string().into();
            } else {
                self.note_left(&stored, &known)?;
            }
        }
        self.writes.push((seen, value.clone()));
        self.check_writes().map(|()| value)
    }

    /// Notes that a value which the transaction has read is removed.
    pub(crate) fn handle_removal<T: DeserializeOwned + Serialize>(
        &mut self,
        seen: &[u8],
    ) -> Result<(), AtRisk> {
        let Some((stored, known)) = partly_known::<T>(seen).filter(|_| !self.may_drop) else {
            return Ok(());
        };
        self.note_left(&stored, &known)?;
        self.check_writes()
    }

    /// Adds to `new` what `stored` has beyond `known`, which is the part of it that the application has read.
    fn merge(&mut self, stored: &Value, known: &Value, new: &mut Value) -> Result<(), AtRisk> {
        match (stored, known, new) {
            (Value::Object(stored), Value::Object(known), Value::Object(new)) => {
                for (name, field) in stored {
                    match (known.get(name), new.get_mut(name)) {
                        (Some(known), Some(new)) => self.merge(field, known, new)?,
                        (Some(known), None) => self.note_left(field, known)?,
                        (None, None) => _ = new.insert(name.clone(), field.clone()),
                        (None, Some(_)) => {}
                    }
                }
                Ok(())
            }
            (Value::Array(stored), Value::Array(known), Value::Array(new))
                if have_same_order(stored, known) =>
            {
                self.merge_items(stored, known, new)
            }
            _ => self.note_left(stored, known),
        }
    }

    fn merge_items(
        &mut self,
        stored: &[Value],
        known: &[Value],
        new: &mut [Value],
    ) -> Result<(), AtRisk> {
        let mut places = places_of(known);
        let mut kept = BTreeSet::new();
        for item in new {
            let text = item.to_string();
            if let Some(at) = places.get_mut(&text).and_then(VecDeque::pop_front) {
                self.merge(&stored[at], &known[at], item)?;
                kept.insert(text);
            }
        }
        for (text, equal) in places_of(known) {
            let rest = &places[&text];
            // Of items that look equal, nothing tells which have stayed.
            let is_unclear = !rest.is_empty()
                && kept.contains(&text)
                && equal.iter().any(|&at| stored[at] != stored[equal[0]]);
            let fields_at = |at: &usize| unknown_in(&stored[*at], &known[*at]);
            if is_unclear && let Some((_, field)) = equal.iter().flat_map(fields_at).next() {
                return Err(AtRisk(field.clone()));
            }
            for &at in rest {
                self.note_left(&stored[at], &known[at])?;
            }
        }
        Ok(())
    }

    fn note_left(&mut self, stored: &Value, known: &Value) -> Result<(), AtRisk> {
        for (object, field) in unknown_in(stored, known) {
            let shape = Shape::from_iter(object.keys().cloned());
            if self.left.contains_key(&shape) {
                continue;
            }
            if self.written.iter().any(|written| resemble(written, &shape)) {
                return Err(AtRisk(field.clone()));
            }
            self.left.insert(shape, field.clone());
        }
        Ok(())
    }

    fn check_writes(&mut self) -> Result<(), AtRisk> {
        while let Some((old, new)) = self.writes.pop_if(|_| !self.left.is_empty()) {
            let (old, new) = (old.as_deref().and_then(parse), parse(&new));
            let mut shapes = BTreeSet::new();
            add_written(&old.unwrap_or_default(), &new.unwrap_or_default(), &mut shapes);
            for shape in shapes {
                if let Some((_, field)) = self.left.iter().find(|(left, _)| resemble(left, &shape))
                {
                    return Err(AtRisk(field.clone()));
                }
                self.written.insert(shape);
            }
        }
        Ok(())
    }
}

/// Objects of one type differ in the fields that serde leaves out.
fn resemble(one: &Shape, other: &Shape) -> bool {
    one.is_subset(other) || other.is_subset(one)
}

fn parse(json: &[u8]) -> Option<Value> {
    serde_json::from_slice(json).ok()
}

/// Returns what a `T` makes of a value. Only as text does an `f32` stay equal to itself.
fn known_of<T: DeserializeOwned + Serialize>(value: &Value) -> Option<Value> {
    parse(&serde_json::to_vec(&serde_json::from_str::<T>(&value.to_string()).ok()?).ok()?)
}

/// Returns a stored value and what a `T` makes of it, if the `T` ignores any field.
fn partly_known<T: DeserializeOwned + Serialize>(json: &[u8]) -> Option<(Value, Value)> {
    if !json.contains(&b'{') {
        return None;
    }
    let known = serde_json::to_vec(&serde_json::from_slice::<T>(json).ok()?).ok()?;
    if known == json {
        return None;
    }
    let (whole, known) = (parse(json)?, parse(&known)?);
    let mut stored = whole.clone();
    let mut verdicts = BTreeMap::new();
    retain_extras(&mut stored, &known, &mut |extra, _| {
        *verdicts.entry(extra).or_insert_with_key(|extra| is_ignored::<T>(&whole, &known, extra))
    });
    verdicts.into_values().any(|is_ignored| is_ignored).then_some((stored, known))
}

/// Returns whether a `T` takes anything for a field that it does not write. Otherwise it reads that field, perhaps under
/// another name.
fn is_ignored<T: DeserializeOwned>(stored: &Value, known: &Value, extra: &Extra) -> bool {
    // Only a type that accepts any JSON takes both.
    [Value::Bool(true), Value::Array(Vec::new())].into_iter().all(|probe| {
        let mut probed = stored.clone();
        retain_extras(&mut probed, known, &mut |other, field| {
            if other == *extra {
                field.clone_from(&probe);
            }
            true
        });
        serde_json::from_str::<T>(&probed.to_string()).is_ok()
    })
}

/// Of the fields that `known` lacks, keeps in `stored` those that `keeps` wants.
fn retain_extras(
    stored: &mut Value,
    known: &Value,
    keeps: &mut impl FnMut(Extra, &mut Value) -> bool,
) {
    match (stored, known) {
        (Value::Object(stored), Value::Object(known)) => stored.retain(|name, field| {
            let Some(known_field) = known.get(name) else {
                return keeps((known.keys().cloned().collect(), name.clone()), field);
            };
            retain_extras(field, known_field, keeps);
            true
        }),
        (Value::Array(stored), Value::Array(known)) if stored.len() == known.len() => {
            for (item, known) in stored.iter_mut().zip(known) {
                retain_extras(item, known, keeps);
            }
        }
        _ => {}
    }
}

/// Returns whether each stored item may be the known one at its place. A set changes their order.
fn have_same_order(stored: &[Value], known: &[Value]) -> bool {
    let agrees = |(stored, known): (&Value, &Value)| {
        let fields = known.as_object().into_iter().flatten();
        let mut plain = fields.filter(|(_, field)| !field.is_array() && !field.is_object());
        plain.all(|(name, field)| stored.get(name).is_none_or(|other| other == field))
    };
    stored.len() == known.len() && stored.iter().zip(known).all(agrees)
}

/// Sorts all lists of a value, because a set is written in any order.
fn sorted(value: Value) -> Value {
    match value {
        Value::Array(items) => {
            let mut items = Vec::from_iter(items.into_iter().map(sorted));
            items.sort_by_cached_key(Value::to_string);
            items.into()
        }
        Value::Object(fields) => {
            fields.into_iter().map(|(name, field)| (name, sorted(field))).collect()
        }
        plain => plain,
    }
}

/// Returns each field that `known` lacks and that is not empty, with what is known of its object.
fn unknown_in<'a>(
    stored: &'a Value,
    known: &'a Value,
) -> Vec<(&'a Map<String, Value>, &'a String)> {
    match (stored, known) {
        (Value::Object(stored), Value::Object(object)) => {
            let of_field = |(name, field): (&'a String, &'a Value)| match object.get(name) {
                Some(known) => unknown_in(field, known),
                None if is_empty(field) => Vec::new(),
                None => vec![(object, name)],
            };
            stored.iter().flat_map(of_field).collect()
        }
        (Value::Array(stored), Value::Array(known)) if stored.len() == known.len() => {
            stored.iter().zip(known).flat_map(|(item, known)| unknown_in(item, known)).collect()
        }
        _ => Vec::new(),
    }
}

/// Returns whether `#[serde(default)]` restores a value.
fn is_empty(value: &Value) -> bool {
    match value {
        Value::Array(items) => items.is_empty(),
        Value::Bool(is_set) => !is_set,
        Value::Null => true,
        Value::Number(number) => number.as_f64() == Some(0.0),
        Value::Object(fields) => fields.is_empty(),
        Value::String(text) => text.is_empty(),
    }
}

/// Adds the shapes of the objects that `new` has added to `old`, or changed.
fn add_written(old: &Value, new: &Value, shapes: &mut BTreeSet<Shape>) {
    match new {
        Value::Object(fields) if old != new && !fields.is_empty() => {
            shapes.insert(fields.keys().cloned().collect());
            for (name, field) in fields {
                add_written(&old[name], field, shapes);
            }
        }
        Value::Array(items) => {
            let mut places = old.as_array().map(|old| places_of(old)).unwrap_or_default();
            for item in items {
                if places.get_mut(&item.to_string()).and_then(VecDeque::pop_front).is_none() {
                    add_written(&Value::Null, item, shapes);
                }
            }
        }
        _ => {}
    }
}

/// Returns the places of the items of a list, by their text.
fn places_of(items: &[Value]) -> BTreeMap<String, VecDeque<usize>> {
    let mut places = BTreeMap::<_, VecDeque<_>>::new();
    for (at, item) in items.iter().enumerate() {
        places.entry(item.to_string()).or_default().push_back(at);
    }
    places
}

#[cfg(test)]
mod tests;
