//! What the release `c314758e` added to the public interface: what compiled with it must compile with this version.
//!
//! The macros are those of `b0ac285.rs`. Never take a line away: give a better function beside the old one instead.

#![allow(
    deprecated,
    irrefutable_let_patterns,
    unused,
    clippy::all,
    clippy::pedantic,
    clippy::restriction,
    reason = "only the compiler reads this"
)]

use std::{
    error::Error as StdError,
    fmt::{Debug, Display},
    time::Duration,
};

use exosphere::*;
use futures_core::Stream;
use serde::{Serialize, de::DeserializeOwned};

#[path = "c314758e/readme.rs"]
mod readme;

// Licences.
signatures! {
    Builder::wait_for_seat: fn(this: Builder, waits: bool) -> Builder;
    Node::install_license: fn(this: &Node, token: impl AsRef<[u8]>) -> Result<License, InstallError>;
    Node::license_changes: fn(this: &Node) -> LicenseChanges;
    Node::licensing: fn(this: &Node) -> Option<report::LicensingReport>;
    LicenseChanges::next: fn(this: &mut LicenseChanges) -> impl Future<Output = Option<Option<License>>> + Send;
}

// Sign-in and rights.
signatures! {
    Builder::cookie_domain: fn(this: Builder, domain: impl Into<String>) -> Builder;
    socketio::SocketIo::auth_token: fn(this: socketio::SocketIo, is_on: bool) -> socketio::SocketIo;
    sim::Builder::remember_access: fn(this: sim::Builder, time: Duration) -> sim::Builder;
}

fields! {
    Grant { issued_ms: Option<u64>, spare_nodes: u32 };
    report::ClusterReport { vanished: Vec<String>, licensing: Option<report::LicensingReport> };
    report::LicenseReport { state: String, spare_nodes: u32, issued_ms: Option<u64> };
    report::LicensingReport { license: Option<report::LicenseReport>, next: Option<report::LicenseReport>,
        covered_until: Option<u64>, seats: u32, spare_seats: u32, used: u32, peak: u32, standbys: Vec<String>,
        refusals: u64, recent_refusals: Vec<report::RefusedNodeReport> };
    report::NodeReport { licensing: Option<report::LicensingReport> };
    report::RefusedNodeReport { node: String, address: String, at_ms: u64 };
}

variants! {
    InstallError { Unlimited, Invalid { 0: InvalidLicense }, NotInForce { 0: NotInForce }, Superseded { id: String },
        TooManyLater };
    StartError { InvalidCookieDomain { domain: String } };
}

implements! {
    Clone | Debug | Display | Eq | PartialEq | Send | StdError | Sync | Unpin: InstallError;
    From<InvalidLicense> | From<NotInForce>: InstallError;
    Debug | Send | Sync | Unpin: LicenseChanges;
    Clone | Debug | Default | DeserializeOwned | PartialEq | Send | Serialize | Sync | Unpin: report::LicensingReport,
        report::RefusedNodeReport;
}

impls! {
    LicenseChanges: Stream<Item = Option<License>>;
}
