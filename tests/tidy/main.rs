//! Rules for the source that the compiler does not check.
//!
//! Each rule is a function from a file to an error. So each test can also try its rule on a small text that
//! breaks it, which proves that the rule can fail.

mod rules;

use std::{
    collections::BTreeSet,
    ffi::OsStr,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use rules::{
    debug_of_public_errors, imports_against_the_flow, included_files, leftovers, long_files,
    long_functions, no_ascii, no_head, random_order, system_specific, unexplained,
};

/// The top-level modules of the library, the lowest layer first. A module may import only from lower layers,
/// and not from its own. So there can be no import cycle.
const LAYERS: &[&[&str]] = &[
    &["sentence"],
    &["base", "id", "message"],
    &["proto"],
    &["license", "report", "store"],
    &["hub"],
    &["cluster", "group", "server"],
    &["api", "client"],
    &["calls", "live", "socketio"],
    &["bridge", "sim"],
    &["node"],
    &["control"],
    &["environment", "error", "fuzz"],
];

/// The files and folders allowed at the top level of the repository.
const TOP_LEVEL: &[&str] = &[
    ".cargo",
    ".ci",
    ".clippy.toml",
    ".config",
    ".git",
    ".gitattributes",
    ".github",
    ".gitignore",
    ".python-version",
    ".rustfmt.toml",
    "CHANGELOG.md",
    "CONTRIBUTING.md",
    "Cargo.lock",
    "Cargo.toml",
    "LICENSE-APACHE",
    "LICENSE-MIT",
    "README.md",
    "benches",
    "docs",
    "examples",
    "proto-notes.md",
    "src",
    "target",
    "tests",
];

/// Folders with built, installed or generated files.
const NOT_OURS: &[&str] =
    &[".git", "target", "node_modules", "dist", "corpus", "artifacts", "coverage", "fuzz_coverage"];

/// Extensions of the text files that people write.
const WRITTEN: &[&str] = &[
    "css", "html", "js", "json", "md", "mjs", "npmrc", "proto", "rs", "sh", "toml", "ts", "tsx",
    "yml", "run", "release", "hunt", "readme", "compose", "conf", "c",
];

/// Generated files with one of these extensions.
const GENERATED: &[&str] =
    &["Cargo.lock", "exosphere.js", "exosphere.readable.js", "package-lock.json"];

/// A file of the repository.
struct File {
    /// The path from the top level of the repository.
    path: PathBuf,
    text: String,
}

impl File {
    fn new(path: &str, text: &str) -> Self {
        Self { path: path.into(), text: text.to_owned() }
    }

    fn is_in(&self, folder: &str) -> bool {
        self.path.starts_with(folder)
    }

    fn is_javascript(&self) -> bool {
        self.path.extension().is_some_and(|extension| extension == "js" || extension == "mjs")
    }

    fn is_rust(&self) -> bool {
        self.path.extension() == Some(OsStr::new("rs"))
    }
}

#[test]
fn modules_import_only_from_lower_layers() {
    let lib = fs::read_to_string(root().join("src/lib.rs")).expect("there is a library");
    let rule = |file: &File| imports_against_the_flow(file, LAYERS, &lib);
    hold(rule);
    for (path, text) in [
        ("src/proto/core.rs", "use crate::{\n    id::NodeId,\n    hub::Tasks,\n};\n"),
        ("src/server.rs", "fn f() {\n    crate::cluster::go();\n}\n"),
        ("src/cluster/link.rs", "use crate::server::Writer;\n"),
        ("src/cluster.rs", "use super::{\n    server::Writer,\n};\n"),
        ("src/hub.rs", "mod inner {\n}\nfn f() {\n    super::node::go();\n}\n"),
        ("src/hub.rs", "mod tests {\n    use super::super::node;\n}\n"),
        ("src/hub/x.rs", "use super::super::node::Node;\n"),
        ("src/hub/x.rs", "use crate::{proto::{Op, Seq}, node};\n"),
        ("src/hub/x.rs", "use crate::*;\n"),
        ("src/hub/x.rs", "use crate::{self as root};\n"),
        ("src/hub.rs", "#[doc(no_inline)]\npub use crate::node::Node;\n"),
        ("src/live.rs", "use crate::node::Node;\n"),
        ("src/novelty.rs", ""),
    ] {
        assert_broken(rule, path, text);
    }
    let exported = rule(&File::new("src/hub/x.rs", "use crate::Node;\n"));
    assert_eq!(exported.as_deref(), Some("`hub` may not use `node`"));
    let fine = "//! See [`crate::node::Node`].\nuse crate::{Message, proto::{Op, node}, id};\n";
    assert_eq!(rule(&File::new("src/hub/x.rs", fine)), None);
}

#[test]
fn only_one_module_of_the_library_asks_which_system_it_runs_on() {
    hold(system_specific);
    for text in ["#[cfg(unix)]", "if cfg!(windows) {}", "#[cfg(not(target_os = \"linux\"))]"] {
        assert_broken(system_specific, "src/store/x.rs", text);
    }
    let of_a_test = File::new("src/x.rs", "#[cfg(test)]\nmod tests {\n    #[cfg(unix)]\n}\n");
    assert_eq!(system_specific(&of_a_test), None);
}

#[test]
fn everything_is_ascii() {
    hold(no_ascii);
    assert_broken(no_ascii, "README.md", "caf\u{e9}\n");
    assert_broken(no_ascii, "examples/chat/chat.js", "// \u{2014}\n");
}

#[test]
fn every_source_file_begins_with_a_module_comment() {
    hold(no_head);
    assert_broken(no_head, "src/x.rs", "use std::fs;\n");
    assert_broken(no_head, "benches/x.rs", "// What it is.\n");
}

#[test]
fn no_file_is_too_long() {
    hold(long_files);
    assert_broken(long_files, "src/x.rs", &"//!\n".repeat(1_001));
    assert_broken(long_files, "src/x.js", &"//\n".repeat(1_001));
    assert_broken(long_files, "src/x.mjs", &"//\n".repeat(1_001));
}

#[test]
fn no_function_is_too_long() {
    hold(long_functions);
    let function =
        |lines| format!("impl X {{\n    fn f() {{\n{}    }}\n}}\n", "x;\n".repeat(lines));
    assert_broken(long_functions, "src/x.rs", &function(69));
    assert!(long_functions(&File::new("src/x.rs", &function(68))).is_none());
    let two = "pub(crate) async fn f(\n    a: u8,\n) -> u8\nwhere\n    u8: Copy,\n{\n    a\n}\n";
    assert!(long_functions(&File::new("src/x.rs", &two.repeat(20))).is_none());
    let declared =
        format!("trait X {{\n    fn f(\n        a: u8,\n    ) -> u8;\n{}}}\n", "\n".repeat(90));
    assert!(long_functions(&File::new("src/x.rs", &declared)).is_none());
}

#[test]
fn proto_uses_no_collection_with_a_random_iteration_order() {
    hold(random_order);
    for map in ["HashMap", "HashSet", "RandomState"] {
        assert_broken(random_order, "src/proto/x.rs", &format!("use std::collections::{map};\n"));
    }
}

#[test]
fn no_file_has_debug_macros_unfinished_code_or_tests_that_never_run() {
    hold(leftovers);
    for macro_name in ["todo", "unimplemented", "dbg"] {
        assert_broken(leftovers, "src/x.rs", &format!("fn f() {{ {macro_name}!() }}\n"));
    }
    assert_broken(leftovers, "tests/x.rs", &format!("#[{}]\nfn f() {{}}\n", "ignore"));
    assert_broken(leftovers, "tests/x.rs", &format!("#[{} = \"slow\"]\nfn f() {{}}\n", "ignore"));
}

#[test]
fn no_public_error_derives_debug() {
    hold(debug_of_public_errors);
    assert_broken(debug_of_public_errors, "src/x.rs", "#[derive(Debug, Error)]\npub struct X;\n");
}

#[test]
fn the_top_level_has_only_known_entries() {
    let unknown = |names: &[&str]| -> Vec<String> {
        names.iter().filter(|name| !TOP_LEVEL.contains(name)).map(ToString::to_string).collect()
    };
    let entries = fs::read_dir(root()).expect("the repository is readable");
    let names: Vec<_> = entries
        .map(|entry| entry.expect("the entry exists").file_name().to_string_lossy().into_owned())
        .collect();
    let names: Vec<_> = names.iter().map(String::as_str).collect();
    assert_eq!(unknown(&names), [""; 0]);
    assert_eq!(unknown(&["src", "scratch.txt"]), ["scratch.txt"]);
}

/// Goal: the package for crates.io compiles without the rest of the repository.
///
/// Method: compare what cargo would pack with what its source files include.
#[test]
fn the_published_crate_contains_every_file_that_its_source_includes() {
    let cargo = ["package", "--list", "--allow-dirty", "--offline"];
    let output = Command::new(env!("CARGO")).args(cargo).current_dir(root()).output();
    let output = output.expect("cargo can run");
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}");
    let packed = String::from_utf8_lossy(&output.stdout);
    let packed: BTreeSet<_> = packed.lines().map(Path::new).collect();
    assert!(packed.contains(Path::new("src/lib.rs")), "{packed:?}");
    let files = files().into_iter().filter(|file| packed.contains(file.path.as_path()));
    let included: Vec<_> = files.flat_map(|file| included_files(&file)).collect();
    assert!(included.iter().any(|path| *path == Path::new("docs/channels.md")), "{included:?}");
    let missing: Vec<_> = included.iter().filter(|path| !packed.contains(path.as_path())).collect();
    assert!(missing.is_empty(), "add to `include` in Cargo.toml: {missing:?}");
}

#[test]
fn every_dependency_has_a_comment_that_justifies_it() {
    let manifest = fs::read_to_string(root().join("Cargo.toml")).expect("there is a manifest");
    assert_eq!(unexplained(&manifest), [""; 0]);
    assert_eq!(
        unexplained("[dependencies]\na = \"1\"\nb = \"1\" # for c\n\n[lints]\nd = 1"),
        ["a"]
    );
}

/// Asserts that every file of the repository keeps a rule.
fn hold<W: std::fmt::Display>(rule: impl Fn(&File) -> Option<W>) {
    let files = files();
    assert!(
        files.iter().any(|file| file.path == Path::new("src/lib.rs")),
        "src/lib.rs is among the files"
    );
    let wrong: Vec<_> = files
        .iter()
        .filter_map(|file| Some(format!("{}: {}", file.path.display(), rule(file)?)))
        .collect();
    assert!(wrong.is_empty(), "\n{}", wrong.join("\n"));
}

fn assert_broken(rule: impl Fn(&File) -> Option<String>, path: &str, text: &str) {
    assert!(rule(&File::new(path, text)).is_some(), "{path} should break the rule: {text}");
}

/// Returns all files that people write.
fn files() -> Vec<File> {
    let (mut files, mut folders) = (Vec::new(), vec![root().to_owned()]);
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).expect("the repository is readable") {
            let path = entry.expect("the entry exists").path();
            let name = path.file_name().and_then(OsStr::to_str).unwrap_or_default();
            if path.is_dir() {
                if !NOT_OURS.contains(&name) {
                    folders.push(path);
                }
            } else if WRITTEN.contains(&name.rsplit('.').next().unwrap_or(name))
                && !GENERATED.contains(&name)
            {
                let text = fs::read_to_string(&path).expect("a file with this extension is text");
                let path =
                    path.strip_prefix(root()).expect("the file is in the repository").to_owned();
                files.push(File { path, text });
            }
        }
    }
    files.sort_by(|a, b| a.path.cmp(&b.path));
    files
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}
