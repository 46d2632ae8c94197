//! Writes the TypeScript types of an application.
//!
//! `typed` and `signatures` collect a [`Table`] for each channel. `file` prints the tables, and `schema` the types in
//! them, which schemars describes as serde reads and writes them.

mod file;
mod flattened;
mod schema;
mod signatures;
mod topics;
mod typed;

use std::{
    borrow::Cow,
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use schemars::{JsonSchema, Schema, SchemaGenerator};

pub use self::{
    signatures::{ChangedWith, TypedAnswer, TypedArgument, TypedArguments},
    typed::Typed,
};
use super::{App, Event, Principal, asking::Question};

impl<S> App<S> {
    /// Declares an event that the application [sends to users](crate::User::emit). It becomes part of the table `Me`,
    /// for the channel `@me`.
    pub fn emits_to_users<T: JsonSchema>(mut self, event: Event<T>) -> Self {
        self.apps.user_types.events.insert(event.name(), Type::of::<T>());
        self
    }

    /// Declares a question that the application [asks users](crate::User::ask). It becomes part of the table `Me`.
    pub fn asks<T: JsonSchema, A: JsonSchema>(mut self, question: Question<T, A>) -> Self {
        let types = QuestionTypes { data: Type::of::<T>(), answer: Type::of::<A>() };
        self.apps.user_types.questions.insert(question.name(), types);
        self
    }

    /// Generates `Int64`, the type of integers with 64 bits or more, as `number | bigint`. By default it is `number`.
    ///
    /// A page reads an integer beyond 2^53 as a `bigint` in any case. So call this if your values can be that large, as
    /// Snowflake ids and hashes are. It also applies to the applications that are merged with this one.
    #[doc(alias = "bigint")]
    pub fn widen_int64(mut self) -> Self {
        self.apps.has_wide_int64 = true;
        self
    }

    /// Returns a TypeScript module with a table for each [typed](super::Channel::typed) channel, and the types in them.
    /// Each table has a function that makes its topics, as `tickets({ tenant })` for `Tickets`.
    ///
    /// If a page may send a type in another form than it receives, that form's name ends with `Input`. For example, it
    /// may leave out a field that is an `Option`.
    ///
    /// # Errors
    ///
    /// [`TypeScriptError::Name`]: a table cannot have its name.
    pub fn typescript(&self) -> Result<String, TypeScriptError> {
        file::print(&self.apps)
    }

    /// Writes [`typescript`](Self::typescript) to a file, unless that has it already. Call this in a test, and commit
    /// the file.
    ///
    /// # Errors
    ///
    /// [`TypeScriptError::Outdated`] if the file was missing or different. So the test fails once on your machine, and
    /// in CI until you have committed the new file.
    pub fn update_typescript(&self, path: impl AsRef<Path>) -> Result<(), TypeScriptError> {
        let (path, text) = (path.as_ref().to_owned(), self.typescript()?);
        // Git may have changed the line ends.
        if fs::read_to_string(&path).is_ok_and(|old| old.lines().eq(text.lines())) {
            return Ok(());
        }
        match fs::write(&path, text) {
            Ok(()) => Err(TypeScriptError::Outdated { path }),
            Err(cause) => Err(TypeScriptError::Write { path, cause }),
        }
    }
}

/// The types of one kind of channel.
#[derive(Clone, Default)]
pub(super) struct Table {
    name: &'static str,
    /// Those of calls and queries.
    handlers: BTreeMap<&'static str, HandlerTypes>,
    events: BTreeMap<&'static str, Type>,
    questions: BTreeMap<&'static str, QuestionTypes>,
    /// Those of each stream's parts that are JSON.
    streams: BTreeMap<&'static str, Type>,
    /// The shared state, or one value of the map.
    state: Option<Type>,
}

impl Table {
    /// Adds what another application sends to users.
    pub(super) fn merge(&mut self, other: Self) {
        self.events.extend(other.events);
        self.questions.extend(other.questions);
    }
}

#[derive(Clone)]
struct HandlerTypes {
    /// One for each argument that is `Data`.
    data: Vec<Type>,
    /// `None` if the signature does not say it.
    answer: Option<Type>,
    is_change: bool,
}

#[derive(Clone, Copy)]
struct QuestionTypes {
    data: Type,
    answer: Type,
}

/// A Rust type, which can describe itself.
#[derive(Clone, Copy, Debug)]
#[doc(hidden)]
#[expect(unnameable_types, reason = "only this crate implements the traits that return it")]
pub struct Type(fn(&mut SchemaGenerator) -> Schema);

impl Type {
    fn of<T: JsonSchema>() -> Self {
        Self(SchemaGenerator::subschema_for::<T>)
    }
}

impl JsonSchema for Principal {
    fn schema_name() -> Cow<'static, str> {
        String::schema_name()
    }

    fn inline_schema() -> bool {
        true
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        String::json_schema(generator)
    }
}

/// Why a file with TypeScript types was not current.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum TypeScriptError {
    /// A table has an invalid name, or that of another table or of a type. Nothing was written.
    #[error(
        "a table cannot be named {name:?}, because {why}: pass another name to `Channel::typed`"
    )]
    Name {
        /// The table's name.
        name: String,
        /// What is wrong with it.
        why: &'static str,
    },
    /// The file was missing or different. It is current now, so the next try succeeds.
    #[error("{} was outdated, and has been written: build your page, and commit the file", path.display())]
    Outdated {
        /// The file.
        path: PathBuf,
    },
    /// The file is outdated, and cannot be written.
    #[error("{} cannot be written: {cause}. A test's path starts at its package's folder", path.display())]
    Write {
        /// The file.
        path: PathBuf,
        /// The error of the system.
        cause: io::Error,
    },
}

debug_as_sentence!(TypeScriptError);
