//! Goal: a generated type takes each value that serde writes, and none that serde refuses to read.
//!
//! Method: for random values of types that use serde's attributes, and for damaged copies of them, write a page that
//! assigns each to its type. TypeScript must accept the values, and reject each copy that serde rejects.

use std::{collections::BTreeMap, fs, process::Command};

use arbitrary::{Arbitrary, Unstructured};
use exosphere::{live::*, proto::dice::Dice};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use crate::support::{repository, rounds};

macro_rules! types {
    ($($item:item)*) => {$(
        #[derive(Arbitrary, Deserialize, Eq, JsonSchema, Ord, PartialEq, PartialOrd, Serialize)]
        $item
    )*};
}

types! {
    enum Plain { Red, Green }

    enum Documented {
        /// With a comment, schemars describes a variant in another way.
        Red,
        Blue,
    }

    enum External {
        /// A comment.
        Unit,
        Number(u8),
        Pair(u8, Option<bool>),
        Named { at: i32 },
    }

    #[serde(tag = "unit", rename_all = "snake_case")]
    enum Unit { Metres { digits: u8 }, Pieces }

    #[serde(tag = "kind", content = "of")]
    enum Adjacent { Nothing, Color(Plain), Many(Vec<Option<u8>>) }

    #[serde(untagged)]
    enum Untagged { Wide { width: u8 }, High { height: bool } }

    struct Point {
        x: u8,
        #[serde(skip_serializing_if = "Option::is_none")]
        y: Option<u8>,
    }

    #[serde(tag = "t")]
    enum Tagged {
        Plain(Plain),
        Documented(Documented),
        External(External),
        Point(Point),
        Unit(Unit),
        Counts(BTreeMap<Plain, u8>),
        Nothing,
    }

    struct OptionalTagged { id: u8, #[serde(flatten)] unit: Option<Unit> }
    struct OptionalExternal { #[serde(flatten)] rest: Option<External> }
    struct OptionalPlain { id: u8, #[serde(flatten)] color: Option<Plain> }
    struct OptionalPoint { id: u8, #[serde(flatten)] point: Option<Point> }
    struct FlatDocumented { id: u8, #[serde(flatten)] color: Documented }
    struct FlatUntagged { id: u8, #[serde(flatten)] size: Untagged }
    struct FlatAdjacent { id: u8, #[serde(flatten)] rest: Adjacent }
    struct FlatMap { id: u8, #[serde(flatten)] rest: BTreeMap<char, bool> }
    struct Several { #[serde(flatten)] unit: Unit, #[serde(flatten)] rest: External, at: Point }
    struct Nested { #[serde(flatten)] inner: OptionalTagged, more: Option<Box<Tagged>> }

    struct Maps {
        by_color: BTreeMap<Plain, Option<Unit>>,
        by_number: BTreeMap<i16, Plain>,
        by_text: BTreeMap<char, Vec<External>>,
    }
}

/// Serde writes these, but does not read them back.
#[derive(Arbitrary, JsonSchema, Serialize)]
struct MapBesideEnum {
    #[serde(flatten)]
    unit: Unit,
    #[serde(flatten)]
    rest: BTreeMap<char, bool>,
    by_documented: BTreeMap<Documented, u8>,
}

struct Page {
    channel: Typed,
    dice: Dice,
    text: String,
}

impl Page {
    fn values<T: for<'a> Arbitrary<'a> + Serialize>(&mut self) -> Vec<Value> {
        let mut value = || {
            let bytes = Vec::from_iter((0..64).map(|_| self.dice.roll() as u8));
            json!(T::arbitrary(&mut Unstructured::new(&bytes)).unwrap())
        };
        (0..rounds(40)).map(|_| value()).collect()
    }

    fn written<T: for<'a> Arbitrary<'a> + JsonSchema + Serialize>(
        mut self,
        name: &'static str,
    ) -> Self {
        for value in self.values::<T>() {
            self.text += &format!("is<All['events']['{name}']>({value});\n");
        }
        Self { channel: self.channel.emits(Event::<T>::new(name)), ..self }
    }

    fn both<T>(self, name: &'static str) -> Self
    where
        T: for<'a> Arbitrary<'a> + DeserializeOwned + JsonSchema + Send + Serialize + 'static,
    {
        let mut page = self.written::<T>(name);
        for mut value in page.values::<T>() {
            let sent = format!("is<Parameters<All['calls']['{name}']>[0]>");
            page.text += &format!("{sent}({value});\n");
            damage(&mut value, &mut page.dice);
            if serde_json::from_str::<T>(&value.to_string()).is_err() {
                page.text += &format!("// @ts-expect-error\n{sent}({value});\n");
            }
        }
        Self { channel: page.channel.on(name, async |_: Data<T>| Ok(())), ..page }
    }
}

/// Removes a field somewhere in a value, or gives something a kind that no type here has.
fn damage(value: &mut Value, dice: &mut Dice) {
    match value {
        Value::Object(fields) if !fields.is_empty() && dice.below(8) > 0 => {
            let name = fields.keys().nth(dice.below(fields.len())).unwrap().clone();
            if dice.below(3) == 0 {
                fields.remove(&name);
            } else {
                damage(&mut fields[&name], dice);
            }
        }
        Value::Array(items) if !items.is_empty() => {
            let at = dice.below(items.len());
            damage(&mut items[at], dice);
        }
        _ => *value = json!([[["damaged"]]]),
    }
}

#[test]
#[ignore = "full tier: other software"]
fn generated_types_agree_with_serde_on_random_values() {
    let text = "import type { All } from './channels';\ndeclare function is<T>(value: T): void;\n";
    let channel = Channel::new(anyone).typed("All");
    let page = Page { channel, dice: Dice::new(1), text: text.to_owned() }
        .both::<External>("external")
        .both::<Adjacent>("adjacent")
        .both::<Tagged>("tagged")
        .both::<OptionalTagged>("optional_tagged")
        .both::<OptionalExternal>("optional_external")
        .both::<OptionalPlain>("optional_plain")
        .both::<OptionalPoint>("optional_point")
        .both::<FlatDocumented>("flat_documented")
        .both::<FlatUntagged>("flat_untagged")
        .both::<FlatAdjacent>("flat_adjacent")
        .both::<FlatMap>("flat_map")
        .both::<Several>("several")
        .both::<Nested>("nested")
        .both::<Maps>("maps")
        .written::<MapBesideEnum>("map_beside_enum");
    // A page can read the tag of a part that may be absent.
    let reader =
        "(item: All['events']['optional_tagged']) => item.unit === 'metres' && item.digits + 1;\n";
    let types = App::new().channel("/all", page.channel).typescript().unwrap();
    let folder = tempfile::tempdir().unwrap();
    let page = page.text + reader;
    fs::write(folder.path().join("channels.ts"), &types).unwrap();
    fs::write(folder.path().join("page.ts"), &page).unwrap();

    let mut tsc = Command::new(repository().join("tests/clients/node_modules/.bin/tsc"));
    let output =
        tsc.args(["--strict", "--noEmit", "page.ts"]).current_dir(folder.path()).output().unwrap();

    let errors = String::from_utf8_lossy(&output.stdout);
    let line_of =
        |error: &str| error.strip_prefix("page.ts(")?.split_once(',')?.0.parse::<usize>().ok();
    let lines = errors.lines().filter_map(line_of).flat_map(|at| page.lines().skip(at - 1).take(2));
    assert!(output.status.success(), "{errors}\n{}\n{types}", Vec::from_iter(lines).join("\n"));
    assert!(page.matches("@ts-expect-error").count() > 100);
}
