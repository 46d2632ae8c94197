//! The traits by which [`App`](super::App) and [`Channel`] take functions. An application
//! implements only [`Extract`].
//!
//! The bounds for the arguments, for the result and for `Send` stand apart. So the compiler names the one that fails.

use std::{any::Any, fmt, sync::Arc};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use serde_json::value::RawValue;

use super::{Channel, Result};
use crate::{
    api::{directory::LateCluster, session::Session},
    hub::{Access, Allowed},
    id::Principal,
};

#[cfg(feature = "tables")]
pub use super::tables::{Transaction, TransactionHandler};
pub use super::{
    answer::{Answer, Outcome},
    extract::Extract,
    status::WithStatus,
};

/// An `async fn` or an async closure with the arguments `A`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not an async function with up to eight owned arguments",
    label = "expected an `async fn`, or a closure such as `async |topic: Topic| ...`"
)]
pub trait Function<A>: Send + Sync + 'static {
    /// What the function returns.
    type Output;

    /// The future of a call.
    type Future: Future<Output = Self::Output>;

    /// Calls the function.
    fn call(&self, arguments: A) -> Self::Future;
}

/// An argument of a function of the kind `K`, in an application with the state `S`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be an argument of a `{K}` in an `App<{S}>`",
    label = "this function takes `{Self}`",
    note = "a guard takes `Path<T>`, `Principal`, `Option<Principal>`, `Claims<T>`, `Topic` and `ClusterHandle`: only the sign-in sees the request",
    note = "a load also takes `Granted<T>`, `Rows` and `Tx`",
    note = "a handler also takes `Granted<T>`, `Caller`, `Tx`, and `Data<T>` with what the client has sent",
    note = "only a handler of `Channel::transact`, a query, a guard and a load take `tables::Tx`",
    note = "a query takes the same as a handler, except `Caller`",
    note = "all take `State<T>`, where `T` is what `App::with_state` was given, or implements `FromRef` for that",
    note = "the `T` of `Data`, `Path` and `Claims` needs `#[derive(serde::Deserialize)]`",
    note = "a type of your own needs `Extract`, and fits where all of its parts fit"
)]
pub trait Argument<S, K>: Sized {
    #[doc(hidden)]
    fn declare(_: &mut Needs<S>) {}

    #[doc(hidden)]
    fn extract(context: &Context<'_>, state: &S) -> Result<Self>;
}

/// A [`Channel`] whose functions fit an application with the state `S`.
#[diagnostic::on_unimplemented(
    message = "a `{Self}` does not fit an `App<{S}>`: their states differ",
    label = "the `State` that its functions take is not that of the application",
    note = "create the application with `App::with_state(state)`, and let a function that builds a channel return `Channel<YourState>`"
)]
pub trait ChannelFor<S> {
    #[doc(hidden)]
    fn into_channel(self) -> Channel<S>;
}

#[diagnostic::do_not_recommend]
impl<S> ChannelFor<S> for Channel<S> {
    fn into_channel(self) -> Self {
        self
    }
}

/// A tuple of [`Argument`]s.
pub trait Arguments<S, K>: Sized {
    #[doc(hidden)]
    fn declare(needs: &mut Needs<S>);

    #[doc(hidden)]
    fn extract(context: &Context<'_>, state: &S) -> Result<Self>;
}

macro_rules! implement_for_arguments {
    ($($argument:ident: $A:ident),*) => {
        #[diagnostic::do_not_recommend]
        impl<F, Fut: Future, $($A),*> Function<($($A,)*)> for F
        where
            F: Fn($($A),*) -> Fut + Send + Sync + 'static,
        {
            type Output = Fut::Output;
            type Future = Fut;

            fn call(&self, ($($argument,)*): ($($A,)*)) -> Fut {
                self($($argument),*)
            }
        }

        impl<S, K, $($A: Argument<S, K>),*> Arguments<S, K> for ($($A,)*) {
            #[allow(unused_variables, reason = "a function may have no argument")]
            fn declare(needs: &mut Needs<S>) {
                $($A::declare(needs);)*
            }

            #[allow(unused_variables, reason = "a function may have no argument")]
            fn extract(context: &Context<'_>, state: &S) -> Result<Self> {
                Ok(($($A::extract(context, state)?,)*))
            }
        }
    };
}

implement_for_arguments!();
implement_for_arguments!(a1: A1);
implement_for_arguments!(a1: A1, a2: A2);
implement_for_arguments!(a1: A1, a2: A2, a3: A3);
implement_for_arguments!(a1: A1, a2: A2, a3: A3, a4: A4);
implement_for_arguments!(a1: A1, a2: A2, a3: A3, a4: A4, a5: A5);
implement_for_arguments!(a1: A1, a2: A2, a3: A3, a4: A4, a5: A5, a6: A6);
implement_for_arguments!(a1: A1, a2: A2, a3: A3, a4: A4, a5: A5, a6: A6, a7: A7);
implement_for_arguments!(a1: A1, a2: A2, a3: A3, a4: A4, a5: A5, a6: A6, a7: A7, a8: A8);

/// The kind of function that [`Channel::new`] takes.
#[derive(Debug)]
#[non_exhaustive]
pub struct Guard;

/// The kind of function that [`Channel::load`] takes.
#[derive(Debug)]
#[non_exhaustive]
pub struct Load;

/// The kind of function that [`Channel::on`] takes.
#[derive(Debug)]
#[non_exhaustive]
pub struct CallHandler;

/// The kind of function that [`Channel::query`] takes.
#[derive(Debug)]
#[non_exhaustive]
pub struct QueryHandler;

/// What the arguments of a function are taken from.
#[doc(hidden)]
pub struct Context<'a> {
    pub(super) reason: CallReason<'a>,
    prepared: Mutex<Vec<Prepared>>,
}

/// An argument that had to be awaited.
pub(super) type Prepared = Box<dyn Any + Send>;

/// What must happen before the arguments of a function can be taken from its [`Context`].
#[derive(Debug)]
#[doc(hidden)]
pub struct Needs<S> {
    /// True if an argument needs the answer of the channel's guard.
    pub(super) guard: bool,
    /// True if an argument says who the client is.
    pub(super) user: bool,
    /// How many arguments are a `Tx`.
    pub(super) transactions: usize,
    /// The application's own extractors, each after its parts.
    pub(super) extractors: Vec<Extractor<S>>,
}

type Extractor<S> = fn(&Context<'_>, &S) -> Result<Running<Prepared>>;

/// Why a function is called.
#[derive(Clone, Copy)]
pub(super) enum CallReason<'a> {
    /// A guard or a load is asked.
    Access(&'a Access, &'a LateCluster),
    /// A client has called a handler with this data.
    Call(&'a Session, &'a RawValue),
}

impl Context<'_> {
    pub(super) fn add_prepared(&mut self, argument: Prepared) {
        self.prepared.get_mut().push(argument);
    }

    /// Takes the latest prepared argument of this type.
    pub(super) fn take_prepared<T: 'static>(&self) -> Option<T> {
        let mut prepared = self.prepared.lock();
        let at = prepared.iter().rposition(|argument| argument.is::<T>())?;
        Some(*prepared.remove(at).downcast().ok()?)
    }

    pub(super) fn principal(&self) -> Option<&Principal> {
        match self.reason {
            CallReason::Access(access, _) => access.principal(),
            CallReason::Call(session, _) => session.principal(),
        }
    }

    pub(super) fn params(&self) -> Vec<(&str, &str)> {
        match self.reason {
            CallReason::Access(access, _) => access.params().collect(),
            CallReason::Call(session, _) => session.params().collect(),
        }
    }

    pub(super) fn allowed(&self) -> Option<&Allowed> {
        match self.reason {
            CallReason::Access(access, _) => access.allowed.as_deref(),
            CallReason::Call(session, _) => session.allowed(),
        }
    }
}

impl fmt::Debug for Context<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Context").finish_non_exhaustive()
    }
}

/// A function that returns a `T`, whatever its arguments are. It still needs the state of its application.
pub(super) struct Unbound<S, T> {
    call: Arc<CallWithState<S, T>>,
    needs: Arc<Needs<S>>,
}

type CallWithState<S, T> = dyn Fn(&Context<'_>, &S) -> Result<Running<T>> + Send + Sync;

pub(super) type CallWithoutState<T> = dyn Fn(&Context<'_>) -> Result<Running<T>> + Send + Sync;

type Running<T> = BoxFuture<'static, Result<T>>;

impl<S: 'static, T: 'static> Unbound<S, T> {
    /// Wraps an application's function so that its type no longer depends on its arguments. The wrapper extracts the
    /// arguments from each call's context, and `convert` turns the function's result into a `T`.
    pub(super) fn new<K, A, F, R: 'static>(function: F, convert: fn(R) -> Result<T>) -> Self
    where
        A: Arguments<S, K>,
        F: Function<A, Output = Result<R>, Future: Send + 'static>,
    {
        let call = move |context: &Context<'_>, state: &S| -> Result<Running<T>> {
            let running = function.call(A::extract(context, state)?);
            Ok(Box::pin(futures_util::FutureExt::map(running, move |result| convert(result?))))
        };
        let mut needs =
            Needs { guard: false, user: false, transactions: 0, extractors: Vec::new() };
        A::declare(&mut needs);
        Self { call: Arc::new(call), needs: Arc::new(needs) }
    }

    /// Stores a copy of the application's state with the function, so that callers pass only the context.
    pub(super) fn bind(self, state: &S) -> Bound<T>
    where
        S: Clone + Send + Sync,
    {
        let bind = |&extractor: &Extractor<S>| -> Arc<CallWithoutState<Prepared>> {
            let state = state.clone();
            Arc::new(move |context| extractor(context, &state))
        };
        let (call, state) = (self.call, state.clone());
        Bound {
            extractors: self.needs.extractors.iter().map(bind).collect(),
            call: Arc::new(move |context| call(context, &state)),
            needs_guard: self.needs.guard,
            sees_user: self.needs.user || self.needs.guard,
            transactions: self.needs.transactions,
        }
    }
}

impl<S, T> Clone for Unbound<S, T> {
    fn clone(&self) -> Self {
        Self { call: Arc::clone(&self.call), needs: Arc::clone(&self.needs) }
    }
}

/// A function with the state of its application.
pub(super) struct Bound<T> {
    pub(super) extractors: Vec<Arc<CallWithoutState<Prepared>>>,
    pub(super) call: Arc<CallWithoutState<T>>,
    /// True if the function takes the guard's value.
    pub(super) needs_guard: bool,
    /// True if the function's result may depend on who the client is.
    pub(super) sees_user: bool,
    /// How often the function takes `Tx`. More than once is a mistake.
    pub(super) transactions: usize,
}

impl<T> Bound<T> {
    pub(super) async fn call(&self, reason: CallReason<'_>) -> Result<T> {
        self.call_with(reason, Vec::new()).await
    }

    /// Calls the function with some arguments that are prepared already.
    pub(super) async fn call_with(
        &self,
        reason: CallReason<'_>,
        prepared: Vec<Prepared>,
    ) -> Result<T> {
        let context = self.prepare(reason, prepared).await?;
        let running = (self.call)(&context)?;
        running.await
    }

    /// Runs the function's extractors.
    pub(super) async fn prepare<'a>(
        &self,
        reason: CallReason<'a>,
        prepared: Vec<Prepared>,
    ) -> Result<Context<'a>> {
        let mut context = Context { reason, prepared: prepared.into() };
        for extractor in &self.extractors {
            let extracting = extractor(&context)?;
            let argument = extracting.await?;
            context.add_prepared(argument);
        }
        Ok(context)
    }
}

impl<T> Clone for Bound<T> {
    fn clone(&self) -> Self {
        Self { extractors: self.extractors.clone(), call: Arc::clone(&self.call), ..*self }
    }
}
