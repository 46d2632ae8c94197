//! Goal: the nodes report what is so, and no store makes work happen twice.
//!
//! Method: each seed runs two to five machines with stores, a job, timers and a device that calls. They crash, are
//! replaced, deployed and split, lose their power, and start in any order from disks of any age. The rules:
//!
//! - **honest:** within 30 s, each node reports exactly the members that it lacks, and warns of them. A deploy reports
//!   none, and once all is well, no warning remains.
//! - **once:** no call runs after its answer, and no timer fires twice.
//! - **held:** an old disk begins no job on its own. A last survivor does, unless it is a minority.
//! - **minimum:** in a minority or below a lasting minimum, a node is not ready, and begins nothing after the time to notice.
//!
//! The stores are real, so the times of a seed's steps vary a little.

mod handlers;
mod minorities;
mod power_cuts;
mod site;
mod story;

use crate::{check_seeds, simulate, variable};

const TEST: &str = "honest::nodes_report_what_is_so_and_no_store_repeats_work";

const COUNTED: &[&str] =
    &["crashes", "deploys", "restarts", "splits", "old_disks", "survivors", "minimums", "stops"];

#[test]
#[ignore = "full tier: slow"]
fn nodes_report_what_is_so_and_no_store_repeats_work() {
    match variable("SEED") {
        Some(seed) => {
            simulate(seed, async |dice| story::run(seed, dice).await).lock().log.conclude()
        }
        None => check_seeds(TEST, 6, COUNTED, &[]),
    }
}
