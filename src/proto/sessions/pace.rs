//! The pace at which a node that drains sends its clients to other nodes.

use std::{num::NonZeroU32, time::Duration};

/// The pace at which a node that [drains](crate::Node::drain) sends its clients to other nodes.
///
/// Each client costs its new node a handshake, so the other nodes must be able to bear the burst.
/// Defaults to [`Grace`](Self::Grace) of 20 s. Only at that pace, a drain also waits for each running handler of an
/// `App`, which may take 25 s, and begins only once a peer has caught up.
///
/// # Examples
///
/// A supervisor kills the process 90 s after it asked it to end:
///
/// ```
/// use std::time::Duration;
///
/// use exosphere::Pace;
///
/// let pace = Pace::Grace(Duration::from_secs(85));
/// assert!(pace.turn(999_999, 1_000_000) < Duration::from_secs(60));
/// ```
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Pace {
    /// This many clients a second, however long the drain takes.
    PerSecond(NonZeroU32),
    /// All clients within this time, one after the other.
    Within(Duration),
    /// All clients are gone within this time, however many there are. The node sends away
    /// 200 clients a second, or as many as it takes to send all of them within two thirds of the
    /// time. The last third is a reserve for slow clients, and for data that the peers still lack.
    /// While that data still flows, the drain goes on beyond this time, for at most ten minutes.
    Grace(Duration),
}

impl Pace {
    /// Returns how long after the start of the drain client `number` of `total` is sent away.
    ///
    /// `Grace` spreads the clients over at most two thirds of its time. The last third is a reserve for slow clients,
    /// and for data that the peers still lack.
    pub fn turn(self, number: usize, total: usize) -> Duration {
        let number = u32::try_from(number).unwrap_or(u32::MAX);
        let total = u32::try_from(total).unwrap_or(u32::MAX).max(1);
        match self {
            Self::PerSecond(clients) => Duration::from_secs(1) * number / clients.get(),
            Self::Within(time) => (time / total).saturating_mul(number),
            Self::Grace(time) => {
                let between = (time / 3 * 2 / total).min(DEFAULT_INTERVAL);
                between.saturating_mul(number)
            }
        }
    }
}

impl Default for Pace {
    fn default() -> Self {
        Self::Grace(Duration::from_secs(20))
    }
}

/// The time between two clients if there is enough time for all. This makes 200 clients a second.
const DEFAULT_INTERVAL: Duration = Duration::from_millis(5);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drain_sends_clients_away_at_even_intervals() {
        let second = Duration::from_secs(1);
        let ten = Pace::PerSecond(NonZeroU32::new(10).unwrap());
        assert_eq!(
            [0, 1, 25].map(|number| ten.turn(number, 26)),
            [Duration::ZERO, second / 10, second * 5 / 2]
        );
        let within = Pace::Within(second * 8);
        assert_eq!(
            [0, 1, 3].map(|number| within.turn(number, 4)),
            [Duration::ZERO, second * 2, second * 6]
        );
        assert_eq!(within.turn(0, 0), Duration::ZERO);
        assert!(Pace::default().turn(usize::MAX, usize::MAX) > second);
    }

    #[test]
    fn a_drain_fits_into_its_grace_time_for_any_number_of_clients() {
        let second = Duration::from_secs(1);
        for (grace, total) in [(20, 1), (20, 5_700), (20, 100_000), (25, 1_000_000), (1, 3)] {
            let last = Pace::Grace(second * grace).turn(total - 1, total);
            assert!(last <= second * grace * 2 / 3, "{total} in {grace} s: {last:?}");
        }
        let few = Pace::default().turn(199, 200);
        assert_eq!(few, second * 199 / 200, "a few clients leave soon, at full pace");
        assert!(Pace::default().turn(99_999, 100_000) < second * 20, "so does the default");
        assert_eq!(Pace::Grace(Duration::ZERO).turn(9, 10), Duration::ZERO);
    }
}
