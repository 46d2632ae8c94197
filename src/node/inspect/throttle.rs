//! Keeps the queries of operators from taking the core's lock too often.

use std::time::{Duration, Instant};

use crate::{base::clock, hub::Hub, id::SessionId, proto::Core};

/// The time between the starts of two inspections (reads of the core for a report), as a multiple of the first
/// one's duration. So inspections take at most a fifth of a node's time, however many there are.
const PERIOD: u32 = 5;

/// The cap on an inspection's measured duration. A longer one probably means that the process was paused.
const MAX_INSPECTION: Duration = Duration::from_millis(500);

/// A pause between inspections of up to this length is skipped, and added to the next pause.
const MIN_PAUSE: Duration = Duration::from_millis(2);

/// When the next inspection may begin. The caller that is next in line holds the lock until then.
#[derive(Debug, Default)]
pub(in crate::node) struct InspectionThrottle(tokio::sync::Mutex<Option<Instant>>);

impl InspectionThrottle {
    /// Calls `read` under the core's lock for an operator's query. Spaces such queries out, so that they leave the lock
    /// to clients. If `session` is set, the core first records all that was delivered to it, so `read` sees its true
    /// position.
    pub(super) async fn read<T>(
        &self,
        hub: &Hub,
        session: Option<SessionId>,
        read: impl FnOnce(&Core) -> T,
    ) -> T {
        let mut next_query_at = self.0.lock().await;
        if let Some(next_query_at) = *next_query_at
            && next_query_at > clock::now() + MIN_PAUSE
        {
            tokio::time::sleep_until(next_query_at.into()).await;
        }
        hub.read_after_loan(session, |core| {
            let began = clock::now();
            let seen = read(core);
            let ended = clock::now();
            *next_query_at = Some(next_start(*next_query_at, began, ended));
            seen
        })
    }
}

/// Returns the earliest start of the next inspection. `due` was the earliest start of the one that just ended.
fn next_start(due: Option<Instant>, began: Instant, ended: Instant) -> Instant {
    let took = ended.saturating_duration_since(began).min(MAX_INSPECTION);
    let last = ended.checked_sub(took).unwrap_or(ended);
    due.map_or(last, |due| due.max(last)) + took * PERIOD
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn back_to_back_inspections_are_throttled_to_a_fifth_of_the_time() {
        const LOOK: Duration = Duration::from_micros(100);
        let start = clock::now();
        let (mut now, mut due, mut looked) = (start, None, Duration::ZERO);
        for _ in 0..10_000 {
            // Pauses that are too short to sleep accumulate.
            now = due.filter(|&due| due > now + MIN_PAUSE).unwrap_or(now);
            due = Some(next_start(due, now, now + LOOK));
            now += LOOK;
            looked += LOOK;
        }
        let share = looked.as_secs_f64() / (now - start).as_secs_f64();
        assert!((0.19..0.21).contains(&share), "{share}");
    }

    #[test]
    fn the_pause_after_a_very_long_inspection_is_capped() {
        let start = clock::now();
        let due = next_start(None, start, start + Duration::from_secs(9));
        assert_eq!(due - (start + Duration::from_secs(9)), MAX_INSPECTION * (PERIOD - 1));
    }
}
