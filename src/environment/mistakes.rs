//! Recognizes values that cannot be what their author meant. A shell, Compose, `--env-file` and Kubernetes each treat
//! quotes, comments and references in their own way.

use std::path::Path;

/// The shortest secret or token.
const MIN_KEY_BYTES: usize = 16;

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
    } else if is_secret && value.contains(',') && items(value).iter().all(|item| is_key(item)) {
        "it looks like a list: write one secret into EXOSPHERE_SECRET, and one into EXOSPHERE_OTHER_SECRET"
    } else {
        return None;
    })
}

/// Returns the tokens in a value. One that has separators is also a token as a whole.
#[cfg(feature = "control")]
pub(super) fn tokens(value: &str) -> Result<Vec<String>, &'static str> {
    const EXPECTED: &str = "expected at least 16 ASCII characters, as from `openssl rand -hex 32`, or several such \
                            tokens with commas between them";
    let is_token = |token: &&str| {
        token.len() >= MIN_KEY_BYTES && token.bytes().all(|byte| matches!(byte, b' '..=b'~'))
    };
    // A comment must never become a token. A single line may be a token that begins with `#`.
    let is_comment = |line: &&str| {
        line.trim().starts_with(['#', ';']) && (value.contains('\n') || line.contains(' '))
    };
    let mut tokens: Vec<_> =
        value.lines().filter(|line| !is_comment(line)).flat_map(items).collect();
    if tokens.is_empty() || !tokens.iter().all(is_token) {
        if tokens.is_empty() || tokens.iter().any(|item| is_key(item)) {
            return Err(EXPECTED);
        }
        tokens.clear();
    }
    tokens.extend(Some(value).filter(is_token));
    tokens.sort_unstable();
    tokens.dedup();
    if tokens.is_empty() {
        Err(EXPECTED)
    } else {
        Ok(tokens.into_iter().map(str::to_owned).collect())
    }
}

fn is_file(value: &str) -> bool {
    let folders = ["./", "/etc/", "/mnt/", "/run/", "/secrets/", "/var/"];
    folders.iter().any(|folder| value.starts_with(folder)) || Path::new(value).is_file()
}

fn items(value: &str) -> Vec<&str> {
    value.split([',', ';', ' ', '\r', '\n']).filter(|item| !item.is_empty()).collect()
}

/// Returns whether a text looks like random bytes in hexadecimal or base64.
fn is_key(text: &str) -> bool {
    text.len() >= MIN_KEY_BYTES
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/=-_".contains(&byte))
}

fn is_placeholder(item: &str) -> bool {
    let is_name = |name: &str| {
        name.len() > 3 && name.bytes().all(|byte| matches!(byte, b'A'..=b'Z' | b'0'..=b'9' | b'_'))
    };
    let has_reference = item.split('$').skip(1).any(|after| {
        let name = after.trim_start_matches(['{', '(']).split(['}', ')', ':', '/', '@']).next();
        // A password may contain `$`.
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

    #[cfg(feature = "control")]
    #[test]
    fn a_value_may_have_several_tokens() {
        let [old, new] = ["a", "b"].map(|letter| letter.repeat(32));
        for separator in [",", ", ", " ", ";", "\r\n"] {
            let found = tokens(&format!("{old}{separator}{new}")).unwrap();
            assert!(found.contains(&old) && found.contains(&new), "{separator:?}");
        }
        assert!(tokens(&format!("{old},")).unwrap().contains(&old));
        assert!(tokens(&format!("{old},short")).is_err());
        assert_eq!(tokens(&format!("# the token of the admin\n#{old}\n{new}")).unwrap(), [&*new]);
        assert!(tokens(&format!("the token of the admin\n{new}")).is_err());
        assert!(tokens("# the token of the admin").is_err());
        assert_eq!(tokens("one token, with a comma").unwrap(), ["one token, with a comma"]);
    }
}
