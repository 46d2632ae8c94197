//! Functions that return the error type of an application's routes.

use axum::{
    Json,
    http::StatusCode,
    response::{IntoResponse, Redirect, Response},
};
use exosphere::{client::CallError, sim::Cluster};

use super::*;

struct AppError(u16);

impl IntoResponse for AppError {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.0).unwrap();
        match self.0 {
            303 => Redirect::to("/login").into_response(),
            409 => {
                (status, Json(json!({ "message": "It is taken.", "by": "bob" }))).into_response()
            }
            422 => {
                (status, Json(json!({ "code": "too_low", "error": "Bid more." }))).into_response()
            }
            410 => status.into_response(),
            _ => (status, "The cause.").into_response(),
        }
    }
}

async fn fail(Data(status): Data<u16>) -> Result<u16, AppError> {
    if status == 200 { Ok(status) } else { Err(AppError(status)) }
}

async fn guard(Path(id): Path<u32>) -> Result<Allow, StatusCode> {
    if id == 1 { Ok(Allow::write()) } else { Err(StatusCode::NOT_FOUND) }
}

#[test]
fn the_status_of_an_own_error_decides_the_refusal() {
    let channel = Channel::new(with_status(guard))
        .on("call", with_status(fail))
        .query("query", with_status(fail));
    let cluster =
        Cluster::builder(1).mount(App::new().channel("/{id}/a", channel)).start().unwrap();
    cluster.run(async {
        let client = cluster.connect(0, "/live").await.unwrap();
        assert_eq!(client.subscribe("/2/a").await.unwrap_err().code(), Some("not_found"));
        let channel = client.subscribe("/1/a").await.unwrap();
        assert_eq!(channel.call::<u16>("call", 200).await.unwrap(), 200);
        assert_eq!(channel.query::<u16>("query", 403).await.unwrap_err().code(), Some("forbidden"));

        for (status, code, message, is_temporary) in [
            (303, "unauthorized", "sign in first", false),
            (400, "bad_request", "The cause.", false),
            (401, "unauthorized", "The cause.", false),
            (404, "not_found", "The cause.", false),
            (408, "unavailable", "The cause.", true),
            (409, "conflict", "It is taken.", false),
            (410, "gone", "Gone", false),
            (418, "im_a_teapot", "The cause.", false),
            (422, "too_low", "Bid more.", false),
            (429, "rate_limited", "The cause.", true),
            (500, "internal", "the message could not be handled", true),
            (503, "unavailable", "Service Unavailable", true),
        ] {
            let Err(CallError::Refused(refusal)) = channel.call::<u16>("call", status).await else {
                panic!("{status} is no refusal");
            };
            let found = (refusal.code(), refusal.reason(), refusal.is_temporary());
            assert_eq!(found, (Some(code), message, is_temporary), "{status}");
            let by = refusal.data::<Value>().unwrap().and_then(|data| data.get("by").cloned());
            assert_eq!(by, (status == 409).then(|| json!("bob")));
        }
    });
}

#[tokio::test]
async fn a_route_answers_with_a_refusal_and_hides_any_other_error() {
    for (error, status, body) in [
        (refuse::<()>("late", "Too late."), 400, r#"{"error":"late","message":"Too late."}"#),
        (Err("the secret cause".into()), 500, "the message could not be handled"),
    ] {
        let response = error.into_response();
        assert_eq!(response.status(), status);
        assert_eq!(axum::body::to_bytes(response.into_body(), 1_000).await.unwrap(), body);
    }
}
