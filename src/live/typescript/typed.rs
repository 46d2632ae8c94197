//! [`Typed`]: a channel that records the types of its handlers.

use schemars::JsonSchema;
use serde::Serialize;

use super::{HandlerTypes, Table, Type, TypedAnswer, TypedArguments};
use crate::live::{
    Channel, Event, Result,
    functions::{Answer, Arguments, CallHandler, ChannelFor, Function, QueryHandler},
};

impl<S> Channel<S> {
    /// Gives this channel a table of this name in the application's [TypeScript types](crate::live::App::typescript).
    ///
    /// Call it after the channel's settings, and before its handlers. A handler that was added earlier takes and
    /// returns `unknown`.
    pub fn typed(mut self, name: &'static str) -> Typed<S> {
        self.types = Some(Table { name, ..Table::default() });
        Typed(self)
    }
}

/// A [`Channel`] with TypeScript types. It reads those of calls and queries from their functions. Declare its events and
/// its state, which no signature names.
///
/// # Examples
///
/// ```
/// use exosphere::live::*;
///
/// #[derive(schemars::JsonSchema, serde::Deserialize, serde::Serialize)]
/// struct Comment {
///     text: String,
/// }
///
/// const COMMENTED: Event<Comment> = Event::new("commented");
///
/// async fn comment(project: Topic, Data(comment): Data<Comment>) -> Result {
///     Ok(project.emit(COMMENTED, comment).await?)
/// }
///
/// let project = Channel::new(signed_in).typed("Project").on("comment", comment).emits(COMMENTED);
/// let types = App::new().channel("/project/{id}", project).typescript()?;
/// assert!(types.contains("comment(data: Comment): null;"));
/// # Ok::<(), exosphere::typescript::TypeScriptError>(())
/// ```
#[derive(Clone, Debug)]
#[must_use = "pass it to `App::channel`"]
pub struct Typed<S = ()>(Channel<S>);

impl<S: Clone + Send + Sync + 'static> Typed<S> {
    /// Does the same as [`Channel::on`], and records the handler's types.
    pub fn on<A, F, T>(self, name: &'static str, handler: F) -> Self
    where
        A: Arguments<S, CallHandler> + TypedArguments,
        F: Function<A, Output = Result<T>, Future: Send + 'static>,
        T: Answer + TypedAnswer,
    {
        Self(self.0.on(name, handler)).record::<A, T>(name)
    }

    /// Does the same as [`Channel::on_read`], and records the handler's types.
    pub fn on_read<A, F, T>(self, name: &'static str, handler: F) -> Self
    where
        A: Arguments<S, CallHandler> + TypedArguments,
        F: Function<A, Output = Result<T>, Future: Send + 'static>,
        T: Answer + TypedAnswer,
    {
        Self(self.0.on_read(name, handler)).record::<A, T>(name)
    }

    /// Does the same as [`Channel::query`], and records the query's types.
    pub fn query<A, F, T>(self, name: &'static str, query: F) -> Self
    where
        A: Arguments<S, QueryHandler> + TypedArguments,
        F: Function<A, Output = Result<T>, Future: Send + 'static>,
        T: Serialize + TypedAnswer + 'static,
    {
        Self(self.0.query(name, query)).record::<A, T>(name)
    }

    /// Declares an event of this channel, or a change of its state.
    pub fn emits<T: JsonSchema>(mut self, event: Event<T>) -> Self {
        self.types().events.insert(event.name(), Type::of::<T>());
        self
    }

    /// Declares the type of the state that the channel's [load](Channel::load) returns. Defaults to `unknown`.
    pub fn state<T: JsonSchema>(mut self) -> Self {
        self.types().state = Some(Type::of::<T>());
        self
    }

    /// Does the same as [`Channel::stream`], for a stream whose writer passes a `T` to
    /// [`append_json`](crate::StreamWriter::append_json). A stream of nothing but text is a `stream::<()>`.
    pub fn stream<T: JsonSchema>(mut self, name: &'static str) -> Self {
        self.types().streams.insert(name, Type::of::<T>());
        Self(self.0.stream(name))
    }

    /// Does the same as [`Channel::map`], and declares the type of the map's values.
    pub fn map<T: JsonSchema>(self) -> Self {
        Self(self.0.map()).state::<T>()
    }

    /// Does the same as [`Channel::table`], for a table whose values have the type `T`.
    #[cfg(feature = "tables")]
    pub fn table<T: JsonSchema>(self) -> Self {
        Self(self.0.table()).state::<T>()
    }

    /// Does the same as [`Channel::transact`], and records the types of the data and the answer.
    #[cfg(feature = "tables")]
    pub fn transact<A, F, T>(self, name: &'static str, transaction: F) -> Self
    where
        A: Arguments<S, crate::live::functions::TransactionHandler> + TypedArguments,
        F: crate::live::functions::Transaction<A, Output = Result<T>>,
        T: Send + Serialize + TypedAnswer + 'static,
    {
        Self(self.0.transact(name, transaction)).record::<A, T>(name)
    }

    fn record<A: TypedArguments, T: TypedAnswer>(mut self, name: &'static str) -> Self {
        let types = HandlerTypes { data: A::data(), answer: T::answer(), is_change: T::IS_CHANGE };
        self.types().handlers.insert(name, types);
        self
    }

    fn types(&mut self) -> &mut Table {
        self.0.types.as_mut().expect("`Channel::typed` has made the table")
    }
}

#[diagnostic::do_not_recommend]
impl<S> ChannelFor<S> for Typed<S> {
    fn into_channel(self) -> Channel<S> {
        self.0
    }
}
