//! [`Rows`]: which part of a long list a client asks for.

/// The header that has `FIRST,LAST,LIMIT`. An empty bound is open.
pub(crate) const ROWS_HEADER: &str = "x-exosphere-rows";

/// The most rows of a window. Beyond that, the oldest ones leave it.
pub(crate) const WINDOW_ROWS: usize = 5_000;

/// The rows of a list that a load must return: the newest `limit` ones whose cursors are from `first` to `last`.
///
/// In SQL: `WHERE n BETWEEN $first AND $last ORDER BY n DESC LIMIT $limit`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Rows {
    /// The lowest cursor, or `i64::MIN`.
    pub first: i64,
    /// The highest cursor, or `i64::MAX`.
    pub last: i64,
    /// From 1 to 5,001. It is one more than the client gets, which shows whether there are older rows.
    pub limit: i64,
}

impl Rows {
    /// The rows for a client that does not ask for particular ones.
    pub(crate) const FIRST_PAGE: Self = Self::newest(50);

    pub(crate) const fn newest(count: usize) -> Self {
        Self { first: i64::MIN, last: i64::MAX, limit: count as i64 + 1 }
    }

    /// Parses the value of the header `ROWS_HEADER`, `<first>,<last>,<count>`: the lowest and the highest cursor of the
    /// wanted rows, and their number. An empty cursor means no bound. Returns `None` if the text is invalid.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut parts = text.splitn(3, ',');
        let mut bound = |open| {
            parts
                .next()
                .and_then(|part| if part.is_empty() { Some(open) } else { part.parse().ok() })
        };
        let first = bound(i64::MIN)?;
        let last = bound(i64::MAX)?;
        let count = parts.next()?.parse().ok().filter(|count| (1..=WINDOW_ROWS).contains(count))?;
        Some(Self { first, last, ..Self::newest(count) })
    }

    pub(crate) fn header(self) -> String {
        format!("{},{},{}", self.first, self.last, self.count())
    }

    /// Returns how many rows the client gets at most.
    pub(crate) const fn count(self) -> usize {
        self.limit as usize - 1
    }

    /// Returns whether these are older rows, which do not reach the newest one.
    pub(crate) const fn is_page(self) -> bool {
        self.last != i64::MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_asks_for_a_limited_number_of_rows() {
        assert_eq!(Rows::parse(",,50"), Some(Rows::FIRST_PAGE));
        assert_eq!(Rows::parse(&Rows::FIRST_PAGE.header()), Some(Rows::FIRST_PAGE));
        assert_eq!(Rows::parse("-3,9,2"), Some(Rows { first: -3, last: 9, limit: 3 }));
        for text in ["", ",,", ",,0", ",,-1", ",,5001", "a,,1", ",,1,1", "1,2"] {
            assert_eq!(Rows::parse(text), None, "{text}");
        }
    }
}
