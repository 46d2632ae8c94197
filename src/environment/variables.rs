//! The variables that begin with `EXOSPHERE_`: which ones exist, and how their values are read.
//!
//! Names are written without that prefix here. No error of this module repeats a value, because a secret may have been
//! put into the wrong variable.

use std::{ffi::OsString, fmt::Display, fs, net::SocketAddr};

use super::{keys, mistakes};
use crate::{
    base::text_encoding::{Contents, decode, decode_exactly, is_blank, is_undecoded},
    node::StartError,
    proto::SmallMap,
    server::Hosts,
};

const PREFIX: &str = "EXOSPHERE_";

/// All variables, in the order of the table in `docs/settings.md`.
const NAMES: &[&str] = &[
    "HTTP",
    "HOSTS",
    "ORIGINS",
    "PUBLIC_URL",
    "CLUSTER",
    "BIND",
    "ADVERTISE",
    "SEEDS",
    "DNS",
    "BACKPLANE",
    "MIN_NODES",
    "KEEP_MIN_NODES",
    "ALLOW_SPLIT_BRAIN",
    "SECRET",
    "SECRET_FILE",
    "OTHER_SECRET",
    "OTHER_SECRET_FILE",
    "STORE",
    "MEMORY_ONLY",
    "ACCEPT_LOSS",
    "LICENSE",
    "LICENSE_FILE",
    "STANDBY",
    "CONTROL",
    "CONTROL_TOKEN",
    "CONTROL_TOKEN_FILE",
    "CONTROL_HOSTS",
    "CONTROL_CERT",
    "CONTROL_KEY",
    "CONTROL_BEHIND_PROXY",
    "PUBLISH_TOKEN",
    "PUBLISH_TOKEN_FILE",
    "PUBLISH_TOPICS",
    "REMOVE_TOPICS",
    "METRICS_TOKEN",
    "METRICS_TOKEN_FILE",
];

/// What people write for `OTHER_SECRET`. Without `SECRET`, the application may read these itself.
const LIKE_OTHER_SECRET: [&str; 4] = ["OLD_SECRET", "NEW_SECRET", "NEXT_SECRET", "PREVIOUS_SECRET"];

/// Pairs of a variable and another one that it needs. Each stands for its `_FILE` form too.
const COMPANIONS: &[(&str, &str)] = &[
    ("CONTROL_TOKEN", "CONTROL"),
    ("CONTROL_HOSTS", "CONTROL"),
    ("CONTROL_CERT", "CONTROL"),
    ("CONTROL_CERT", "CONTROL_KEY"),
    ("CONTROL_KEY", "CONTROL_CERT"),
    ("CONTROL_BEHIND_PROXY", "CONTROL"),
    ("PUBLISH_TOKEN", "CONTROL"),
    ("PUBLISH_TOKEN", "PUBLISH_TOPICS"),
    ("PUBLISH_TOPICS", "PUBLISH_TOKEN"),
    ("REMOVE_TOPICS", "PUBLISH_TOKEN"),
    ("METRICS_TOKEN", "CONTROL"),
    ("OTHER_SECRET", "SECRET"),
];

/// Pairs of variables that exclude each other.
const CONFLICTS: &[(&str, &str)] = &[
    ("BIND", "BACKPLANE"),
    ("ADVERTISE", "BACKPLANE"),
    ("SEEDS", "BACKPLANE"),
    ("DNS", "BACKPLANE"),
    ("SECRET", "SECRET_FILE"),
    ("LICENSE", "LICENSE_FILE"),
    ("CONTROL_TOKEN", "CONTROL_TOKEN_FILE"),
    ("PUBLISH_TOKEN", "PUBLISH_TOKEN_FILE"),
    ("METRICS_TOKEN", "METRICS_TOKEN_FILE"),
    ("OTHER_SECRET", "OTHER_SECRET_FILE"),
];

/// The variables that are set and not empty, without white space around their values.
pub(super) struct Variables(SmallMap<&'static str, String>);

impl Variables {
    /// Picks the `EXOSPHERE_` variables out of an environment, skipping empty ones and those meant for other programs.
    /// Fails for an unknown name, a common mistake in a value, or variables that conflict or lack a companion.
    pub(super) fn read(environment: Vec<(OsString, OsString)>) -> Result<Self, StartError> {
        let prefixed: SmallMap<_, _> = environment
            .iter()
            .filter_map(|(name, value)| Some((name.to_str()?.strip_prefix(PREFIX)?, value)))
            .collect();
        let services: Vec<_> =
            prefixed.keys().filter_map(|name| name.strip_suffix("SERVICE_HOST")).collect();
        let mut variables = Self(SmallMap::new());
        for (&name, value) in &prefixed {
            let value = value.to_str().map(|value| value.trim_matches(is_blank));
            if value == Some("") || is_for_other_programs(name, &services) {
                continue;
            }
            let name = NAMES.iter().find(|known| **known == name).ok_or_else(|| unknown(name))?;
            let value = value.ok_or_else(|| invalid(name, "it is not UTF-8"))?;
            if let Some(why) = mistakes::find(name, value) {
                return Err(invalid(name, why));
            }
            variables.0.insert(name, value.to_owned());
        }
        variables.check_pairs()?;
        let is_set = |name: &&str| prefixed.get(name).is_some_and(|value| !value.is_empty());
        if let (Some(name), Some(_)) =
            (LIKE_OTHER_SECRET.into_iter().find(is_set), variables.name_in_use("SECRET"))
        {
            return Err(invalid(name, "to accept a second secret, write EXOSPHERE_OTHER_SECRET"));
        }
        Ok(variables)
    }

    /// Returns the full names of the variables that are set.
    pub(super) fn names(&self) -> Vec<String> {
        self.0.keys().map(|name| format!("{PREFIX}{name}")).collect()
    }

    /// Returns `name` or its `_FILE` form, whichever is set.
    pub(super) fn name_in_use(&self, name: &str) -> Option<&'static str> {
        self.0.keys().copied().find(|key| key.trim_end_matches("_FILE") == name)
    }

    pub(super) fn text(&self, name: &str) -> Option<&str> {
        debug_assert!(NAMES.contains(&name), "{name} is not in the table");
        self.0.get(name).map(String::as_str)
    }

    pub(super) fn flag(&self, name: &str) -> Result<Option<bool>, StartError> {
        let flag = self.text(name).map(|text| text.to_ascii_lowercase().parse()).transpose();
        flag.map_err(|_| invalid(name, "expected true or false"))
    }

    /// Parses the variable `name` as an IP address and a port. Returns `None` if it is not set.
    pub(super) fn address(&self, name: &str) -> Result<Option<SocketAddr>, StartError> {
        let address = self.text(name).map(str::parse).transpose();
        let example = match name {
            "ADVERTISE" => "10.0.0.7:5701",
            "BIND" => "0.0.0.0:5701",
            _ => "0.0.0.0:8080",
        };
        address.map_err(|_| {
            invalid(name, format!("expected an IP address and a port, as in {example}"))
        })
    }

    /// Returns the items between commas, which must all be valid. An empty list counts as unset.
    pub(super) fn list(
        &self,
        name: &str,
        expected: &str,
        is_valid: impl Fn(&str) -> bool,
    ) -> Result<Vec<String>, StartError> {
        let items = self.text(name).unwrap_or_default().split(',').map(str::trim);
        let items: Vec<_> = items.filter(|item| !item.is_empty()).map(str::to_owned).collect();
        if items.iter().any(|item| item.contains([' ', '\n', ';'])) {
            return Err(invalid(
                name,
                format!("expected {expected}, or several with commas between them"),
            ));
        }
        match items.iter().position(|item| !is_valid(item)) {
            Some(index) => Err(invalid(name, format!("item {} is not {expected}", index + 1))),
            None => Ok(items),
        }
    }

    pub(super) fn hosts(&self, name: &str) -> Result<Vec<String>, StartError> {
        let is_host = |host: &str| Hosts::default().allow(host.to_owned()).is_ok();
        self.list(name, "a name without scheme and port, `.name` or `*`", is_host)
    }

    /// Parses the value of `name`, or the text of the file that its `_FILE` form names.
    pub(super) fn token<T, E: Display>(
        &self,
        name: &str,
        parse: impl FnOnce(&str) -> Result<T, E>,
    ) -> Result<Option<T>, StartError> {
        let Some(name_in_use) = self.name_in_use(name) else { return Ok(None) };
        let value = &self.0[name_in_use];
        let parsed = if name_in_use == name {
            parse(value)
        } else {
            parse(&read_token(name_in_use, value)?)
        };
        parsed.map(Some).map_err(|error| invalid(name_in_use, error))
    }

    /// Fails if two variables exclude each other, or if one lacks another that it needs.
    fn check_pairs(&self) -> Result<(), StartError> {
        for (name, other) in CONFLICTS {
            if self.0.contains_key(name) && self.0.contains_key(other) {
                return Err(invalid(name, format!("set either this or {PREFIX}{other}")));
            }
        }
        for (name, companion) in COMPANIONS {
            if let (Some(name_in_use), None) = (self.name_in_use(name), self.name_in_use(companion))
            {
                return Err(invalid(name_in_use, format!("it needs {PREFIX}{companion} as well")));
            }
        }
        Ok(())
    }
}

/// Returns the text of the token file that the variable `name` names, unless it has a common mistake.
pub(super) fn read_token(name: &str, path: &str) -> Result<String, StartError> {
    let text = read_text(name, path)?;
    let tokens = keys::without_comments(&text);
    if tokens.contains(is_undecoded) {
        return Err(invalid(name, format!("this is {}", Contents::OtherEncoding.name())));
    }
    match mistakes::find(name.trim_end_matches("_FILE"), &tokens) {
        Some(why) => Err(invalid(name, why)),
        None => Ok(text),
    }
}

/// Returns the text of the file that the variable `name` names, without white space around it. Its comments may be in a
/// code page such as Windows-1252.
fn read_text(name: &str, path: &str) -> Result<String, StartError> {
    let bytes =
        fs::read(path).map_err(|error| invalid(name, format!("cannot read the file: {error}")))?;
    Ok(decode(&bytes).trim_matches(is_blank).to_owned())
}

/// Returns whether a secret's file has only comments. Random bytes may begin with `#` too, but few are printable.
pub(super) fn has_only_comments(path: &str) -> bool {
    let Ok(bytes) = fs::read(path) else { return false };
    let is_control = |byte: &u8| byte.is_ascii_control() && !byte.is_ascii_whitespace();
    let foreign = bytes.iter().filter(|byte| !byte.is_ascii()).count();
    let is_text = decode_exactly(&bytes).is_some()
        || foreign <= bytes.len() / 5 && !bytes.iter().any(is_control);
    is_text && keys::is_only_comments(decode(&bytes).trim_matches(is_blank))
}

/// Returns the error that names a variable.
pub(super) fn invalid(name: &str, why: impl Display) -> StartError {
    StartError::Variable { name: format!("{PREFIX}{name}"), why: why.to_string() }
}

/// Returns whether a variable has the prefix but is no setting.
///
/// Kubernetes adds `NAME_SERVICE_HOST`, `NAME_PORT` and more for each service. `services` has each such `NAME_`.
fn is_for_other_programs(name: &str, services: &[&str]) -> bool {
    let mut endings = services.iter().filter_map(|service| name.strip_prefix(service));
    let is_injected = endings.any(|end| end.starts_with("SERVICE_") || end.starts_with("PORT"));
    let is_for_terminal = matches!(name, "URL" | "TOKEN");
    let is_for_tests = name.starts_with("TEST_") || name.starts_with("TORTURE_");
    // An application may read a secret from a variable of its own choice.
    is_injected
        || is_for_terminal
        || is_for_tests
        || name.ends_with("_SECRET") && !NAMES.contains(&name)
}

/// Returns the error for an unknown variable, with the most similar name as a hint.
fn unknown(name: &str) -> StartError {
    let upper = name.to_ascii_uppercase();
    let nearest = NAMES.iter().map(|known| (strsim::levenshtein(&upper, known), known)).min();
    let hint = match nearest {
        Some((0..=2, known)) => format!("did you mean {PREFIX}{known}?"),
        _ => format!("after {PREFIX} comes one of {}", NAMES.join(", ")),
    };
    invalid(name, format!("there is no such setting; {hint}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flag_may_have_any_case() {
        let flag = |value: &str| {
            let variables = Variables([("CONTROL_BEHIND_PROXY", value.to_owned())].into());
            variables.flag("CONTROL_BEHIND_PROXY").ok().flatten()
        };
        assert_eq!(["True", "FALSE", "yes"].map(flag), [Some(true), Some(false), None]);
    }
}
