//! What the compiler says about the usual mistakes, which are in `mistakes.rs`.

use std::{
    env, fs,
    path::{Path, PathBuf},
    process::Command,
};

use serde_json::Value;

const MISTAKES: &str = "tests/application/live/mistakes.rs";

fn entries(folder: PathBuf) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(folder).into_iter().flatten().map(|entry| entry.unwrap().path())
}

/// Returns the folders into which cargo has compiled the packages of this test's profile.
fn outputs() -> impl Iterator<Item = PathBuf> {
    let packages = entries(crate::support::profile_folder().join("build"));
    packages.flat_map(entries).map(|build| build.join("out"))
}

/// Returns the builds of the library, the newest first. Some may lack the feature `live`.
fn libraries() -> Vec<PathBuf> {
    let mut found: Vec<_> = outputs()
        .flat_map(entries)
        .filter(|path| path.extension().is_some_and(|extension| extension == "rmeta"))
        .filter(|path| path.file_name().unwrap().to_string_lossy().starts_with("libexosphere-"))
        .collect();
    found.sort_by_key(|path| std::cmp::Reverse(path.metadata().unwrap().modified().unwrap()));
    found
}

/// Returns the line and the text of each error, in the order of the file.
fn errors(library: &Path) -> Vec<(usize, String)> {
    let output = tempfile::tempdir().unwrap();
    let compiled = Command::new(env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()))
        .current_dir(crate::support::repository())
        .args([
            MISTAKES,
            "--edition=2024",
            "--crate-type=lib",
            "--emit=metadata",
            "--error-format=json",
        ])
        .args(outputs().map(|folder| format!("-Ldependency={}", folder.display())))
        .arg(format!("--extern=exosphere={}", library.display()))
        .arg(format!("--out-dir={}", output.path().display()))
        .output()
        .unwrap();
    let printed = String::from_utf8(compiled.stderr).unwrap();
    let all = printed.lines().map(|line| serde_json::from_str::<Value>(line).expect(line));
    let located = all.filter(|said| said["level"] == "error").filter_map(|error| {
        let primary = error["spans"].as_array()?.iter().find(|span| span["is_primary"] == true)?;
        let line = usize::try_from(primary["line_start"].as_u64()?).ok()?;
        Some((line, error["rendered"].as_str()?.to_owned()))
    });
    let mut errors: Vec<_> = located.collect();
    errors.sort();
    errors
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "it may run where there is no compiler")]
fn each_usual_mistake_gives_one_error_that_names_its_cause() {
    let source = fs::read_to_string(crate::support::repository().join(MISTAKES)).unwrap();
    let comments = (2..).zip(source.lines());
    let expected: Vec<_> = comments
        .filter_map(|(next, line)| Some((next, line.trim().strip_prefix("// error: ")?)))
        .collect();

    let builds = libraries();
    let mut results = builds.iter().map(|library| errors(library));
    let is_usable = |errors: &Vec<(usize, String)>| {
        errors.iter().all(|(line, _)| *line >= expected[0].0)
            && !errors.iter().any(|(_, text)| text.contains("cannot find"))
    };
    let errors = results.find(is_usable).expect("a build of the library has the feature `live`");

    let all: String = errors.iter().map(|(_, text)| text.as_str()).collect();
    let lines: Vec<_> = errors.iter().map(|(line, _)| *line).collect();
    assert_eq!(lines, expected.iter().map(|(line, _)| *line).collect::<Vec<_>>(), "{all}");
    for ((_, text), (_, causes)) in errors.iter().zip(expected) {
        assert!(causes.split(" | ").all(|cause| text.contains(cause)), "{causes}\n{text}");
    }
}
