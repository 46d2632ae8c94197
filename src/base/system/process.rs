//! The process: the name of its host, its limit of open files, and the signals that stop it.

#[cfg(unix)]
pub(crate) use self::unix::*;
#[cfg(windows)]
pub(crate) use self::windows::*;

/// The two signals that ask a process to stop: Ctrl-C, and SIGTERM or, on Windows, Ctrl-Break.
pub(crate) struct StopSignals {
    interrupt: Interrupt,
    terminate: Terminate,
}

impl StopSignals {
    /// Starts to listen. From now on, these signals no longer end the process.
    pub(crate) fn listen() -> Self {
        Self::try_listen().expect("a process may handle these signals")
    }

    /// Waits for the next signal. Returns the exit code by which a shell reports a process that it has ended.
    pub(crate) async fn next(&mut self) -> i32 {
        tokio::select! {
            _ = self.terminate.recv() => 143,
            _ = self.interrupt.recv() => 130,
        }
    }
}

#[cfg(unix)]
mod unix {
    use std::io;

    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    use tokio::signal::unix::{Signal, SignalKind, signal};

    use super::StopSignals;
    use crate::base::logging::{info, warn};

    pub(super) type Interrupt = Signal;
    pub(super) type Terminate = Signal;

    impl StopSignals {
        pub(super) fn try_listen() -> io::Result<Self> {
            let terminate = signal(SignalKind::terminate())?;
            Ok(Self { interrupt: signal(SignalKind::interrupt())?, terminate })
        }
    }

    /// Returns the name of this machine.
    pub(crate) fn host_name() -> Option<String> {
        Some(rustix::system::uname().nodename().to_string_lossy().into_owned())
    }

    /// Returns how many files and sockets the process may have open, if there is a limit.
    #[cfg(feature = "control")]
    pub(crate) fn max_open_files() -> Option<u64> {
        getrlimit(Resource::Nofile).current
    }

    /// Raises the number of files that the process may have open to the most that the system allows.
    pub(crate) fn raise_open_files() {
        let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
        let is_lower = current.is_some_and(|soft| maximum.is_none_or(|hard| soft < hard));
        if !is_lower {
            return;
        }
        match setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }) {
            Ok(()) => info!(from = ?current, to = ?maximum, "raised the limit of open files"),
            Err(error) => {
                warn!(%error, ?current, "cannot raise the limit of open files: set it with `ulimit -n`")
            }
        }
    }
}

#[cfg(windows)]
mod windows {
    use std::{env, io};

    use tokio::signal::windows::{CtrlBreak, CtrlC, ctrl_break, ctrl_c};

    use super::StopSignals;

    pub(super) type Interrupt = CtrlC;
    pub(super) type Terminate = CtrlBreak;

    impl StopSignals {
        pub(super) fn try_listen() -> io::Result<Self> {
            Ok(Self { interrupt: ctrl_c()?, terminate: ctrl_break()? })
        }
    }

    pub(crate) fn host_name() -> Option<String> {
        env::var("COMPUTERNAME").ok()
    }

    /// Returns `None`: Windows has no such limit.
    #[cfg(feature = "control")]
    pub(crate) fn max_open_files() -> Option<u64> {
        None
    }

    pub(crate) fn raise_open_files() {}
}
