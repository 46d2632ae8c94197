//! Replaces the operating system's random numbers in simulated threads.
//!
//! Hash maps, gossip and QUIC get their seeds from `getrandom` of the C library. This executable defines
//! its own `getrandom`. It draws from a seed in threads that have one, and calls the system in all others.
//! TLS does not use it, so keys and nonces differ between runs, but neither the length nor the time of a
//! datagram depends on them.
//!
//! Only Linux draws from that function. On other systems, a seed fixes the faults, but not the whole run.

#![allow(unsafe_code, reason = "a function of the C library can only be replaced by unsafe code")]

use std::cell::Cell;

thread_local! {
    static STATE: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Makes this thread draw its random numbers from `seed`.
pub(crate) fn draw_from(seed: u64) {
    STATE.set(Some(seed));
}

/// Replaces `getrandom` of the C library.
///
/// # Safety
///
/// The same as for the original: `len` bytes from `buffer` on must be writable.
#[cfg(target_os = "linux")]
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, len: usize, flags: u32) -> isize {
    let Some(mut state) = STATE.get() else {
        // SAFETY: the system call has the same contract as this function.
        return unsafe { libc::syscall(libc::SYS_getrandom, buffer, len, flags) as isize };
    };
    for at in 0..len {
        // SAFETY: the caller guarantees that this many bytes are writable.
        unsafe { buffer.add(at).write((super::dice::next(&mut state) >> 56) as u8) };
    }
    STATE.set(Some(state));
    len as isize
}
