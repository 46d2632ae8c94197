//! The faults of one simulation. Each simulation has only some of all faults, at its own rates, so that
//! frequent faults do not always hide rare ones.

use std::{num::NonZeroUsize, time::Duration};

use exosphere::proto::dice::Dice;
use exosphere::proto::{CoreLimits, Durability, History, LogLimits, TailLimits};

use super::fault_injection::FaultKind;

/// The faults of one simulation. A rate of zero means never.
#[derive(Clone, Debug)]
pub(super) struct FaultRates {
    /// Of a thousand frames, how many are lost although the link stays up.
    pub(super) drop: u64,
    /// Of a thousand frames, how many arrive twice.
    pub(super) duplicate: u64,
    /// Of a thousand frames, how many are overtaken by later frames of their lane.
    pub(super) reorder: u64,
    /// Of a thousand frames, how many take much longer than others.
    pub(super) delay: u64,
    /// True if frames of a closed link may arrive on the next one.
    pub(super) stale: bool,
    /// How long a side of a link waits for more data to write, in milliseconds.
    pub(super) coalesce: u64,
    /// The weights of the faults of nodes and links, in the order of `FaultKind::ALL`.
    pub(super) fault_weights: [u64; FaultKind::ALL.len()],
    /// Maximum time between two of these faults, in milliseconds.
    pub(super) every: u64,
    /// Maximum duration of a cut, in milliseconds.
    pub(super) longest_cut: u64,
    /// Of a thousand lost connections, how many the server notices late.
    pub(super) half_open: u64,
    /// Of a thousand lost connections, how many the server notices only when the traffic has stopped.
    pub(super) never_closed: u64,
    /// Of a thousand clients, how many poll.
    pub(super) polling: u64,
    /// Of a thousand connections, how many have a client that does not confirm what it receives.
    pub(super) deaf: u64,
    /// Maximum time that a client takes to confirm, in milliseconds.
    pub(super) late: u64,
    /// The weights of what clients do, in the order of `Action::ALL`.
    pub(super) action_weights: [u64; 16],
    /// Of a thousand steps of a handler, how many take long.
    pub(super) slow_handler: u64,
    /// How much of each topic is kept for later readers, if anything is.
    pub(super) history: Option<History>,
    /// How many nodes start together.
    pub(super) nodes: usize,
    /// True if the nodes have stores.
    pub(super) has_stores: bool,
    /// True if most pushes are calls to channels, as with an `App`.
    pub(super) has_channels: bool,
    /// The limits of the nodes.
    pub(super) limits: CoreLimits,
}

impl FaultRates {
    pub(super) fn draw(dice: &mut Dice) -> Self {
        let per_frame = |dice: &mut Dice, most| match dice.chance(250) {
            true => dice.between(1, most),
            false => 0,
        };
        let often = |dice: &mut Dice, likely, most| match dice.chance(likely) {
            true => dice.between(1, most),
            false => 0,
        };
        let nodes = dice.between(2, 5) as usize;
        let weight = |kind| match kind {
            FaultKind::Crash if nodes == 2 => dice.between(1, 5),
            FaultKind::PowerCut => often(dice, 250, 2),
            _ => often(dice, 400, 10),
        };
        let fault_weights = FaultKind::ALL.map(weight);
        Self {
            drop: per_frame(dice, 100),
            duplicate: per_frame(dice, 150),
            reorder: per_frame(dice, 200),
            delay: per_frame(dice, 100),
            stale: dice.chance(200),
            coalesce: dice.between(0, 40),
            fault_weights,
            every: dice.between(500, 4_000),
            longest_cut: dice.pick(&[1_000, 4_000, 8_000, 26_000]).unwrap_or(4_000),
            half_open: often(dice, 400, 600),
            never_closed: often(dice, 400, 600),
            polling: often(dice, 500, 600),
            deaf: often(dice, 300, 300),
            late: dice.pick(&[0, 30, 300, 3_000]).unwrap_or(0),
            action_weights: [
                40,                   // Publish
                often(dice, 600, 10), // PublishToSome
                often(dice, 600, 10), // Send
                often(dice, 500, 8),  // Join
                often(dice, 500, 6),  // Leave
                often(dice, 700, 8),  // Disconnect
                often(dice, 400, 6),  // Reattach
                often(dice, 300, 2),  // Close
                often(dice, 300, 2),  // GoAway
                often(dice, 300, 3),  // Burst
                often(dice, 700, 40), // Push
                often(dice, 250, 3),  // Share
                often(dice, 300, 6),  // Withdraw
                often(dice, 400, 20), // PublishOnce
                often(dice, 400, 10), // Schedule
                often(dice, 500, 15), // WriteMap
            ],
            slow_handler: often(dice, 500, 300),
            history: dice.chance(300).then(|| History {
                messages: dice.between(1, 6) as usize,
                bytes: 4_000,
                kept_for: dice.millis(2_000..5_000),
            }),
            nodes,
            has_stores: dice.chance(350),
            has_channels: dice.chance(500),
            limits: if dice.chance(250) { CoreLimits::default() } else { limits(dice) },
        }
    }
}

/// Returns small limits, which are soon reached.
fn limits(dice: &mut Dice) -> CoreLimits {
    let count = |number: u64| NonZeroUsize::new(number as usize).unwrap_or(NonZeroUsize::MIN);
    CoreLimits {
        log: LogLimits {
            messages: count(dice.pick(&[10, 20, 50, 1_000]).unwrap_or(50)),
            bytes: count(dice.pick(&[6_000, 20_000, 1_000_000]).unwrap_or(20_000)),
            unread_for: dice.millis(6_000..12_000),
            floor: dice.millis(1_000..3_000),
        },
        logs_bytes: dice.pick(&[10_000, 40_000, 10_000_000]).unwrap_or(40_000) as usize,
        tail: TailLimits {
            ops: count(dice.pick(&[8, 16, 64, 1_000]).unwrap_or(64)),
            bytes: count(dice.pick(&[4_000, 1_000_000]).unwrap_or(4_000)),
            stable_ops: dice.between(0, 8) as usize,
        },
        session_kept: dice.millis(2_000..5_000),
        dead_kept: Duration::from_secs(20),
        durability: match dice.below(4) {
            0 => Durability::Local,
            1 => Durability::Replicated(2),
            _ => Durability::Replicated(1),
        },
        at_once: count(dice.pick(&[1, 3, 10, 512]).unwrap_or(10)),
        ..CoreLimits::default()
    }
}
