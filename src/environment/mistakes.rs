//! Recognizes values that cannot be what their author meant. A shell, Compose, `--env-file` and Kubernetes each treat
//! quotes, comments and references in their own way.

use std::path::Path;

use super::keys::{is_key, is_only_comments, words};

/// What to change in a secret that is only a comment.
pub(super) const ONLY_COMMENTS: &str =
    "it has only a comment: write at least 16 random bytes, as from `openssl rand -hex 32`";

/// Returns what to change in the value of a variable, if it has a mistake that any variable can have.
pub(super) fn find(name: &str, value: &str) -> Option<&'static str> {
    // A running cluster may have such a secret, and can keep it in a file.
    let is_secret = name.ends_with("SECRET");
    let is_token = name.ends_with("TOKEN");
    let is_path = ["_FILE", "STORE", "_CERT", "_KEY"].iter().any(|end| name.ends_with(end));
    Some(if is_within(value, "\"", "\"") || is_within(value, "'", "'") {
        "remove the quotes around its value"
    } else if value.split([',', '\n']).map(str::trim).any(is_placeholder) {
        "it has a placeholder that nothing has replaced: write the value itself"
    } else if value.contains(" # ") && !is_secret {
        "remove the comment"
    } else if is_path && value.starts_with("~/") {
        "nothing has replaced the `~`: write the whole path"
    } else if value.lines().any(|line| line.starts_with("EXOSPHERE_") && line.contains('=')) {
        "write only the value, without the variable's name"
    } else if is_token && (value.starts_with("Bearer ") || is_within(value, "[", "]")) {
        "write only the tokens, with commas between them"
    } else if (is_secret || is_token) && is_file(value) {
        "it names a file: add _FILE to the name of the variable"
    } else if is_secret && is_only_comments(value) {
        ONLY_COMMENTS
    } else if is_secret && value.contains(',') && words(value).all(is_key) {
        "it looks like a list: write one secret into EXOSPHERE_SECRET, and one into EXOSPHERE_OTHER_SECRET"
    } else {
        return None;
    })
}

fn is_file(value: &str) -> bool {
    let folders = ["./", "/etc/", "/mnt/", "/run/", "/secrets/", "/var/"];
    folders.iter().any(|folder| value.starts_with(folder)) || Path::new(value).is_file()
}

/// Returns whether a value is an unexpanded reference or template, such as `${NAME}` or `<token>`.
fn is_placeholder(item: &str) -> bool {
    let is_name = |name: &str| {
        name.len() > 3 && name.bytes().all(|byte| matches!(byte, b'A'..=b'Z' | b'0'..=b'9' | b'_'))
    };
    let has_reference = item.split('$').skip(1).any(|after| {
        let name = after.trim_start_matches(['{', '(']).split(['}', ')', ':', '/', '@']).next();
        // A password may contain `$`. So a name without `_` counts only in brackets, or at the start of the item.
        let is_clear = after.starts_with(['{', '(']) || after.len() + 1 == item.len();
        name.is_some_and(|name| is_name(name) && (is_clear || name.contains('_')))
    });
    let brackets = [("${", "}"), ("$(", ")"), ("{{", "}}"), ("<", ">"), ("`", "`")];
    has_reference
        || brackets.iter().any(|(open, close)| is_within(item, open, close))
        || is_within(item, "%", "%") && is_name(item.trim_matches('%'))
}

fn is_within(text: &str, open: &str, close: &str) -> bool {
    text.starts_with(open) && text.ends_with(close)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_are_found_and_random_text_is_left_alone() {
        for text in [
            "${EXOSPHERE_SECRET}",
            "$EXOSPHERE_SECRET",
            "${secret:?set it}",
            "$(openssl rand -hex 32)",
            "{{ .Values.secret }}",
            "<your secret here>",
            "%EXOSPHERE_SECRET%",
            "/data/$(POD_NAME)",
            "a,${HOST}:5701",
        ] {
            assert!(find("SECRET", text).unwrap().contains("placeholder"), "{text}");
        }
        for text in [
            "k$9{x}Lm,2#pQ$Ab(7)zz%",
            "/news/{id}",
            "redis://:pa$1234@host",
            "correct horse, battery staple",
        ] {
            assert_eq!(find("SECRET", text), None, "{text}");
        }
    }
}
