//! Starts the example `buddies`, which is the package in `examples/buddies`: `cargo run --package buddies`.
//!
//! Cargo builds the dependencies of all examples for each of them. As a package, `buddies` keeps its databases to
//! itself.

use std::{
    env, io,
    process::{Command, ExitCode},
};

fn main() -> ExitCode {
    let manifest = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/buddies/Cargo.toml");
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["run", "--manifest-path", manifest]);
    if !cfg!(debug_assertions) {
        cargo.arg("--release");
    }
    // Cargo sets these for an example. Build scripts watch them, and would take them for a change.
    for (variable, _) in env::vars_os() {
        let name = variable.to_string_lossy();
        if name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") {
            cargo.env_remove(variable);
        }
    }
    let error = hand_over(cargo.arg("--").args(env::args_os().skip(1)));
    eprintln!("cannot start cargo: {error}; run `cargo run --package buddies` in the repository");
    ExitCode::FAILURE
}

/// Replaces this process with the command. Returns only if that fails.
#[cfg(unix)]
fn hand_over(command: &mut Command) -> io::Error {
    std::os::unix::process::CommandExt::exec(command)
}

/// Windows cannot replace a process, so this one waits for the command and exits with its status.
#[cfg(windows)]
fn hand_over(command: &mut Command) -> io::Error {
    match command.status() {
        Ok(status) => std::process::exit(status.code().unwrap_or(1)),
        Err(error) => error,
    }
}
