//! What guards, loads and handlers may take as arguments.

use std::any::type_name;

use axum::extract::{FromRef, Path, State};
use serde::de::DeserializeOwned;

use super::{
    Caller, Result,
    functions::{Argument, CallHandler, CallReason, Context, Load, Needs, QueryHandler},
    path, refuse,
};
use crate::{
    api::{
        session::{ClusterHandle, Session},
        topic::Topic,
    },
    hub::Rows,
    id::Principal,
    message::{refusal::code, surrogates::replace_lone_surrogates},
};

/// The most bytes of the explanation for invalid data, which may quote all of it.
const MAX_EXPLANATION_BYTES: usize = 300;

/// What the client has sent with its call or its query. Data that is not a `T` is refused with the code `invalid_data`.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::exhaustive_structs, reason = "a handler takes it apart")]
pub struct Data<T>(pub T);

/// The [claims](Principal::with_claims) that the sign-in has given the user. A client without such claims is refused.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::exhaustive_structs, reason = "a function takes it apart")]
pub struct Claims<T>(pub T);

/// The value that the channel's guard has passed on with [`Allow::with`](super::Allow::with), such as a role.
///
/// If the guard has passed no `T`, the call fails, and the log says why.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::exhaustive_structs, reason = "a function takes it apart")]
pub struct Granted<T>(pub T);

#[diagnostic::do_not_recommend]
impl<S, K, T: FromRef<S>> Argument<S, K> for State<T> {
    fn extract(_: &Context<'_>, state: &S) -> Result<Self> {
        Ok(Self(T::from_ref(state)))
    }
}

impl<S, K, T: DeserializeOwned> Argument<S, K> for Path<T> {
    fn extract(context: &Context<'_>, _: &S) -> Result<Self> {
        path::parse(&context.params()).map(Self)
    }
}

impl<S, K> Argument<S, K> for Principal {
    fn declare(needs: &mut Needs<S>) {
        needs.user = true;
    }

    fn extract(context: &Context<'_>, _: &S) -> Result<Self> {
        signed_in_user(context).cloned()
    }
}

impl<S, K> Argument<S, K> for Option<Principal> {
    fn declare(needs: &mut Needs<S>) {
        needs.user = true;
    }

    fn extract(context: &Context<'_>, _: &S) -> Result<Self> {
        Ok(context.principal().cloned())
    }
}

impl<S, K, T: DeserializeOwned> Argument<S, K> for Claims<T> {
    fn declare(needs: &mut Needs<S>) {
        needs.user = true;
    }

    fn extract(context: &Context<'_>, _: &S) -> Result<Self> {
        let claims = signed_in_user(context)?.claims_json().unwrap_or("null");
        // Serde's explanation would quote the claims.
        let claims = serde_json::from_str(claims).map(Self);
        claims.or_else(|_| refuse(code::FORBIDDEN, "the user lacks the needed claims"))
    }
}

impl<S, T: Clone + 'static> Argument<S, Load> for Granted<T> {
    fn declare(needs: &mut Needs<S>) {
        needs.guard = true;
    }

    fn extract(context: &Context<'_>, _: &S) -> Result<Self> {
        granted(context)
    }
}

impl<S> Argument<S, Load> for Rows {
    fn extract(context: &Context<'_>, _: &S) -> Result<Self> {
        match context.reason {
            CallReason::Access(access, _) => Ok(access.rows()),
            CallReason::Call(..) => unreachable!("a load is no handler"),
        }
    }
}

impl<S, T: Clone + 'static> Argument<S, CallHandler> for Granted<T> {
    fn extract(context: &Context<'_>, _: &S) -> Result<Self> {
        granted(context)
    }
}

impl<S, T: Clone + 'static> Argument<S, QueryHandler> for Granted<T> {
    fn extract(context: &Context<'_>, _: &S) -> Result<Self> {
        granted(context)
    }
}

impl<S, T: DeserializeOwned> Argument<S, CallHandler> for Data<T> {
    fn extract(context: &Context<'_>, _: &S) -> Result<Self> {
        data(context)
    }
}

impl<S, T: DeserializeOwned> Argument<S, QueryHandler> for Data<T> {
    fn extract(context: &Context<'_>, _: &S) -> Result<Self> {
        data(context)
    }
}

impl<S, K> Argument<S, K> for Topic {
    fn extract(context: &Context<'_>, _: &S) -> Result<Self> {
        match context.reason {
            CallReason::Access(access, cluster) => Ok(cluster.get()?.topic(access.topic())?),
            CallReason::Call(session, _) => Ok(session.topic()),
        }
    }
}

impl<S, K> Argument<S, K> for ClusterHandle {
    fn extract(context: &Context<'_>, _: &S) -> Result<Self> {
        match context.reason {
            CallReason::Access(_, cluster) => Ok(cluster.get()?),
            CallReason::Call(session, _) => Ok(session.cluster()),
        }
    }
}

impl<S> Argument<S, CallHandler> for Caller {
    fn extract(context: &Context<'_>, _: &S) -> Result<Self> {
        Ok(Self::new(calling_session(context).clone()))
    }
}

fn signed_in_user<'a>(context: &'a Context<'_>) -> Result<&'a Principal> {
    context.principal().map_or_else(|| refuse(code::UNAUTHORIZED, "sign in first"), Ok)
}

/// Parses the call's JSON data. Refuses the call, with a shortened explanation, if the data has the wrong form.
fn data<T: DeserializeOwned>(context: &Context<'_>) -> Result<Data<T>> {
    let CallReason::Call(_, data) = context.reason else { unreachable!("a handler has a call") };
    serde_json::from_str(&replace_lone_surrogates(data.get())).map(Data).or_else(|error| {
        let mut why = format!("invalid data: {error}");
        why.truncate(why.floor_char_boundary(MAX_EXPLANATION_BYTES));
        refuse(code::INVALID_DATA, why)
    })
}

fn granted<T: Clone + 'static>(context: &Context<'_>) -> Result<Granted<T>> {
    let value = context.allowed().and_then(|allowed| allowed.granted.as_deref()?.downcast_ref());
    let missing =
        || format!("the guard has granted no `{}`: add it with `Allow::with`", type_name::<T>());
    Ok(Granted(T::clone(value.ok_or_else(missing)?)))
}

fn calling_session<'a>(context: &Context<'a>) -> &'a Session {
    let CallReason::Call(session, _) = context.reason else { unreachable!("a handler has a call") };
    session
}
