//! The most nodes that have served at once under each of the last licences.

use std::fmt;

use super::License;

/// For how many licences the peak is kept. At the limit, the one that took effect first is forgotten.
const MAX_PEAKS: usize = 5;

/// How much of an id is kept, so that all peaks fit into one entry of gossip.
const MAX_ID_CHARS: usize = 64;

/// The peak of each licence, the oldest first.
///
/// As text, it is a JSON array of `[id, since_ms, peak]`.
#[derive(Debug, Default)]
pub(crate) struct Peaks(Vec<Peak>);

/// The peak of one licence.
#[derive(Clone, Debug)]
pub(crate) struct Peak {
    /// The licence's id.
    pub(crate) license: String,
    /// When the licence took effect.
    pub(crate) since_ms: u64,
    pub(crate) peak: u32,
}

impl Peaks {
    /// Records that `peak` nodes have served at once under a licence, which is in force at `now_ms`.
    pub(crate) fn note(&mut self, license: &License, peak: u32, now_ms: u64) {
        self.add(license.id(), now_ms, peak);
    }

    /// Adds the peaks in a peer's or a store's text. An invalid text is ignored.
    pub(crate) fn merge(&mut self, text: &str) {
        let peaks: Vec<(String, u64, u32)> = serde_json::from_str(text).unwrap_or_default();
        for (id, since_ms, peak) in peaks {
            self.add(&id, since_ms, peak);
        }
    }

    /// Returns the peak of a licence, or 0.
    pub(crate) fn of(&self, license: &License) -> u32 {
        let id = shortened(license.id());
        self.0.iter().find(|known| known.license == id).map_or(0, |known| known.peak)
    }

    /// Returns the peaks of all licences except `current`, the latest first.
    pub(crate) fn except(&self, current: Option<&License>) -> Vec<Peak> {
        let current = current.map(|license| shortened(license.id()));
        let others = self.0.iter().filter(|known| Some(&known.license) != current.as_ref());
        others.rev().cloned().collect()
    }

    /// Records that up to `peak` nodes have served under the licence `id` since `since_ms`. A known licence keeps the
    /// higher count and the earlier time. Beyond `MAX_PEAKS` licences, the oldest is forgotten.
    fn add(&mut self, id: &str, since_ms: u64, peak: u32) {
        let license = shortened(id);
        match self.0.iter_mut().find(|known| known.license == license) {
            Some(known) => {
                known.since_ms = known.since_ms.min(since_ms);
                known.peak = known.peak.max(peak);
            }
            None => self.0.push(Peak { license, since_ms, peak }),
        }
        self.0.sort_by_key(|known| known.since_ms);
        if self.0.len() > MAX_PEAKS {
            self.0.remove(0);
        }
    }
}

impl fmt::Display for Peaks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let peaks: Vec<_> =
            self.0.iter().map(|known| (&known.license, known.since_ms, known.peak)).collect();
        f.write_str(&serde_json::to_string(&peaks).expect("peaks have only texts and numbers"))
    }
}

/// Returns the start of an id, in characters that take at most two bytes in JSON.
fn shortened(id: &str) -> String {
    let plain = |c: char| if c.is_control() || c.len_utf8() > 2 { '?' } else { c };
    id.chars().take(MAX_ID_CHARS).map(plain).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_peaks_are_kept_and_fit_into_gossip() {
        let mut peaks = Peaks::default();
        for number in 0..9 {
            let id = format!("{number}{}", "\"\u{1f600}\n\u{e9}".repeat(99));
            peaks.add(&id, u64::MAX - 9 + number, u32::MAX);
        }
        assert!(peaks.to_string().len() <= License::MAX_BYTES);
        let mut peer = Peaks::default();
        peer.merge("damaged");
        peer.merge(&peaks.to_string());
        let first = |peak: &Peak| peak.license.chars().next().unwrap();
        assert_eq!(peer.except(None).iter().map(first).collect::<String>(), "87654");
    }
}
