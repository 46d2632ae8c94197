//! Reads from a handler's signature what a client sends, and what it gets.

use std::marker::PhantomData;

use schemars::JsonSchema;
use serde::Serialize;

use super::Type;
use crate::{
    api::session::ClusterHandle,
    live::{
        Caller, Changed, Claims, Data, Granted, Path, Principal, Result, State, Topic,
        functions::{Answer, Extract, Outcome},
    },
};

/// An argument of a [`Typed`](super::Typed) channel's handler.
#[diagnostic::on_unimplemented(
    message = "`{Self}` has no TypeScript type",
    label = "this function takes `{Self}`",
    note = "the `T` of `Data` needs `#[derive(schemars::JsonSchema)]`"
)]
pub trait TypedArgument {
    #[doc(hidden)]
    fn data() -> Vec<Type> {
        Vec::new()
    }
}

impl<T: JsonSchema> TypedArgument for Data<T> {
    fn data() -> Vec<Type> {
        vec![Type::of::<T>()]
    }
}

#[diagnostic::do_not_recommend]
impl<T: Extract<From: TypedArguments>> TypedArgument for T {
    fn data() -> Vec<Type> {
        T::From::data()
    }
}

impl TypedArgument for Caller {}
impl<T> TypedArgument for Claims<T> {}
impl TypedArgument for ClusterHandle {}
impl<T> TypedArgument for Granted<T> {}
impl TypedArgument for Option<Principal> {}
impl<T> TypedArgument for Path<T> {}
impl TypedArgument for Principal {}
impl<T> TypedArgument for State<T> {}
impl TypedArgument for Topic {}
#[cfg(feature = "tables")]
impl TypedArgument for crate::live::tables::Tx {}
#[cfg(feature = "sqlx-0_9")]
impl TypedArgument for crate::live::postgres::Tx {}

/// A tuple of [`TypedArgument`]s.
pub trait TypedArguments {
    #[doc(hidden)]
    fn data() -> Vec<Type>;
}

macro_rules! implement_for_arguments {
    () => {
        impl TypedArguments for () {
            fn data() -> Vec<Type> {
                Vec::new()
            }
        }
    };
    ($First:ident $(, $Other:ident)*) => {
        impl<$First: TypedArgument $(, $Other: TypedArgument)*> TypedArguments for ($First, $($Other,)*) {
            fn data() -> Vec<Type> {
                [$First::data() $(, $Other::data())*].concat()
            }
        }

        implement_for_arguments!($($Other),*);
    };
}

implement_for_arguments!(A1, A2, A3, A4, A5, A6, A7, A8);

/// What a handler of a [`Typed`](super::Typed) channel may answer with.
#[diagnostic::on_unimplemented(
    message = "`{Self}` has no TypeScript type",
    label = "this function returns `{Self}`",
    note = "add `#[derive(schemars::JsonSchema)]` to it"
)]
pub trait TypedAnswer {
    #[doc(hidden)]
    const IS_CHANGE: bool = false;

    #[doc(hidden)]
    fn answer() -> Option<Type>;
}

#[diagnostic::do_not_recommend]
impl<T: JsonSchema> TypedAnswer for T {
    fn answer() -> Option<Type> {
        Some(Type::of::<T>())
    }
}

impl TypedAnswer for Changed {
    const IS_CHANGE: bool = true;

    fn answer() -> Option<Type> {
        None
    }
}

/// A [`Changed`] whose signature names the type of its answer: see [`Changed::with`].
#[derive(Debug)]
#[must_use = "return it from the handler"]
pub struct ChangedWith<T> {
    changed: Changed,
    answer: PhantomData<fn() -> T>,
}

impl Changed {
    /// Does the same as [`answer`](Self::answer), and keeps the type of `data` for TypeScript. There, the `data` of a
    /// plain `Changed` is `unknown`.
    pub fn with<T: Serialize>(self, data: T) -> ChangedWith<T> {
        ChangedWith { changed: self.answer(data), answer: PhantomData }
    }
}

impl<T: 'static> Answer for ChangedWith<T> {
    fn into_outcome(self) -> Result<Outcome> {
        self.changed.into_outcome()
    }
}

impl<T: JsonSchema> TypedAnswer for ChangedWith<T> {
    const IS_CHANGE: bool = true;

    fn answer() -> Option<Type> {
        Some(Type::of::<T>())
    }
}
