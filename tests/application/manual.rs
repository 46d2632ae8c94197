//! The README and the pages under `docs/`: every relative link and cargo command has a target.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

/// Returns the Markdown files that belong to the manual.
fn pages() -> Vec<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let top_level = ["README.md", "CHANGELOG.md", "CONTRIBUTING.md", "proto-notes.md"];
    let mut pages = top_level.map(|it| root.join(it)).to_vec();
    let mut folders = vec![root.join("docs")];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            match path.is_dir() {
                true => folders.push(path),
                false if path.extension().is_some_and(|it| it == "md") => pages.push(path),
                false => {}
            }
        }
    }
    pages
}

/// Returns the lines of a page that are not code.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    let mut is_code = false;
    text.lines().filter(move |line| {
        let is_fence = line.trim_start().starts_with("```");
        is_code ^= is_fence;
        !is_code && !is_fence
    })
}

/// Returns the anchors that GitHub gives to a page's headings.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for line in prose(text).filter(|line| line.starts_with('#')) {
        let heading = line.trim_start_matches('#').trim().to_lowercase();
        let kept = heading.chars().filter(|it| it.is_alphanumeric() || " -_".contains(*it));
        let anchor = kept.collect::<String>().replace(' ', "-");
        let mut unique = anchor.clone();
        let mut copies = 0;
        while !anchors.insert(unique.clone()) {
            copies += 1;
            unique = format!("{anchor}-{copies}");
        }
    }
    anchors
}

/// Returns the targets of a page's links within the repository.
fn links(text: &str) -> Vec<&str> {
    let mut links = Vec::new();
    for line in prose(text) {
        for rest in line.split("](").skip(1) {
            let target = rest.split(')').next().unwrap_or_default();
            if !target.contains("://") && !target.starts_with("mailto:") {
                links.push(target);
            }
        }
    }
    links
}

/// Returns the links of a page whose targets do not exist.
fn broken(page: &Path, text: &str) -> Vec<String> {
    let is_broken = |link: &&str| {
        let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
        let target = match file {
            "" => page.to_owned(),
            _ => page.parent().unwrap().join(file),
        };
        if anchor.is_empty() {
            return !target.exists();
        }
        match file {
            "" => !anchors(text).contains(anchor),
            _ => fs::read_to_string(target).map_or(true, |text| !anchors(&text).contains(anchor)),
        }
    };
    links(text).into_iter().filter(is_broken).map(str::to_owned).collect()
}

#[test]
fn every_relative_link_has_a_target() {
    let pages = pages();
    assert!(pages.len() > 10, "{pages:?}");
    for page in &pages {
        let wrong = broken(page, &fs::read_to_string(page).unwrap());
        assert!(wrong.is_empty(), "{}: {wrong:?}", page.display());
    }
    let readme = &pages[0];
    assert_eq!(broken(readme, "[a](nowhere.md) [b](docs/clients.md)"), ["nowhere.md"]);
    assert_eq!(broken(readme, "# One\n[a](#one) [b](#two)"), ["#two"]);
}

/// Returns the options of cargo in a page that name a benchmark, a test program or an example which does not
/// exist.
fn unknown_targets(text: &str) -> Vec<String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let words: Vec<_> = text.split([' ', '\n', '`']).collect();
    let is_unknown = |pair: &&[&str]| {
        let folders: &[&str] = match pair[0] {
            "--bench" => &["benches"],
            "--example" => &["examples", "tests/external"],
            "--test" => &["tests", "tests/external", "tests/proto"],
            _ => return false,
        };
        let files = [format!("{}.rs", pair[1]), format!("{}/main.rs", pair[1])];
        !folders.iter().any(|folder| files.iter().any(|file| root.join(folder).join(file).exists()))
    };
    words.windows(2).filter(is_unknown).map(|pair| pair.join(" ")).collect()
}

#[test]
fn every_cargo_command_names_an_existing_target() {
    for page in pages() {
        let wrong = unknown_targets(&fs::read_to_string(&page).unwrap());
        assert!(wrong.is_empty(), "{}: {wrong:?}", page.display());
    }
    let text = "`cargo bench --bench fanout` and\n`cargo test --test fanout`";
    assert_eq!(unknown_targets(text), ["--test fanout"]);
}

#[test]
fn the_table_of_contents_lists_every_page_of_the_book() {
    let book = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs");
    let contents = fs::read_to_string(book.join("SUMMARY.md")).unwrap();
    let listed: BTreeSet<_> = links(&contents).into_iter().map(|link| book.join(link)).collect();
    let internals = book.join("internals");
    let is_chapter = |page: &PathBuf| {
        page.starts_with(&book) && !page.starts_with(&internals) && !page.ends_with("SUMMARY.md")
    };
    assert_eq!(listed, pages().into_iter().filter(is_chapter).collect());
}

#[test]
fn the_guide_for_contributors_links_to_every_page_of_the_internals() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let guide = include_str!("../../CONTRIBUTING.md");
    let linked: BTreeSet<_> = links(guide).into_iter().map(|link| root.join(link)).collect();
    let internals = root.join("docs/internals");
    for page in pages().iter().filter(|page| page.starts_with(&internals)) {
        assert!(linked.contains(page), "{}", page.display());
    }
}

#[test]
fn the_program_and_the_page_of_the_readme_are_the_example_rooms() {
    let readme = include_str!("../../README.md");
    let (_comment, program) =
        include_str!("../../examples/rooms/main.rs").split_once("\n\n").unwrap();
    // The example is the ordinary build that benchmarks measure, so it keeps the system's allocator.
    let allocator =
        "#[global_allocator]\nstatic ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;\n\n";
    assert!(include_str!("../../examples/notifications/main.rs").contains(allocator));
    let program = program.replace("#[tokio::main]", &format!("{allocator}#[tokio::main]"));
    let page = include_str!("../../examples/rooms/page.html");
    assert!(readme.contains(&format!("```rust,ignore\n{program}```")));
    assert!(readme.contains(&format!("```html\n{page}```")));
}
