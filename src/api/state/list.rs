//! Cuts the window that a client has asked for out of the rows that the application has loaded.

use std::{cmp::Reverse, collections::HashMap};

use serde_json::value::RawValue;

use super::MAX_BYTES;
use crate::proto::wire::rows::Rows;

/// Encodes one page of a list: the newest rows of the array `json` that fit the `wanted` count and the size limit.
/// `cursor` names the integer field that orders the rows.
///
/// Returns the JSON fields `state` (the rows, oldest first), `cursor` and, if there may be older rows, `start` (the
/// lowest cursor value that the page covers). The error says what is wrong with the rows.
pub(super) fn window(json: &str, cursor: &str, wanted: Rows) -> Result<String, String> {
    let all: Option<Vec<&RawValue>> =
        serde_json::from_str(json).map_err(|_| "the rows of a list must be an array")?;
    let mut rows = Vec::new();
    for row in all.unwrap_or_default() {
        let at = cursor_of(row, cursor).ok_or_else(|| {
            format!("each row needs a field {cursor:?} with an integer that fits an `i64`")
        })?;
        // After a query that has a limit and other bounds, the window would lack rows.
        if !(wanted.first..=wanted.last).contains(&at) {
            return Err(format!(
                "the row {at} was not asked for: load only those of the argument `Rows`"
            ));
        }
        rows.push((at, row.get()));
    }
    rows.sort_unstable_by_key(|(at, _)| Reverse(*at));
    if let Some(pair) = rows.windows(2).find(|pair| pair[0].0 == pair[1].0) {
        return Err(format!("two rows have {} as {cursor:?}, which must be unique", pair[0].0));
    }
    let mut bytes = 1_024; // For the other fields.
    let fitting = rows.iter().take(wanted.count()).take_while(|(_, row)| {
        bytes += row.len() + 1;
        bytes <= MAX_BYTES
    });
    // A single row that is too large is an error, and no empty page.
    let count = fitting.count().max(1).min(rows.len());
    let start = if count < rows.len() { rows[count - 1].0 } else { wanted.first };
    let start = if start == i64::MIN { String::new() } else { format!(r#","start":{start}"#) };
    let kept: Vec<_> = rows[..count].iter().rev().map(|(_, row)| *row).collect();
    Ok(format!(
        r#""state":[{}],"cursor":{}{start}"#,
        kept.join(","),
        serde_json::Value::from(cursor)
    ))
}

fn cursor_of(row: &RawValue, cursor: &str) -> Option<i64> {
    let fields: HashMap<String, &RawValue> = serde_json::from_str(row.get()).ok()?;
    fields.get(cursor)?.get().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cut(json: &str, wanted: &str) -> Result<String, String> {
        window(json, "n", Rows::parse(wanted).unwrap())
    }

    #[test]
    fn a_window_has_the_newest_rows_in_order_and_says_where_it_starts() {
        let rows = r#"[{"n":5},{"n":2},{"n":9}]"#;
        assert_eq!(
            cut(rows, ",,2").unwrap(),
            r#""state":[{"n":5},{"n":9}],"cursor":"n","start":5"#
        );
        assert!(cut(rows, ",,3").unwrap().ends_with(r#""cursor":"n""#));
        assert!(cut(rows, "1,,3").unwrap().ends_with(r#""start":1"#));
        assert_eq!(cut("null", ",,3").unwrap(), r#""state":[],"cursor":"n""#);
        let text = "x".repeat(MAX_BYTES / 2);
        let large = format!(r#"[{{"n":1,"t":"{text}"}},{{"n":2,"t":"{text}"}}]"#);
        assert!(cut(&large, ",,9").unwrap().ends_with(r#""start":2"#));
    }

    #[test]
    fn rows_that_could_leave_a_hole_are_an_error() {
        for (rows, why) in [
            ("{}", "array"),
            (r#"[{"n":"1"}]"#, "integer"),
            (r#"[{"n":1},{"n":1}]"#, "unique"),
            (r#"[{"n":8}]"#, "`Rows`"),
        ] {
            assert!(cut(rows, ",7,5").unwrap_err().contains(why), "{rows}");
        }
    }
}
