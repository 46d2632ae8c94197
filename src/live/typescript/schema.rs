//! [`Printer`]: prints a JSON Schema as a TypeScript type. Limits of lengths and values are left out.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;
use serde_json::{Map, Value};

use super::flattened::Flattener;

/// The type of integers that can exceed 2^53.
pub(super) const INT64: &str = "Int64";

/// The patterns by which schemars describes keys that are integers.
const INTEGER_KEYS: [&str; 2] = [r"^\d+$", r"^-?\d+$"];

const LARGE_INTEGERS: [&str; 4] = ["int64", "uint64", "int128", "uint128"];

pub(super) struct Printer<'a> {
    /// The TypeScript name of each definition.
    pub(super) names: &'a BTreeMap<String, String>,
    pub(super) flattener: Flattener<'a>,
}

/// A type as text, with the operator that binds it.
enum Expression {
    Single(String),
    Union(String),
    Intersection(String),
}

impl Printer<'_> {
    pub(super) fn print(&self, schema: &Value) -> String {
        self.expression(schema).text()
    }

    /// Returns the intersection of all that a schema's keywords demand.
    fn expression(&self, schema: &Value) -> Expression {
        if *schema == Value::Bool(false) {
            return Expression::Single("never".to_owned());
        }
        let corrected = (schema["type"] == "object").then(|| self.flattener.correct(schema));
        let schema = corrected.as_ref().unwrap_or(schema);
        let mut parts = Vec::from_iter(schema["$ref"].as_str().map(|to| self.reference(to)));
        parts.extend(list(&schema["allOf"]).iter().map(|part| self.expression(part)));
        for keyword in ["anyOf", "oneOf"] {
            if let Some(choices) = schema[keyword].as_array() {
                parts.push(union(choices.iter().map(|choice| self.expression(choice))));
            }
        }
        let literal = |value: &Value| Expression::Single(value.to_string());
        if let Some(value) = schema.get("const") {
            parts.push(literal(value));
        } else if let Some(values) = schema["enum"].as_array() {
            parts.push(union(values.iter().map(literal)));
        } else if let Some(kinds) = schema.get("type")
            // An object that only consists of flattened parts adds nothing to those.
            && (parts.is_empty() || schema.get("properties").is_some() || !unnamed(schema).is_empty())
        {
            let kinds = list(kinds).iter().filter_map(Value::as_str);
            parts.insert(0, union(kinds.map(|kind| Expression::Single(self.kind(kind, schema)))));
        }
        intersection(parts)
    }

    fn reference(&self, pointer: &str) -> Expression {
        let name = self.names.get(&definition_of(pointer));
        Expression::Single(name.map_or("unknown", String::as_str).to_owned())
    }

    fn kind(&self, kind: &str, schema: &Value) -> String {
        let is_large = LARGE_INTEGERS.iter().any(|format| schema["format"] == *format);
        match kind {
            "array" => self.array(schema),
            "object" => self.object(schema),
            "integer" if is_large => INT64.to_owned(),
            "integer" | "number" => "number".to_owned(),
            "boolean" | "null" | "string" => kind.to_owned(),
            _ => "unknown".to_owned(),
        }
    }

    fn array(&self, schema: &Value) -> String {
        match schema["prefixItems"].as_array() {
            Some(items) => {
                format!(
                    "[{}]",
                    Vec::from_iter(items.iter().map(|item| self.print(item))).join(", ")
                )
            }
            None => format!("{}[]", self.expression(&schema["items"]).operand()),
        }
    }

    fn object(&self, schema: &Value) -> String {
        let mut members = Vec::new();
        for (name, field) in schema["properties"].as_object().into_iter().flatten() {
            let is_required = list(&schema["required"]).iter().any(|required| required == name);
            let mark = if is_required { "" } else { "?" };
            let comment = comment_of(field);
            members.push(format!("{comment}{}{mark}: {};", key(name), self.print(field)));
        }
        let unnamed = unnamed(schema);
        if unnamed.is_empty() {
            let is_open = members.is_empty() && schema.get("properties").is_none();
            return if is_open { "{ [key: string]: unknown }".to_owned() } else { block(members) };
        }
        let named = self.flattener.fields(schema);
        let patterns = schema["patternProperties"].as_object();
        let has_integer_keys = schema["additionalProperties"] == false
            && patterns.is_some_and(|all| all.keys().all(|it| INTEGER_KEYS.contains(&it.as_str())));
        let key = if has_integer_keys { "number" } else { "string" };
        let mut values = Vec::from_iter(unnamed.into_iter().map(|value| self.print(value)));
        // In TypeScript, the named fields must fit the type of the others.
        let all_fit = has_integer_keys || values.iter().any(|value| value == "unknown");
        for (_, field, is_required) in named.iter().filter(|_| !all_fit) {
            let all = [Some(self.print(field)), (!is_required).then(|| "undefined".to_owned())];
            for value in all.into_iter().flatten() {
                if !values.contains(&value) {
                    values.push(value);
                }
            }
        }
        let index = format!("[key: {key}]: {}", values.join(" | "));
        if members.is_empty() {
            return format!("{{ {index} }}");
        }
        block(members.into_iter().chain([index + ";"]))
    }
}

/// Returns the schemas of an object's values whose keys have no fixed name.
fn unnamed(object: &Value) -> Vec<&Value> {
    let by_pattern = object["patternProperties"].as_object().into_iter().flat_map(Map::values);
    let others = ["additionalProperties", "unevaluatedProperties"].map(|it| object.get(it));
    by_pattern.chain(others.into_iter().flatten()).filter(|value| **value != false).collect()
}

/// Returns the name of the definition that a reference points to.
pub(super) fn definition_of(pointer: &str) -> String {
    let name = percent_decode_str(pointer.trim_start_matches("#/$defs/")).decode_utf8_lossy();
    name.replace("~1", "/").replace("~0", "~")
}

impl Expression {
    fn text(self) -> String {
        let (Self::Single(text) | Self::Union(text) | Self::Intersection(text)) = self;
        text
    }

    /// Returns the text in parentheses, if it has an operator.
    fn operand(self) -> String {
        match self {
            Self::Single(text) => text,
            Self::Union(text) | Self::Intersection(text) => format!("({text})"),
        }
    }
}

fn union(choices: impl Iterator<Item = Expression>) -> Expression {
    let mut choices = Vec::from_iter(choices);
    match choices.len() {
        0 => Expression::Single("never".to_owned()),
        1 => choices.remove(0),
        _ => {
            Expression::Union(Vec::from_iter(choices.into_iter().map(Expression::text)).join(" | "))
        }
    }
}

fn intersection(mut parts: Vec<Expression>) -> Expression {
    match parts.len() {
        0 => Expression::Single("unknown".to_owned()),
        1 => parts.remove(0),
        _ => {
            let operands = Vec::from_iter(parts.into_iter().map(Expression::operand));
            Expression::Intersection(operands.join(" & "))
        }
    }
}

/// Returns the elements of an array, nothing for a missing value, and any other value by itself.
pub(super) fn list(value: &Value) -> &[Value] {
    match value {
        Value::Array(elements) => elements,
        Value::Null => &[],
        single => std::slice::from_ref(single),
    }
}

/// Prints an object type with one member on each line.
pub(super) fn block(members: impl IntoIterator<Item = String>) -> String {
    let indent = |member: String| format!("  {}\n", member.replace('\n', "\n  "));
    let lines = String::from_iter(members.into_iter().map(indent));
    if lines.is_empty() { "{}".to_owned() } else { format!("{{\n{lines}}}") }
}

/// Returns the documentation of a type or a field as a comment with a line end, or nothing.
pub(super) fn comment_of(schema: &Value) -> String {
    let Some(text) = schema["description"].as_str() else { return String::new() };
    format!("/** {} */\n", Vec::from_iter(text.split_whitespace()).join(" ").replace("*/", "*\\/"))
}

/// Returns the name of a field, in quotes if it needs them.
pub(super) fn key(name: &str) -> String {
    if is_identifier(name) { name.to_owned() } else { Value::from(name).to_string() }
}

pub(super) fn is_identifier(name: &str) -> bool {
    name.starts_with(|first: char| !first.is_ascii_digit())
        && name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '_')
}

/// Makes a type's name of any text. It begins with a capital, which no reserved word does.
pub(super) fn identifier(text: &str) -> String {
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric());
    let capitalized = words.filter_map(|word| word.split_at_checked(1));
    let name = String::from_iter(capitalized.map(|(first, rest)| first.to_uppercase() + rest));
    if is_identifier(&name) { name } else { format!("Type{name}") }
}
