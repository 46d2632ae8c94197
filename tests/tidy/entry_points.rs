//! Finds the ways in which code outside `proto` can reach into the core, besides the public methods of `Core`.

use std::collections::BTreeSet;

use crate::rules::first_ident;

/// The heading of the section of the architecture page whose table names them.
const SECTION: &str = "\n## What the hub may call\n";

/// Returns what a file of `proto` opens to the other layers: fields and further methods of `Core`, functions that take
/// a `Core`, and the types that have such functions.
pub(crate) fn in_code(text: &str) -> Vec<String> {
    let lines: Vec<_> = text.lines().collect();
    let mut found = Vec::new();
    let mut block = "";
    for (at, line) in lines.iter().enumerate() {
        if line.starts_with(|first: char| first.is_ascii_alphabetic()) {
            block = line;
        }
        let trimmed = line.trim_start();
        let Some(item) = ["pub(crate) ", "pub "].iter().find_map(|word| trimmed.strip_prefix(word))
        else {
            continue;
        };
        let is_nested = block != *line;
        let function = item.strip_prefix("const ").unwrap_or(item).strip_prefix("fn ");
        match function.map(first_ident) {
            None if is_nested && block == "pub struct Core {" => {
                found.push(format!("Core::{}", first_ident(item)));
            }
            Some(name) if block == "impl Core {" && !trimmed.starts_with("pub ") => {
                found.push(format!("Core::{name}"));
            }
            Some(name) if takes_core(&lines[at..]) => {
                found.push(if is_nested { type_of(block) } else { name }.to_owned());
            }
            _ => {}
        }
    }
    found
}

/// Returns the names in the first column of the table of the architecture page.
pub(crate) fn in_page(page: &str) -> BTreeSet<String> {
    let (_, rest) = page.split_once(SECTION).expect("the page has the section");
    let lines = rest.lines().take_while(|line| !line.starts_with('#'));
    let cells = lines.filter_map(|line| line.strip_prefix('|')?.split('|').next());
    cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).map(str::to_owned).collect()
}

/// Returns whether the function that begins with the first of these lines has a parameter of type `Core`.
fn takes_core(lines: &[&str]) -> bool {
    let last = lines.iter().position(|line| line.contains('{')).unwrap_or_default();
    let signature = lines[..=last].concat();
    ["Core,", "Core)"].iter().any(|parameter| signature.contains(parameter))
}

/// Returns the name of the type in the first line of an `impl` block.
fn type_of(block: &str) -> &str {
    let path = block.trim_end_matches(" {").rsplit(' ').next().unwrap_or_default();
    first_ident(path.rsplit("::").next().unwrap_or_default())
}
