//! Nodes that form a cluster, fail, return, restart and are upgraded. Most of them are real processes.

#[cfg(all(unix, feature = "nats", feature = "redis"))]
mod backplane;
mod balancers;
#[cfg(all(unix, feature = "client", feature = "control", feature = "nats", feature = "redis"))]
mod bridges;
#[cfg(all(unix, feature = "nats", feature = "redis"))]
#[path = "../support/certificates.rs"]
mod certificates;
#[cfg(feature = "sim")]
mod clocks;
mod damage;
mod deploys;
#[cfg(all(feature = "client", feature = "sim"))]
mod fail_stop;
mod failover;
#[cfg(feature = "client")]
mod first_steps;
#[cfg(target_os = "linux")]
mod full_volume;
mod growth;
mod leases;
mod license;
mod load;
mod members;
#[cfg(target_os = "linux")]
mod networks;
#[cfg(all(unix, feature = "nats", feature = "redis"))]
mod outages;
mod own;
mod program;
mod readiness;
mod released_stores;
#[cfg(all(unix, feature = "client"))]
mod rollout;
#[cfg(unix)]
mod signals;
mod store;
mod strangers;
mod upgrade;
#[cfg(all(unix, feature = "cli", feature = "control"))]
mod vendor;
