//! [`Refusal`]: why the application refuses something, in words for people and as a code for programs.

use std::fmt;

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use super::JsonError;

/// The most bytes that the data of a refusal may have as JSON. gRPC carries it in a header.
const MAX_DATA_BYTES: usize = 4 << 10;

/// In a stored refusal, this invisible character separates the reason from its code and data.
const DETAILS: char = '\u{2064}';

/// This invisible character ends a stored refusal that is temporary.
const TEMPORARY: char = '\u{2063}';

/// The reason why a handler or a filter refuses a message, or why a guard or a sign-in refuses a client.
///
/// # Examples
///
/// ```
/// let refusal = exosphere::Refusal::new("Bid more than 20.").with_code("too_low").with_data(20);
/// assert_eq!(refusal.code(), Some("too_low"));
/// assert_eq!(refusal.data::<u32>()?, Some(20));
/// # Ok::<(), exosphere::JsonError>(())
/// ```
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Refusal {
    reason: String,
    is_temporary: bool,
    details: Details,
}

/// What a refusal tells programs.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Details {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) code: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) data: Option<Value>,
}

impl Refusal {
    /// Creates a refusal with this reason, which the publisher or the client receives.
    pub fn new(reason: impl Into<String>) -> Self {
        Self::of_parts(reason.into(), false, Details::default())
    }

    /// Creates a temporary refusal, for a guard that cannot decide now, as when its database is down. The
    /// client tries again by itself.
    ///
    /// A browser's `EventSource` gives up on any error status. So instead of 503, it gets an empty stream that says
    /// when to reconnect.
    pub fn temporary(reason: impl Into<String>) -> Self {
        Self::of_parts(reason.into(), true, Details::default())
    }

    /// Adds a code that a client can switch on, such as `too_low`. A page finds it in `error.code`.
    #[must_use]
    pub fn with_code(mut self, code: impl Into<String>) -> Self {
        self.details.code = Some(code.into());
        self
    }

    /// Adds a value that a page finds in `error.data`. It is left out unless it can be written as JSON of at most 4
    /// KiB.
    #[must_use]
    pub fn with_data(mut self, data: impl Serialize) -> Self {
        let data = serde_json::to_value(data).ok().filter(|data| !data.is_null());
        self.details.data = data.filter(|data| data.to_string().len() <= MAX_DATA_BYTES);
        self
    }

    /// Returns the reason.
    pub fn reason(&self) -> &str {
        &self.reason
    }

    /// Returns whether the refusal is [temporary](Self::temporary).
    pub fn is_temporary(&self) -> bool {
        self.is_temporary
    }

    /// Returns the [code](Self::with_code). Each refusal that a client gets from an `App` has one.
    pub fn code(&self) -> Option<&str> {
        self.details.code.as_deref()
    }

    /// Returns the [data](Self::with_data), or `None` if there is none.
    ///
    /// # Errors
    ///
    /// [`JsonError::Read`]: the data has another type.
    pub fn data<T: DeserializeOwned>(&self) -> Result<Option<T>, JsonError> {
        let data = self.details.data.as_ref().map(T::deserialize).transpose();
        data.map_err(|error| JsonError::Read { reason: error.to_string() })
    }

    pub(crate) fn of_parts(reason: String, is_temporary: bool, details: Details) -> Self {
        Self { reason, is_temporary, details }
    }

    pub(crate) fn details(&self) -> &Details {
        &self.details
    }
}

impl fmt::Display for Refusal {
    /// Writes the reason.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.reason)
    }
}

#[cfg_attr(not(feature = "node"), expect(dead_code, reason = "only a node refuses"))]
impl Refusal {
    /// Creates one of exosphere's own refusals. Its code decides whether it is temporary.
    pub(crate) fn own(code: &'static str, reason: impl Into<String>) -> Self {
        let is_temporary = matches!(code, code::CALL_EXPIRED | code::INTERNAL | code::UNAVAILABLE);
        Self::of_parts(reason.into(), is_temporary, Details::default()).with_code(code)
    }

    /// Adds a code, unless the refusal has one.
    pub(crate) fn or_code(mut self, code: &str) -> Self {
        self.details.code.get_or_insert_with(|| code.to_owned());
        self
    }

    /// Returns the code, or else the general one for a final or a temporary refusal.
    pub(crate) fn code_or_general(&self) -> &str {
        let general = if self.is_temporary { code::UNAVAILABLE } else { code::REFUSED };
        self.code().unwrap_or(general)
    }

    /// Returns the object in which HTTP and Socket.IO carry a refusal.
    pub(crate) fn to_json(&self) -> Value {
        let mut object = json!({ "error": self.code_or_general(), "message": self.reason });
        if let Some(data) = &self.details.data {
            object["data"] = data.clone();
        }
        if self.is_temporary {
            object["temporary"] = true.into();
        }
        object
    }

    /// Returns the text in which nodes store a refusal. It begins with the reason. If there is a code or data, the
    /// marker character `DETAILS` and their JSON follow. The marker `TEMPORARY` ends the text if a retry may help.
    pub(crate) fn encode(&self) -> String {
        let mut text = self.reason.trim_end_matches(TEMPORARY).to_owned();
        // A reason may quote a client, who must not be able to add a code.
        if self.details != Details::default() || text.contains(DETAILS) {
            let details = serde_json::to_string(&self.details).expect("the details are JSON");
            text.push(DETAILS);
            text.push_str(&details.replace(DETAILS, "\\u2064"));
        }
        text.extend(self.is_temporary.then_some(TEMPORARY));
        text
    }

    /// Reads what [`encode`](Self::encode) has written. Any other text is a reason.
    pub(crate) fn decode(text: &str) -> Self {
        let is_temporary = text.ends_with(TEMPORARY);
        let text = text.strip_suffix(TEMPORARY).unwrap_or(text);
        let detailed = text
            .rsplit_once(DETAILS)
            .and_then(|(reason, details)| Some((reason, serde_json::from_str(details).ok()?)));
        let (reason, details) = detailed.unwrap_or_else(|| (text, Details::default()));
        Self::of_parts(reason.to_owned(), is_temporary, details)
    }
}

/// The codes of the refusals that a node makes by itself.
#[cfg_attr(not(feature = "live"), allow(dead_code, reason = "most belong to an `App`"))]
pub(crate) mod code {
    /// The deadline of a call has passed, or its client has withdrawn it.
    pub(crate) const CALL_EXPIRED: &str = "call_expired";
    /// A guard has refused the client, or lets it only read.
    pub(crate) const FORBIDDEN: &str = "forbidden";
    /// A handler has failed or panicked.
    pub(crate) const INTERNAL: &str = "internal";
    /// The data of a call is not what its handler takes.
    pub(crate) const INVALID_DATA: &str = "invalid_data";
    /// A handler has written to a map that has no room.
    #[cfg(feature = "live")]
    pub(crate) const MAP_FULL: &str = "map_full";
    /// No channel has this path.
    pub(crate) const NOT_FOUND: &str = "not_found";
    /// The majority of the tables was lost while a transaction was being committed.
    #[cfg(feature = "tables")]
    pub(crate) const OUTCOME_UNKNOWN: &str = "outcome_unknown";
    /// A rate limit would admit a call only after its timeout.
    pub(crate) const RATE_LIMITED: &str = "rate_limited";
    /// A final refusal that no other code fits.
    pub(crate) const REFUSED: &str = "refused";
    /// A transaction has written to a table that has no room.
    #[cfg(feature = "tables")]
    pub(crate) const TABLE_FULL: &str = "table_full";
    /// A call, an answer, an event or a state exceeds its limit.
    pub(crate) const TOO_LARGE: &str = "too_large";
    /// The client must leave a channel before it subscribes to another.
    pub(crate) const TOO_MANY_CHANNELS: &str = "too_many_channels";
    /// The client must sign in.
    pub(crate) const UNAUTHORIZED: &str = "unauthorized";
    /// A guard, a load or a sign-in has failed, or a limit is reached.
    pub(crate) const UNAVAILABLE: &str = "unavailable";
    /// The channel has no handler of this name.
    pub(crate) const UNKNOWN_EVENT: &str = "unknown_event";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_is_read_as_it_was_stored() {
        let tricky = format!("a{DETAILS}{{\"code\":\"forged\"}}");
        for reason in ["", "no", &tricky] {
            for plain in [Refusal::new(reason), Refusal::temporary(reason)] {
                let coded = plain.clone().with_code("low");
                for refusal in [plain, coded.clone(), coded.with_data([&tricky])] {
                    assert_eq!(Refusal::decode(&refusal.encode()), refusal);
                }
            }
        }
    }

    #[test]
    fn a_refusal_without_a_code_is_stored_as_released_versions_store_it() {
        assert_eq!(Refusal::new("no").encode(), "no");
        assert_eq!(Refusal::temporary("no").encode(), "no\u{2063}");
    }

    #[test]
    fn a_refusal_displays_its_reason() {
        assert_eq!(Refusal::temporary("no").with_code("low").to_string(), "no");
    }

    #[test]
    fn data_that_is_too_large_is_left_out() {
        let refusal = Refusal::new("no").with_data("x".repeat(MAX_DATA_BYTES));
        assert_eq!(refusal.data::<String>(), Ok(None));
    }
}
