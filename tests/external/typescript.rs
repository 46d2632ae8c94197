//! The generated TypeScript types. These tests keep two files of `tests/clients/types` current: the types of an
//! application, and what serde makes of some values. `npm run check` then compares those with a page that uses them.

mod agreement;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
};

use exosphere::{
    live::{asking::Question, functions::Extract, *},
    postgres::Tx,
    tables,
    typescript::{ChangedWith, TypeScriptError},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::support::repository;

/// A task, whose comment has */ in it.
#[derive(Clone, Default, Deserialize, JsonSchema, Serialize)]
#[serde(rename_all = "camelCase")]
struct Task {
    task_id: u64,
    #[serde(rename = "short-title")]
    title: String,
    /// Who works on it.
    owner: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    subtasks: Vec<Self>,
    #[serde(skip)]
    _secret: u8,
    #[serde(flatten)]
    stage: Stage,
}

#[derive(Clone, Default, Deserialize, JsonSchema, Serialize)]
#[serde(tag = "stage", rename_all = "lowercase")]
enum Stage {
    #[default]
    Open,
    Done {
        points: f64,
    },
}

#[derive(Deserialize, JsonSchema, Serialize)]
enum External {
    Unit,
    Pair(u8, Option<bool>),
    Named { at: Id },
}

#[derive(Deserialize, JsonSchema, Serialize)]
#[serde(tag = "t", content = "c")]
enum Adjacent {
    Nothing,
    Some(Vec<Option<Untagged>>),
}

#[derive(Deserialize, JsonSchema, Serialize)]
#[serde(untagged)]
enum Untagged {
    Number(i32),
    Text(char),
}

#[derive(Deserialize, Eq, JsonSchema, Ord, PartialEq, PartialOrd, Serialize)]
enum Color {
    Red,
    Green,
}

#[derive(Deserialize, JsonSchema, Serialize)]
#[serde(transparent)]
struct Id(i128);

#[derive(JsonSchema, Serialize)]
struct Me {
    name: Principal,
}

#[derive(JsonSchema, Serialize)]
#[schemars(rename = "Page_of_{T}")]
struct Page<T> {
    rows: Vec<T>,
}

#[derive(JsonSchema, Serialize)]
struct Zoo {
    external: Vec<External>,
    adjacent: [Adjacent; 2],
    by_number: BTreeMap<u32, BTreeSet<Color>>,
    by_color: BTreeMap<Color, ()>,
    me: Me,
    pages: (Page<u8>, Page<String>),
    #[serde(flatten)]
    rest: BTreeMap<String, Value>,
}

/// An argument of the application's own, which has the call's data.
struct Trimmed(String);

impl Extract for Trimmed {
    type From = (Principal, Data<String>);

    async fn extract((_, Data(text)): Self::From) -> Result<Self> {
        Ok(Self(text.trim().to_owned()))
    }
}

const ADDED: Event<Task> = Event::new("added");
const ZOO: Event<Zoo> = Event::new("zoo");
const STOP: Question<u32, bool> = Question::new("stop");

async fn add(Data(task): Data<Task>) -> Result<ChangedWith<u32>> {
    Ok(Changed::new(1, ADDED, task).with(7))
}

fn app() -> App {
    let list = Channel::new(anyone)
        .load(async || Ok(Versioned::new(0, Vec::<Task>::new())))
        .on("untyped", async || Ok(()))
        .typed("List")
        .state::<Vec<Task>>()
        .on("add", add)
        .on("clear", async || Ok(Changed::new(1, ADDED, Task::default())))
        .on("rename", async |_: Tx, title: Trimmed| Ok(title.0))
        .on_read("new", async |_: Data<Option<Color>>| Ok(()))
        .query("search", async |_: Tx, _: Data<String>| Ok(Vec::<Task>::new()))
        .stream::<Color>("summary")
        .emits(ADDED)
        .emits(ZOO);
    let hall = App::new().channel("/hall", Channel::new(anyone).typed("Hall").map::<Color>());
    let lamps = Channel::new(anyone)
        .typed("Lamps")
        .table::<Color>()
        .transact("count", |_: tables::Tx, _: Data<Color>| Ok(1_u32))
        .query("lit", async |_: tables::Tx| Ok(true));
    let list = App::new().channel("/list/{id}", list).emits_to_users(ADDED);
    list.merge(hall.asks(STOP)).channel("/lamps", lamps)
}

#[test]
fn the_types_of_an_application_are_current() {
    app().update_typescript(repository().join("tests/clients/types/generated.ts")).unwrap();
}

#[test]
fn the_values_that_must_fit_those_types_are_current() {
    let done = Task { stage: Stage::Done { points: 1.5 }, task_id: u64::MAX, ..Task::default() };
    let task = Task { subtasks: vec![done], owner: Some("ana".to_owned()), ..Task::default() };
    let mixed = vec![None, Some(Untagged::Number(-1)), Some(Untagged::Text('a'))];
    let zoo = Zoo {
        external: vec![External::Unit, External::Pair(1, None), External::Named { at: Id(1) }],
        adjacent: [Adjacent::Nothing, Adjacent::Some(mixed)],
        by_number: [(7, [Color::Green].into())].into(),
        by_color: [(Color::Red, ())].into(),
        me: Me { name: Principal::new("ana").unwrap() },
        pages: (Page { rows: vec![1] }, Page { rows: vec![String::new()] }),
        rest: [("other".to_owned(), json!([true]))].into(),
    };
    let text = format!(
        "// What serde writes. `tests/external/typescript.rs` keeps this file current.\n\n\
         import type {{ List }} from \"./generated.ts\";\n\n\
         export const events: List[\"events\"] = {};\n",
        json!({ "added": task, "zoo": zoo })
    );
    let path = repository().join("tests/clients/types/generated-values.ts");
    let old = fs::read_to_string(&path).unwrap_or_default();
    if !old.lines().eq(text.lines()) {
        fs::write(&path, text).unwrap();
        panic!("{} has been written", path.display());
    }
}

#[test]
fn an_outdated_file_is_written_and_fails_once() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("channels.ts");

    assert!(matches!(app().update_typescript(&path), Err(TypeScriptError::Outdated { .. })));
    fs::write(&path, fs::read_to_string(&path).unwrap().replace('\n', "\r\n")).unwrap();
    app().update_typescript(&path).unwrap();

    let lost = app().update_typescript(folder.path().join("none/channels.ts"));
    assert!(matches!(lost, Err(TypeScriptError::Write { .. })));
}

#[test]
fn int64_includes_bigint_only_if_the_application_asks() {
    let narrow = app().typescript().unwrap();
    let wide = narrow.replace("type Int64 = number;", "type Int64 = number | bigint;");

    assert_ne!(narrow, wide);
    assert_eq!(app().widen_int64().typescript().unwrap(), wide);
    assert_eq!(app().merge(App::new().widen_int64()).typescript().unwrap(), wide);
}

#[test]
fn a_table_needs_a_name_of_its_own() {
    let named = |name| {
        let other = Channel::new(anyone).typed(name).emits(ADDED);
        app().channel("/a", other.clone()).channel("/b", other).typescript()
    };

    assert!(named("Other").unwrap().contains("The channel `/a`, `/b`."));
    for name in ["", "my list", "default", "List", "Task", "TaskInput", "Me", "Int64"] {
        assert!(matches!(named(name), Err(TypeScriptError::Name { .. })), "{name}");
    }
}
