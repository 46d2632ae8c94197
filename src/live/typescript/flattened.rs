//! Rewrites the schemas of objects that have flattened parts, so that they say what serde does.
//!
//! A *part* is a flattened field, or the contents of a variant whose enum has a `tag`. Its fields lie among those of
//! its object. Schemars describes some parts as they would be on their own.

use serde_json::{Map, Value, json};

use super::schema::{definition_of, list};

/// The keywords whose schemas describe the same value as the schema that has them.
const COMBINATIONS: [&str; 3] = ["allOf", "anyOf", "oneOf"];

/// How many references in a row are followed. Only a type that is nothing but itself has more.
const MAX_DEPTH: usize = 16;

/// The definitions of one generator.
#[derive(Clone, Copy)]
pub(super) struct Flattener<'a>(pub(super) &'a Map<String, Value>);

impl<'a> Flattener<'a> {
    /// Returns the schema of an object with its parts corrected.
    pub(super) fn correct(self, object: &Value) -> Value {
        self.part(object, MAX_DEPTH)
    }

    /// Returns the names and the schemas of the fields of an object and of all its parts, and whether each is required.
    pub(super) fn fields(self, object: &Value) -> Vec<(String, Value, bool)> {
        let mut fields = Vec::new();
        self.add_fields(object, MAX_DEPTH, &mut fields);
        fields
    }

    fn part(self, schema: &Value, depth: usize) -> Value {
        // Serde writes a variant without fields as `"Red": null` here.
        if schema["type"] == "string"
            && let Some(names) = schema.get("const").or_else(|| schema.get("enum"))
        {
            let names = list(names).iter().filter_map(Value::as_str);
            let variant = |name: &str| object_of(json!({ name: { "type": "null" } }), &[name]);
            return json!({ "oneOf": Vec::from_iter(names.map(variant)) });
        }
        let mut corrected = schema.clone();
        let Some(keywords) = corrected.as_object_mut() else { return corrected };
        for keyword in COMBINATIONS {
            if let Some(Value::Array(parts)) = keywords.get_mut(keyword) {
                for part in parts {
                    let is_absent = part.as_object().is_some_and(Map::is_empty);
                    *part = if is_absent {
                        self.absent(&schema[keyword])
                    } else {
                        self.part(part, depth)
                    };
                }
            }
        }
        if let Some(named) = self.referred(schema, depth)
            && let inlined = self.part(named, depth - 1)
            && inlined != *named
        {
            keywords.remove("$ref");
            let others = list(&keywords.remove("allOf").unwrap_or_default()).to_vec();
            keywords.insert("allOf".to_owned(), [others, vec![inlined]].concat().into());
        }
        corrected
    }

    /// Returns the schema of an optional part that is absent. A page may ask for the fields of its other `choices`.
    fn absent(self, choices: &Value) -> Value {
        let is_present = |choice: &&Value| !choice.as_object().is_some_and(Map::is_empty);
        let present = list(choices).iter().filter(is_present);
        let fields = present.flat_map(|choice| self.fields(&self.correct(choice)));
        object_of(Value::from_iter(fields.map(|(name, ..)| (name, false))), &[])
    }

    fn add_fields(self, schema: &Value, depth: usize, fields: &mut Vec<(String, Value, bool)>) {
        for (name, field) in schema["properties"].as_object().into_iter().flatten() {
            let is_required = list(&schema["required"]).iter().any(|required| required == name);
            fields.push((name.clone(), field.clone(), is_required));
        }
        for part in COMBINATIONS.iter().flat_map(|keyword| list(&schema[keyword])) {
            self.add_fields(part, depth, fields);
        }
        if let Some(named) = self.referred(schema, depth) {
            self.add_fields(named, depth - 1, fields);
        }
    }

    fn referred(self, schema: &Value, depth: usize) -> Option<&'a Value> {
        self.0.get(&definition_of(schema["$ref"].as_str().filter(|_| depth > 0)?))
    }
}

fn object_of(properties: Value, required: &[&str]) -> Value {
    json!({ "type": "object", "properties": properties, "required": required })
}
