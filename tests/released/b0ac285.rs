//! The public interface of the release `b0ac285`: what compiled with it must compile with this version.
//!
//! Of `proto`, only what the crate exports at its top level is here. This file has the macros, and its modules have
//! the lists. Never take a line away: give a better function beside the old one instead.

#![allow(
    deprecated,
    irrefutable_let_patterns,
    unused,
    clippy::all,
    clippy::pedantic,
    clippy::restriction,
    reason = "only the compiler reads this"
)]

use std::{
    borrow::{Borrow, Cow},
    collections::BTreeMap,
    convert::Infallible,
    error::Error as StdError,
    fmt::{Debug, Display},
    hash::Hash,
    io,
    iter::Sum,
    net::{
        IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6, TcpListener,
        ToSocketAddrs, UdpSocket,
    },
    num::{NonZeroU32, NonZeroUsize},
    ops::{AddAssign, Deref},
    path::PathBuf,
    str::{FromStr, Utf8Error},
    sync::Arc,
    time::{Duration, SystemTime},
};

use exosphere::{bytes::Bytes, http, *};
use futures_core::Stream;
use serde::{Serialize, de::DeserializeOwned};

/// Checks that a function accepts all that these arguments allow, and returns this result. Type parameters and
/// `where` clauses stand in brackets. The result of an `async fn` is written as a future.
macro_rules! signatures {
    ($($path:path: $($keyword:ident)+ $([$($parameter:tt)*])? ($($argument:ident: $type:ty),*)
        $(-> $result:ty)? $(where [$($clause:tt)*])?;)+) => {
        $(const _: () = {
            $($keyword)+ call<'a, $($($parameter)*)?>($($argument: $type),*) $(-> $result)?
            $(where $($clause)*)? {
                $path($($argument),*)
            }
        };)+
    };
}

/// Checks that each of the types implements all of the traits.
macro_rules! implements {
    ($($($bound:path)|+ : $($type:ty),+;)+) => {
        $(const _: fn() = || {
            fn all<T: Sized $(+ $bound)+>() {}
            $(all::<$type>();)+
        };)+
    };
}

/// Checks that a type implements a trait that has parameters or associated types. Type parameters and `where`
/// clauses stand in brackets.
macro_rules! impls {
    ($($type:ty: $bound:path $([$($parameter:tt)*])? $(where [$($clause:tt)*])?;)+) => {
        $(const _: () = {
            fn check<'a, $($($parameter)*)?>(value: $type) -> impl $bound $(where $($clause)*)? {
                value
            }
        };)+
    };
}

/// Checks that constants are there, with their types.
macro_rules! constants {
    ($($path:path: $type:ty;)+) => { $(const _: $type = $path;)+ };
}

/// Checks that fields are there, with their types.
macro_rules! fields {
    ($($type:ty { $($field:tt: $of:ty),+ };)+) => {
        $($(const _: fn($type) -> $of = |value| value.$field;)+)+
    };
}

/// Checks that variants are there, with the types of their fields.
macro_rules! variants {
    ($($type:ty { $($name:ident $({ $($field:tt: $of:ty),+ })?),+ };)+) => {
        $(const _: () = {
            type Type = $type;
            $(
                const _: fn(Type) -> bool = |value| matches!(value, Type::$name { .. });
                $($(const _: fn(Type) -> Option<$of> = |value| {
                    if let Type::$name { $field: field, .. } = value { Some(field) } else { None }
                };)+)?
            )+
        };)+
    };
}

/// Checks that a type has no further fields or variants. Applications may name all of them.
macro_rules! exhaustive {
    ($($type:ty: $pattern:pat,)+) => { $(const _: fn($type) = |value| { let ($pattern) = value; };)+ };
}

#[path = "b0ac285/functions.rs"]
mod functions;
#[path = "b0ac285/impls.rs"]
mod impls;
#[path = "b0ac285/module_functions.rs"]
mod module_functions;
#[path = "b0ac285/traits.rs"]
mod traits;
#[path = "b0ac285/types.rs"]
mod types;
