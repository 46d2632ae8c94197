//! Builds the examples that tests start. `cargo test --test NAME` does not build them, and an example from an earlier
//! build would test yesterday's code.

use std::{
    collections::BTreeSet,
    env::{self, consts::EXE_EXTENSION},
    ffi::OsStr,
    path::PathBuf,
    process::Command,
    sync::{Mutex, PoisonError},
};

use super::repository;

/// Returns the path of an example that was built from the current source.
pub(crate) fn example(name: &str) -> PathBuf {
    built("--example", name).join("examples").join(name).with_extension(EXE_EXTENSION)
}

/// Returns the path of a program of another package that was built from the current source.
pub(crate) fn program(name: &str) -> PathBuf {
    built("--bin", name).join(name).with_extension(EXE_EXTENSION)
}

/// Builds a target of a kind, and returns the folder of the profile.
fn built(kind: &str, name: &str) -> PathBuf {
    static BUILT: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());
    let profile = profile_folder();
    // `tests/all.sh` builds everything first, and then starts a process for each test.
    if env::var_os("EXAMPLES_ARE_BUILT").is_none() {
        let mut built = BUILT.lock().unwrap_or_else(PoisonError::into_inner);
        if !built.contains(name) {
            let mut cargo = build_command([kind, name], profile.file_name().unwrap());
            let output = cargo.arg("--target-dir").arg(profile.parent().unwrap()).output().unwrap();
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            built.insert(name.to_owned());
        }
    }
    profile
}

/// Returns `target/PROFILE`, for the profile of this test.
pub(crate) fn profile_folder() -> PathBuf {
    let test = env::current_exe().unwrap();
    test.ancestors().nth(5).expect("tests are in PROFILE/build/PACKAGE/HASH/out").to_owned()
}

/// Returns the command that builds an example as this test was built, so that the library is not compiled again.
fn build_command(target: [&str; 2], folder: &OsStr) -> Command {
    let mut cargo = Command::new(env!("CARGO"));
    cargo.current_dir(repository()).arg("build").args(target);
    cargo.arg("--profile").arg(if folder == "debug" { OsStr::new("test") } else { folder });
    if cfg!(feature = "grpc") {
        // With an example among the targets, cargo turns on the same features as for tests.
        cargo.args(["--workspace", "--all-features", "--example", "chat"]);
    }
    // Cargo sets these for a test. Build scripts watch them, and would take them for a change.
    for (variable, _) in env::vars_os() {
        let name = variable.to_string_lossy();
        if name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") {
            cargo.env_remove(variable);
        }
    }
    cargo
}
