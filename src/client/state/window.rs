//! [`Window`]: the part of a long list that a client has, from one cursor to the newest row.

use crate::proto::wire::rows::{Rows, WINDOW_ROWS};

/// Where the window of a state begins. A state that is no list passes through unchanged.
pub(super) struct Window<S> {
    /// The lowest cursor that belongs to the window, if there may be older rows.
    pub(super) start: Option<i64>,
    /// How many rows the first load brings.
    pub(super) first_rows: usize,
    list: Option<Box<dyn List<S>>>,
}

/// What a window does with its rows, whatever their type is.
trait List<S>: Send {
    fn count(&self, rows: &S) -> usize;

    /// Keeps the newest `most` rows from `start` on, and returns the new start.
    fn trim(&self, rows: &mut S, start: Option<i64>, most: usize) -> Option<i64>;

    fn prepend(&self, rows: &mut S, page: S);
}

impl<R> List<Vec<R>> for fn(&R) -> i64 {
    fn count(&self, rows: &Vec<R>) -> usize {
        rows.len()
    }

    fn trim(&self, rows: &mut Vec<R>, start: Option<i64>, most: usize) -> Option<i64> {
        let start = start.max((rows.len() > most).then(|| self(&rows[rows.len() - most])));
        rows.retain(|row| Some(self(row)) >= start);
        start
    }

    fn prepend(&self, rows: &mut Vec<R>, page: Vec<R>) {
        rows.splice(..0, page);
    }
}

impl<R: 'static> Window<Vec<R>> {
    pub(super) fn of_list(first_rows: usize, cursor: fn(&R) -> i64) -> Self {
        Self {
            start: None,
            first_rows: first_rows.clamp(1, WINDOW_ROWS),
            list: Some(Box::new(cursor)),
        }
    }
}

impl<S> Window<S> {
    pub(super) fn whole() -> Self {
        Self { start: None, first_rows: Rows::FIRST_PAGE.count(), list: None }
    }

    /// Keeps at most the newest `most` rows of a list, and at least one.
    pub(super) fn trim(&mut self, rows: &mut S, most: usize) {
        if let Some(list) = &self.list {
            self.start = list.trim(rows, self.start, most.max(1));
        }
    }

    pub(super) fn prepend(&mut self, rows: &mut S, page: S, start: Option<i64>) {
        if let Some(list) = &self.list {
            list.prepend(rows, page);
            self.start = start;
        }
    }

    pub(super) fn is_list(&self) -> bool {
        self.list.is_some()
    }

    pub(super) fn count(&self, rows: &S) -> usize {
        self.list.as_ref().map_or(0, |list| list.count(rows))
    }

    /// Returns how many older rows the window can take.
    pub(super) fn room(&self, rows: &S) -> usize {
        if self.start.is_some() && self.list.is_some() {
            WINDOW_ROWS.saturating_sub(self.count(rows))
        } else {
            0
        }
    }
}
