//! Builds the page of the example `board`, and starts its package in `examples/board`.
//!
//! Cargo builds the dependencies of all examples for each of them. As a package, `board` keeps its databases to
//! itself.

use std::{
    env,
    fs::File,
    io,
    path::Path,
    process::{Command, ExitCode},
};

const NPM: &str = if cfg!(windows) { "npm.cmd" } else { "npm" };

fn main() -> ExitCode {
    if let Err(why) = build_page() {
        eprintln!("cannot build the page, which needs Node.js 26 or later and npm: {why}");
        return ExitCode::FAILURE;
    }
    let manifest = concat!(env!("CARGO_MANIFEST_DIR"), "/examples/board/Cargo.toml");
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
    eprintln!("cannot start cargo: {error}; run `cargo run --package board` in the repository");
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

fn build_page() -> Result<(), String> {
    let page = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/examples/board/page"));
    let npm = |args: &[&str]| match Command::new(NPM).args(args).current_dir(page).status() {
        Ok(status) if status.success() => Ok(()),
        Ok(_) => Err(format!("`npm {}` failed in {}", args.join(" "), page.display())),
        Err(error) => Err(format!("cannot start npm: {error}")),
    };
    // Two nodes may start at once. They build in turn, and neither removes the files that the other is reading.
    let lock = page.join("build.lock");
    let turn = File::create(&lock).and_then(|file| file.lock().map(|()| file));
    let _turn = turn.map_err(|error| format!("cannot lock {}: {error}", lock.display()))?;
    let modified = |file| page.join(file).metadata().and_then(|file| file.modified()).ok();
    if modified("node_modules/.package-lock.json") < modified("package-lock.json") {
        npm(&["ci", "--ignore-scripts"])?;
    }
    npm(&["run", "--silent", "build", "--", "--no-emptyOutDir"])
}
