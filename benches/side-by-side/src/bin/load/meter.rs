//! Processor time, memory and instructions of the processes under test.

use std::{fs, io, net::TcpStream, os::fd::AsRawFd, time::Duration};

use perf_event::{Builder, Counter, events::Hardware};
use rustix::{
    process::{Resource, Rlimit, getrlimit, setrlimit},
    time::{ClockId, clock_gettime},
};

/// Returns the time since the machine started.
pub(crate) fn now() -> Duration {
    read(ClockId::Monotonic)
}

/// Returns the time since 1970.
pub(crate) fn unix_time() -> Duration {
    read(ClockId::Realtime)
}

fn read(clock: ClockId) -> Duration {
    let time = clock_gettime(clock);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Allows as many open files as the system permits.
pub(crate) fn raise_file_limit() -> io::Result<()> {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    Ok(setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?)
}

/// Returns the memory of processes in bytes. Each page counts once, however many of them share it.
pub(crate) fn memory_bytes(pids: &[u32]) -> u64 {
    let kib = pids.iter().filter_map(|pid| {
        let memory = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).ok()?;
        let line = memory.lines().find_map(|line| line.strip_prefix("Pss:"))?;
        line.split_whitespace().next()?.parse::<u64>().ok()
    });
    kib.sum::<u64>() << 10
}

/// Returns the ids of all threads of processes.
fn threads(pids: &[u32]) -> Vec<(u32, i32)> {
    let of = |&pid: &u32| {
        let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
        threads.filter_map(move |thread| Some((pid, thread.file_name().to_str()?.parse().ok()?)))
    };
    pids.iter().flat_map(of).collect()
}

/// Returns how long the threads of processes ran, and how often they were scheduled.
///
/// `/proc/PID/stat` has the time, too, but only in hundredths of a second.
fn scheduled(pids: &[u32]) -> (Duration, u64) {
    let of = |(pid, thread)| {
        let stat = fs::read_to_string(format!("/proc/{pid}/task/{thread}/schedstat")).ok()?;
        let mut fields = stat.split_whitespace().map(|field| field.parse::<u64>().unwrap_or(0));
        Some((Duration::from_nanos(fields.next()?), fields.nth(1)?))
    };
    let each = threads(pids).into_iter().filter_map(of);
    each.fold(<_>::default(), |(time, times), (more, again)| (time + more, times + again))
}

/// Returns how many UDP datagrams the whole machine has sent.
fn datagrams() -> u64 {
    let counters = fs::read_to_string("/proc/net/snmp").unwrap_or_default();
    let values = counters.lines().filter(|line| line.starts_with("Udp:")).nth(1);
    values.and_then(|line| line.split_whitespace().nth(4)?.parse().ok()).unwrap_or(0)
}

/// The TCP segments with data that clients have received and sent.
///
/// On the loopback interface, each short write of a server is one segment, and each of its reads takes at least one.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Segments {
    pub(crate) received: u64,
    pub(crate) sent: u64,
}

impl Segments {
    #[expect(unsafe_code, reason = "rustix does not offer TCP_INFO")]
    pub(crate) fn of<'a>(streams: impl Iterator<Item = &'a TcpStream>) -> io::Result<Self> {
        let mut sum = Self::default();
        for stream in streams {
            // Linux's `tcp_info`, up to `tcpi_data_segs_in` and `tcpi_data_segs_out`.
            let mut info = [0_u32; 40];
            let mut len = size_of_val(&info) as libc::socklen_t;
            let (socket, into) = (stream.as_raw_fd(), info.as_mut_ptr().cast());
            // SAFETY: The kernel writes at most `len` bytes, and any bytes are valid numbers.
            if unsafe { libc::getsockopt(socket, libc::SOL_TCP, libc::TCP_INFO, into, &mut len) }
                != 0
            {
                return Err(io::Error::last_os_error());
            }
            let [.., received, sent] = info;
            sum.received += u64::from(received);
            sum.sent += u64::from(sent);
        }
        Ok(sum)
    }
}

/// Measures processes from its start to its end.
pub(crate) struct Meter {
    pids: Vec<u32>,
    started: Duration,
    own: Duration,
    scheduled: (Duration, u64),
    datagrams: u64,
    /// Empty where the machine does not count instructions.
    instructions: Vec<Counter>,
}

/// What all processes together used.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cost {
    pub(crate) wall: Duration,
    pub(crate) cpu: Duration,
    /// Processor time of this process, which has the clients.
    pub(crate) clients: Duration,
    /// How often a thread was scheduled.
    pub(crate) switches: u64,
    pub(crate) instructions: u64,
    pub(crate) datagrams: u64,
}

impl Meter {
    pub(crate) fn start(pids: &[u32]) -> Self {
        let count = |(_, thread)| {
            let mut builder = Builder::new().kind(Hardware::INSTRUCTIONS).observe_pid(thread);
            builder.inherit(true).exclude_kernel(false);
            let mut counter = builder.build().ok()?;
            counter.enable().ok()?;
            Some(counter)
        };
        Self {
            pids: pids.to_owned(),
            instructions: threads(pids).into_iter().filter_map(count).collect(),
            scheduled: scheduled(pids),
            datagrams: datagrams(),
            own: read(ClockId::ProcessCPUTime),
            started: now(),
        }
    }

    pub(crate) fn stop(mut self) -> Cost {
        let (wall, clients) = (now() - self.started, read(ClockId::ProcessCPUTime) - self.own);
        let (time, times) = scheduled(&self.pids);
        let counters = self.instructions.iter_mut();
        Cost {
            wall,
            clients,
            cpu: time.saturating_sub(self.scheduled.0),
            datagrams: datagrams() - self.datagrams,
            switches: times.saturating_sub(self.scheduled.1),
            instructions: counters.filter_map(|counter| counter.read().ok()).sum(),
        }
    }
}
