//! The rules: each function returns what is wrong with a file.

use std::path::{Path, PathBuf};

use crate::File;

/// Maximum length of a file.
const MAX_LINES: usize = 1_000;

/// Maximum length of a function, from `fn` to its closing brace.
const MAX_FUNCTION_LINES: usize = 70;

/// Finds an import from another top-level module that is not in a lower layer. `lib` is the text of `lib.rs`: a
/// name that it re-exports counts as the module that the name comes from. Any other name breaks the rule.
pub(crate) fn imports_against_the_flow(
    file: &File,
    layers: &[&[&str]],
    lib: &str,
) -> Option<String> {
    let part = part_of(file)?;
    let layer_of = |name: &str| layers.iter().position(|layer| layer.contains(&name));
    let Some(own) = layer_of(part) else {
        return Some(format!("`{part}` is missing from the table of layers"));
    };
    let mut code = with_absolute_paths(file);
    if file.path.ends_with("src/live.rs") {
        code = without_names_for_users(&code);
    }
    let names = code.split("crate::").skip(1).flat_map(parts_named);
    let mut used = names.map(|name| match layer_of(name) {
        Some(_) => name,
        None => exporter_of(name, lib).unwrap_or(name),
    });
    let wrong =
        used.find(|&used| used != part && layer_of(used).is_none_or(|layer| layer >= own))?;
    Some(format!("`{part}` may not use `{wrong}`"))
}

/// Leaves out the re-exports by which `live::*` gives programs the names of all layers.
fn without_names_for_users(code: &str) -> String {
    let statements = code.split_inclusive(';');
    statements.filter(|statement| !statement.contains("#[doc(no_inline)]\npub use ")).collect()
}

/// Returns the module from which `lib.rs` re-exports a name.
fn exporter_of<'a>(name: &str, lib: &'a str) -> Option<&'a str> {
    let exports = lib.split("pub use ").skip(1).filter_map(|rest| rest.split(';').next());
    let mut exports = exports.map(|export| export.trim_start_matches("crate::"));
    let has_name =
        |export: &&str| export.split([':', '{', '}', ',']).any(|word| word.trim() == name);
    exports.find(has_name).map(first_ident)
}

/// Returns the code of a file, with `crate::` for each chain of `super::` that reaches the crate's root.
fn with_absolute_paths(file: &File) -> String {
    let depth = file.path.iter().skip(1).filter(|name| *name != "mod.rs").count();
    let mut is_in_module = false;
    let mut code = String::new();
    for line in code_of(&file.text).split_inclusive('\n') {
        if !line.starts_with(char::is_whitespace) {
            is_in_module = line.split(' ').any(|word| word == "mod") && line.ends_with("{\n");
        }
        code += &line.replace(&"super::".repeat(depth + usize::from(is_in_module)), "crate::");
    }
    code
}

/// Finds the first line that is not ASCII.
pub(crate) fn no_ascii(file: &File) -> Option<String> {
    let (at, line) = file.text.lines().enumerate().find(|(_, line)| !line.is_ascii())?;
    Some(format!("line {} is not ASCII: {line}", at + 1))
}

/// Finds source files that do not begin with `//!`.
pub(crate) fn no_head(file: &File) -> Option<String> {
    let is_wrong = file.is_rust() && !file.text.starts_with("//! ");
    is_wrong.then(|| "does not begin with `//!`".to_owned())
}

/// Finds source files that should be split.
pub(crate) fn long_files(file: &File) -> Option<String> {
    let lines = file.text.lines().count();
    let is_limited = file.is_rust() || (file.is_javascript() && file.is_in("src"));
    (is_limited && lines > MAX_LINES).then(|| format!("has {lines} lines"))
}

/// Finds functions that are too long. A function ends at the first brace with the same indentation as its
/// `fn`, which is reliable in formatted code.
pub(crate) fn long_functions(file: &File) -> Option<String> {
    let lines: Vec<_> = file.text.lines().collect();
    let long = |(start, line): (usize, &&str)| {
        let name = function_named(line.trim_start())?;
        let indent = |line: &str| line.len() - line.trim_start().len();
        let is_end = |next: &&str| {
            indent(next) == indent(line) && (next.trim() == "}" || next.ends_with(';'))
        };
        let is_whole = line.ends_with([';', '}']);
        let rest = lines[start..].iter().position(is_end).filter(|_| !is_whole)?;
        let is_declared = lines[start + rest].ends_with(';');
        let length = rest + 1;
        (!is_declared && length > MAX_FUNCTION_LINES)
            .then(|| format!("`{name}` has {length} lines"))
    };
    file.is_rust().then(|| lines.iter().enumerate().find_map(long)).flatten()
}

/// Finds collections in `proto` that iterate in a different order at each run.
pub(crate) fn random_order(file: &File) -> Option<String> {
    let names = ["HashMap", "HashSet", "RandomState"];
    let found = names.into_iter().find(|name| code_of(&file.text).contains(name))?;
    file.is_in("src/proto").then(|| format!("`{found}` iterates in a random order"))
}

/// Finds a condition on the operating system in the library, outside of `base::system` and of tests.
pub(crate) fn system_specific(file: &File) -> Option<String> {
    let is_exempt = file.path.with_extension("").starts_with("src/base/system")
        || file.path.ends_with("tests.rs");
    if !file.is_rust() || !file.is_in("src") || is_exempt {
        return None;
    }
    let code = code_of(file.text.split("#[cfg(test)]\nmod tests {").next()?);
    let conditions = code.lines().filter(|line| line.contains("cfg"));
    let mut words = conditions.flat_map(|line| line.split(['(', ')', ',', ' ']));
    let found =
        words.find(|word| ["unix", "windows", "target_os", "target_family"].contains(word))?;
    Some(format!("the condition `{found}` belongs into `base::system`"))
}

/// Finds debugging macros, unfinished code and ignored tests.
pub(crate) fn leftovers(file: &File) -> Option<String> {
    // The names are split so that this file does not break the rule.
    let macros =
        [["to", "do!"], ["unimple", "mented!"], ["db", "g!"]].map(|halves| halves.concat());
    let code = code_of(&file.text);
    let found = macros.into_iter().find(|name| code.contains(name.as_str()));
    let ignored = code.lines().map(str::trim).find(|line| {
        let attribute = line.strip_prefix(&["#[ig", "nore"].concat());
        // `tests/all.sh` runs the ignored tests, so only this reason is true.
        attribute.is_some_and(|rest| !rest.starts_with(" = \"full tier: "))
    });
    let found = found.or_else(|| ignored.map(str::to_owned))?;
    file.is_rust().then(|| format!("`{found}` is left over"))
}

/// Returns the files that a source file includes, as paths from the top level of the repository.
pub(crate) fn included_files(file: &File) -> Vec<PathBuf> {
    let names = file.text.split("include_str!(\"").skip(1);
    let names = names.filter_map(|rest| rest.split('"').next()).filter(|_| file.is_rust());
    names.map(|name| plain(&file.path.with_file_name(name))).collect()
}

/// Returns a path without `..`.
fn plain(path: &Path) -> PathBuf {
    let mut plain = PathBuf::new();
    for part in path {
        if part == ".." {
            plain.pop();
        } else {
            plain.push(part);
        }
    }
    plain
}

/// Returns the dependencies of a manifest whose lines do not end with a reason.
pub(crate) fn unexplained(manifest: &str) -> Vec<&str> {
    let lines = manifest.lines().skip_while(|line| *line != "[dependencies]").skip(1);
    let lines = lines.take_while(|line| !line.starts_with('['));
    let wrong = lines.filter(|line| !line.is_empty() && !line.contains(" # "));
    wrong.filter_map(|line| line.split(' ').next()).collect()
}

/// Returns the part of `src` that a file belongs to: `proto` for `src/proto/core.rs`. `bin` is a crate of its own.
fn part_of(file: &File) -> Option<&str> {
    let first = file.path.strip_prefix("src").ok()?.iter().next()?.to_str()?;
    let part = first.strip_suffix(".rs").unwrap_or(first);
    (file.is_rust() && !["lib", "bin"].contains(&part)).then_some(part)
}

/// Returns the text without its comment lines.
fn code_of(text: &str) -> String {
    let is_code = |line: &&str| !line.trim_start().starts_with("//");
    text.lines().filter(is_code).flat_map(|line| [line, "\n"]).collect()
}

/// Returns the names right after `crate::`. There are several in `crate::{a::..., b::...}`.
fn parts_named(rest: &str) -> Vec<&str> {
    match rest.strip_prefix('{') {
        Some(group) => top_level(group.split(';').next().unwrap_or_default()),
        None => vec![first_name(rest)],
    }
}

/// Returns the first identifier of each item in a `{...}` group, without nested groups.
fn top_level(group: &str) -> Vec<&str> {
    let mut depth = 0;
    let mut names = Vec::new();
    for item in group.split_inclusive([',', '{', '}']) {
        if depth == 0 {
            names.push(first_name(item.trim_start()));
        }
        match item.chars().last() {
            Some('{') => depth += 1,
            Some('}') => depth -= 1,
            _ => {}
        }
        if depth < 0 {
            break;
        }
    }
    names.retain(|name| !name.is_empty());
    names
}

/// Returns the identifier or the glob at the start of a path.
fn first_name(path: &str) -> &str {
    if path.starts_with('*') { "*" } else { first_ident(path) }
}

/// Returns the name of the function that begins on this line.
fn function_named(line: &str) -> Option<&str> {
    let words = ["pub(crate) ", "pub(super) ", "pub ", "const ", "async ", "unsafe "];
    let line = words.iter().fold(line, |line, word| line.strip_prefix(word).unwrap_or(line));
    line.strip_prefix("fn ").map(first_ident)
}

fn first_ident(text: &str) -> &str {
    let end = text.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(text.len());
    &text[..end]
}

/// Finds a public error that would print its fields if `main` returned it.
pub(crate) fn debug_of_public_errors(file: &File) -> Option<String> {
    part_of(file)?;
    file.text.split("#[derive(").skip(1).find_map(|rest| {
        let mut lines = rest.lines();
        lines.next().filter(|derived| derived.contains("Debug") && derived.contains("Error"))?;
        let item = lines.find(|line| line.contains("enum ") || line.contains("struct "))?;
        item.starts_with("pub ").then(|| format!("use `debug_as_sentence!` for `{item}`"))
    })
}
