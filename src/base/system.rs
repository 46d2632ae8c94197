//! All that differs between Linux, other Unix systems such as macOS, and Windows.
//!
//! Each function exists on every system, and says what it does where the system lacks something. So no other
//! module asks which system it runs on.

pub(crate) mod files;
#[cfg(target_os = "linux")]
mod linux_udp;
pub(crate) mod process;
pub(crate) mod tcp;
pub(crate) mod udp;
