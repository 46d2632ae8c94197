//! Recognizes the names of parameters and headers whose values are credentials.

use percent_encoding::percent_decode_str;

/// Words for credentials, in the singular.
const CREDENTIALS: [&str; 36] = [
    "assertion",
    "auth",
    "authentication",
    "authn",
    "authorization",
    "authz",
    "bearer",
    "cert",
    "certificate",
    "cookie",
    "cred",
    "credential",
    "csrf",
    "grant",
    "hmac",
    "jwt",
    "key",
    "nonce",
    "oauth",
    "otp",
    "pass",
    "passphrase",
    "passwd",
    "password",
    "pin",
    "pwd",
    "saml",
    "secret",
    "sess",
    "session",
    "sid",
    "sig",
    "signature",
    "ticket",
    "token",
    "xsrf",
];

/// Words that may be joined to a credential word without a separator, as in `accesstoken` and `JSESSIONID`.
const COMPANION_WORDS: [&str; 16] = [
    "access", "admin", "api", "app", "client", "code", "hash", "id", "j", "login", "php",
    "private", "refresh", "secure", "user", "web",
];

/// Words that make `code` a credential if they are in the same name. `code` alone is a credential, too: that
/// of OAuth.
const SECRET_CODE_WORDS: [&str; 19] = [
    "access",
    "activation",
    "backup",
    "confirm",
    "confirmation",
    "device",
    "invitation",
    "invite",
    "join",
    "login",
    "mfa",
    "recovery",
    "reset",
    "security",
    "sms",
    "unlock",
    "user",
    "verification",
    "verifier",
];

/// Words that make `key` a plain key, and no credential, if they are in the same name.
const PLAIN_KEY_WORDS: [&str; 6] = ["cache", "foreign", "idempotency", "partition", "row", "sort"];

/// Words that mean a credential at the end of any word, as in `wstoken`.
const CREDENTIAL_SUFFIXES: [&str; 8] =
    ["auth", "credential", "jwt", "passphrase", "passwd", "password", "secret", "token"];

/// Headers and parameters that most clients send, and that hold no credentials. Checking their words would
/// take a large part of the time for a new connection.
const USUAL_NAMES: [&str; 27] = [
    "X-Atmosphere-Framework",
    "X-Atmosphere-TrackMessageSize",
    "X-Atmosphere-Transport",
    "X-Exosphere-Closes",
    "X-Exosphere-Cluster",
    "X-Exosphere-Parts",
    "X-Exosphere-Patient",
    "X-Exosphere-Position",
    "X-Exosphere-Postman",
    "X-Heartbeat-Server",
    "X-atmo-protocol",
    "accept",
    "accept-encoding",
    "accept-language",
    "cache-control",
    "connection",
    "host",
    "origin",
    "pragma",
    "referer",
    "sec-fetch-dest",
    "sec-fetch-mode",
    "sec-fetch-site",
    "sec-websocket-extensions",
    "sec-websocket-version",
    "upgrade",
    "user-agent",
];

/// The usual names that do count as credentials.
const USUAL_CREDENTIALS: [&str; 3] = ["X-Atmosphere-tracking-id", "cookie", "sec-websocket-key"];

/// The longest word that is checked, in bytes. All words for credentials are much shorter.
const MAX_WORD_BYTES: usize = 64;

/// Returns whether a name says that its value is a credential. It does if one of its words means a
/// credential. Words are separated by other characters, as in `access_token` and `X-Auth-Token`, or by
/// capital letters, as in `apiKey`.
pub(super) fn is_credential_name(name: &str) -> bool {
    !USUAL_NAMES.contains(&name) && (USUAL_CREDENTIALS.contains(&name) || has_credential_word(name))
}

/// Splits a name into words, and returns whether any of them means a credential.
///
/// A name that cannot be fully decoded counts as a credential. `key` does not count next to a word such as `cache`.
/// `code` counts only alone, or next to a word of `SECRET_CODE_WORDS`. The pair `tracking id` counts too.
fn has_credential_word(name: &str) -> bool {
    // Percent-encoding may hide a word.
    let Ok(name) = percent_decode_str(name).decode_utf8() else { return true };
    if name.contains('%') || name.eq_ignore_ascii_case("sec-websocket-protocol") {
        return true;
    }
    let segments = name.split(|c: char| !c.is_alphabetic()).filter(|word| !word.is_empty());
    let mut words = Vec::new();
    let mut whole_segments = Vec::new();
    for segment in segments {
        words.extend(split_at_capitals(segment));
        whole_segments.push(segment.to_lowercase());
    }
    let has_any_word = |wanted: &[&str]| words.iter().any(|word| wanted.contains(&&**word));
    let is_plain_key = has_any_word(&PLAIN_KEY_WORDS);
    let is_credential = |word: &String| match &**word {
        "key" | "keys" => !is_plain_key,
        word => is_credential(word) || word.strip_suffix('s').is_some_and(is_credential),
    };
    words.iter().chain(&whole_segments).any(is_credential)
        || has_any_word(&["code"]) && (words.len() == 1 || has_any_word(&SECRET_CODE_WORDS))
        || words.windows(2).any(|two| two == ["tracking", "id"])
}

/// Returns whether a word means a credential, alone or written together with other words.
fn is_credential(word: &str) -> bool {
    /// Returns whether `rest` is a concatenation of known words, at least one of which means a credential.
    /// `has_credential` is true if an earlier word already did.
    fn is_compound(rest: &str, has_credential: bool) -> bool {
        let continues_with = |words: &[&str], has_credential| {
            let mut rests = words.iter().filter_map(|word| rest.strip_prefix(word));
            rests.any(|rest| is_compound(rest, has_credential))
        };
        match rest {
            "" => has_credential,
            _ => {
                continues_with(&CREDENTIALS, true)
                    || continues_with(&COMPANION_WORDS, has_credential)
            }
        }
    }
    word.len() <= MAX_WORD_BYTES
        && (is_compound(word, false)
            || CREDENTIAL_SUFFIXES.iter().any(|ending| word.ends_with(ending)))
}

/// Splits letters into words, in lower case. Each word begins with a capital, or consists of capitals.
fn split_at_capitals(text: &str) -> Vec<String> {
    let letters: Vec<char> = text.chars().collect();
    let mut words = vec![String::new()];
    for (at, letter) in letters.iter().enumerate() {
        let is_first = at == 0;
        let follows_lowercase = !is_first && letters[at - 1].is_lowercase();
        // A capital before a lower-case letter begins a word, such as the K of `APIKey`.
        let precedes_lowercase = letters.get(at + 1).is_some_and(|next| next.is_lowercase());
        if letter.is_uppercase() && !is_first && (follows_lowercase || precedes_lowercase) {
            words.push(String::new());
        }
        words.last_mut().expect("`words` is never empty").extend(letter.to_lowercase());
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::dice::Dice;

    /// Words that do not mean credentials, though some of them contain a word that does.
    const PLAIN: [&str; 24] = [
        "author",
        "board",
        "compass",
        "concert",
        "design",
        "hotkeys",
        "keyboard",
        "keyword",
        "lang",
        "language",
        "monkey",
        "opinion",
        "page",
        "passenger",
        "postal",
        "product",
        "room",
        "secretary",
        "shipping",
        "signal",
        "status",
        "tokenizer",
        "user",
        "x",
    ];

    fn capitalized(word: &str) -> String {
        word[..1].to_uppercase() + &word[1..]
    }

    /// The same name in each style: as a variable, a header, a constant, a field and a type.
    fn styles(words: &[&str]) -> [String; 5] {
        let pascal: Vec<_> = words.iter().map(|word| capitalized(word)).collect();
        let camel = words[0].to_owned() + &pascal[1..].concat();
        let snake = words.join("_");
        [snake.to_uppercase(), snake, pascal.join("-"), camel, pascal.concat()]
    }

    #[test]
    fn names_that_skip_the_check_of_their_words_get_the_same_result() {
        for name in USUAL_NAMES.into_iter().chain(USUAL_CREDENTIALS) {
            assert_eq!(is_credential_name(name), has_credential_word(name), "{name}");
        }
    }

    /// Goal: in every style, a name is that of a credential exactly if one of its words means a credential.
    #[test]
    fn only_whole_words_mark_a_name_as_a_credential() {
        for seed in 0..2_000 {
            let mut dice = Dice::new(seed);
            let mut words: Vec<_> =
                (0..=dice.below(3)).map(|_| PLAIN[dice.below(PLAIN.len())]).collect();
            for name in styles(&words) {
                assert!(!is_credential_name(&name), "{name} is hidden, seed {seed}");
            }
            let credential = CREDENTIALS[dice.below(CREDENTIALS.len())];
            words.insert(dice.below(words.len() + 1), credential);
            for name in styles(&words) {
                assert!(is_credential_name(&name), "{name} is shown, seed {seed}");
            }
        }
    }

    #[test]
    fn credential_names_with_joined_or_ambiguous_words_are_recognized() {
        let credentials = [
            "JSESSIONID",
            "PHPSESSID",
            "accesstoken",
            "apikey",
            "APIKey",
            "authcode",
            "connect.sid",
            "code",
            "code_verifier",
            "device_code",
            "inviteCode",
            "key",
            "oauth2",
            "tokens",
            "ToKeN",
            "pass%77ord",
            "%ff",
            "X-Atmosphere-tracking-id",
            "trackingId",
            "sec-websocket-protocol",
        ];
        for name in credentials {
            assert!(is_credential_name(name), "{name}");
        }
        let plain = [
            "",
            "countryCode",
            "filter%5Bauthor%5D",
            "filter[author]",
            "id",
            "language_code",
            "sort_key",
            "user-id",
            "userAgent",
            "zipCode",
            "\u{e9}t\u{e9}",
            &"id".repeat(50_000),
        ];
        for name in plain {
            assert!(!is_credential_name(name), "{name:.80}");
        }
    }
}
