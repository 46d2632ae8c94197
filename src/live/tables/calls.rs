//! Handlers that are transactions, and how any function gets its `Tx`.

use std::future::{Ready, ready};

use futures_util::FutureExt;

use super::{
    Tx,
    execution::{Execution, Once, snapshot},
};
use crate::{
    api::session::ClusterHandle,
    hub::CurrentCall,
    live::{
        Data, Granted, Result, Retry,
        functions::{
            Argument, CallHandler, CallReason, Context, Function, Guard, Load, Needs, Prepared,
            QueryHandler,
        },
        transactions::{CallAnswer, TransactionalCall, digest_of},
    },
};

/// A function without `async`, with the arguments `A`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a function with up to eight owned arguments",
    label = "expected an `fn` without `async`, or a closure such as `|tx: Tx| ...`"
)]
pub trait Transaction<A>: Send + Sync + 'static {
    /// What the function returns.
    type Output;

    /// Calls the function.
    fn call(&self, arguments: A) -> Self::Output;
}

macro_rules! implement_for_arguments {
    () => {};
    ($first:ident: $First:ident $(, $other:ident: $Other:ident)*) => {
        #[diagnostic::do_not_recommend]
        impl<F, R, $First $(, $Other)*> Transaction<($First, $($Other,)*)> for F
        where
            F: Fn($First $(, $Other)*) -> R + Send + Sync + 'static,
        {
            type Output = R;

            fn call(&self, ($first, $($other,)*): ($First, $($Other,)*)) -> R {
                self($first $(, $other)*)
            }
        }

        implement_for_arguments!($($other: $Other),*);
    };
}

implement_for_arguments!(a1: A1, a2: A2, a3: A3, a4: A4, a5: A5, a6: A6, a7: A7, a8: A8);

/// Lets a transaction pass for an async function, whose future is ready at once.
pub(in crate::live) struct Immediate<F>(pub(in crate::live) F);

impl<A, F: Transaction<A>> Function<A> for Immediate<F> {
    type Output = F::Output;
    type Future = Ready<F::Output>;

    fn call(&self, arguments: A) -> Self::Future {
        ready(self.0.call(arguments))
    }
}

/// The kind of function that [`Channel::transact`](crate::live::Channel::transact) takes.
#[derive(Debug)]
#[non_exhaustive]
pub struct TransactionHandler;

impl<S> Argument<S, TransactionHandler> for Tx {
    fn extract(context: &Context<'_>, _: &S) -> Result<Self> {
        let advice = "a transaction takes `Tx` once, and itself: no extractor can take it";
        Ok(context.take_prepared().ok_or(advice)?)
    }
}

impl<S, T: serde::de::DeserializeOwned> Argument<S, TransactionHandler> for Data<T> {
    fn extract(context: &Context<'_>, state: &S) -> Result<Self> {
        <Self as Argument<S, CallHandler>>::extract(context, state)
    }
}

impl<S, T: Clone + 'static> Argument<S, TransactionHandler> for Granted<T> {
    fn extract(context: &Context<'_>, state: &S) -> Result<Self> {
        <Self as Argument<S, CallHandler>>::extract(context, state)
    }
}

macro_rules! lend_a_snapshot_to {
    ($($Kind:ty),*) => {$(
        impl<S> Argument<S, $Kind> for Tx {
            fn declare(needs: &mut Needs<S>) {
                needs.extractors.push(|context, state| {
                    let cluster = <ClusterHandle as Argument<S, $Kind>>::extract(context, state)?;
                    Ok(Box::pin(async move { Ok(Box::new(snapshot(&cluster).await?) as Prepared) }))
                });
            }

            fn extract(context: &Context<'_>, _: &S) -> Result<Self> {
                Ok(context.take_prepared().expect("its extractor has run"))
            }
        }
    )*};
}

lend_a_snapshot_to!(Guard, Load, QueryHandler);

/// Runs a handler and commits its outcome, unless the call has one already. Returns the first outcome.
pub(in crate::live) async fn run_call(call: TransactionalCall<'_>) -> Result<CallAnswer> {
    let TransactionalCall { session, data, handler, .. } = call;
    let (cluster, id) = (session.cluster(), CurrentCall::id());
    let once = id.as_deref().map(|id| once_of(id, &call));
    let mut execution = Execution::new(&cluster, Some(session.path()), id.as_deref())?;
    loop {
        let mut context = handler.prepare(CallReason::Call(session, data), Vec::new()).await?;
        let function = |tx: Tx| {
            if CurrentCall::is_given_up(session.hub()) {
                return Err(
                    Retry::because("its client gave up while it waited for the tables").into()
                );
            }
            context.add_prepared(Box::new(tx));
            let outcome = (handler.call)(&context)?.now_or_never();
            outcome.expect("a transaction does not wait")?.into_answer()
        };
        let result = match &once {
            Some(once) => execution.try_run_once(once, function).await?,
            None => execution.try_run(function).await?,
        };
        if let Some(result) = result {
            return result;
        }
    }
}

/// Returns the outcome of an earlier run of a call, if there is one.
pub(in crate::live) async fn answer_again(
    call: TransactionalCall<'_>,
) -> Result<Option<CallAnswer>> {
    let Some(id) = CurrentCall::id() else { return Ok(None) };
    let tx = snapshot(&call.session.cluster()).await?;
    once_of(&id, &call).look_up(&tx)?.transpose()
}

fn once_of(id: &str, call: &TransactionalCall<'_>) -> Once {
    Once::new("call", id, digest_of(call.name, call.data.get()))
}
