//! What a node keeps of licences across a restart.

use std::fmt;

const DECISIONS: &str = "decisions ";
const PEAKS: &str = "peaks ";

/// The cluster's tokens, the decisions of its operators and its peaks, all unchecked.
///
/// As text, each token has a line, and so have the other two. A stored file may lack those two.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct SavedLicenses {
    pub(crate) tokens: Vec<String>,
    pub(crate) decisions: String,
    pub(crate) peaks: String,
}

impl SavedLicenses {
    /// Parses the store's licence file. One prefixed line holds the operators' decisions to install or remove licences,
    /// and one the peak numbers of nodes. Every other line is a licence token, which is not verified here.
    pub(crate) fn read(text: &str) -> Self {
        let mut saved = Self::default();
        for line in text.lines() {
            if let Some(decisions) = line.strip_prefix(DECISIONS) {
                saved.decisions = decisions.to_owned();
            } else if let Some(peaks) = line.strip_prefix(PEAKS) {
                saved.peaks = peaks.to_owned();
            } else {
                saved.tokens.push(line.to_owned());
            }
        }
        saved
    }
}

impl fmt::Display for SavedLicenses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for token in &self.tokens {
            writeln!(f, "{token}")?;
        }
        writeln!(f, "{DECISIONS}{}\n{PEAKS}{}", self.decisions, self.peaks)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_of_a_released_version_is_read_and_so_is_todays() {
        let mut saved = SavedLicenses::read("EXO1.a.b\nEXO1.c.d\n");
        assert_eq!(saved.tokens, ["EXO1.a.b", "EXO1.c.d"]);
        saved.decisions = "-00000000000000aa@1".to_owned();
        saved.peaks = r#"[["7",5,3]]"#.to_owned();
        assert_eq!(SavedLicenses::read(&saved.to_string()), saved);
    }
}
