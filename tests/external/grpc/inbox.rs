//! Users: the inbox `@me`, signing out, and credentials that expire.

use std::time::SystemTime;

use exosphere::History;

use exosphere::live::App;

use super::*;

async fn with_inbox(place: &Place) -> Node {
    let builder =
        place.node().authenticate(authenticate).mount(App::new().inbox(History::default()));
    builder.start().await.unwrap()
}

#[tokio::test]
async fn an_inbox_has_what_came_while_its_client_was_away_also_in_a_later_session() {
    let place = Place::new("grpc-inbox");
    let nodes = [with_inbox(&place).await, with_inbox(&place).await];
    meet(nodes.each_ref()).await;
    let grpc = nodes.each_ref().map(serve_grpc);
    let ana = nodes[0].cluster().user("ana");
    ana.send("old").await.unwrap();
    let mut call = Call::by(grpc[0], "ana").await;
    let id = call.subscribe(Said::new(SUBSCRIBE, "@me").with("X-Exosphere-History", "5")).await;
    let old = call.next().await;
    assert_eq!((&*old.topic, &*old.payload), ("@me", "old"));
    agree_on_owner(&nodes, &id).await;
    drop(call);

    ana.send("while away").await.unwrap();
    let mut call = Call::by(grpc[1], "ana").await;
    let back = Said::new(SUBSCRIBE, "@me").of(&id);
    assert_eq!(call.subscribe(back.clone().at(&old.headers[POSITION])).await, id);
    let missed = call.next().await;
    assert_eq!(missed.payload, "while away");
    call.say(Said::new(UNSUBSCRIBE, "@me")).await;
    assert_eq!(call.next().await.kind, ACK);
    until("the session is over", || ana.topic().members().is_empty()).await;

    ana.send("without a session").await.unwrap();
    assert_ne!(call.subscribe(back.at(&missed.headers[POSITION])).await, id);
    assert_eq!(call.text("@me").await, "without a session");
}

#[tokio::test]
async fn only_its_user_reads_an_inbox_and_no_client_writes_to_it() {
    let place = Place::new("grpc-own-inbox");
    let node = with_inbox(&place).await;
    let grpc = serve_grpc(&node);
    let mut ana = Call::by(grpc, "ana").await;
    let id = ana.subscribe(Said::new(SUBSCRIBE, "@user/ana")).await;
    for (user, topic, code) in [
        ("", "@me", Code::Unauthenticated),
        ("", "@user/ana", Code::Unauthenticated),
        ("bob", "@user/ana", Code::PermissionDenied),
    ] {
        let mut call = Call::by(grpc, user).await;
        call.say(Said::new(SUBSCRIBE, topic).of(&id)).await;
        let refused = call.next().await;
        assert_eq!((refused.code(), &*refused.headers[ENDED]), (code, "1"), "{user:?} {topic}");
    }
    let mut bob = Call::by(grpc, "bob").await;
    assert_ne!(bob.subscribe(Said::new(SUBSCRIBE, "@me").of(&id)).await, id);
    let plain = Said::message("@user/ana", "forged").of(&id);
    for said in [plain.clone().with(KEY, "k"), plain.clone()] {
        ana.say(said.clone()).await;
        assert_eq!(ana.next().await.code(), Code::PermissionDenied);
        assert_eq!(send_by(grpc, "ana", said).await.unwrap_err().code(), Code::PermissionDenied);
    }
    bob.say(plain).await;
    assert_eq!(bob.next().await.code(), Code::PermissionDenied);
    node.cluster().user("ana").send("for ana").await.unwrap();
    node.cluster().user("bob").send("for bob").await.unwrap();
    assert_eq!(ana.text("@user/ana").await, "for ana");
    assert_eq!(bob.text("@me").await, "for bob");
}

#[tokio::test]
async fn signing_out_and_an_expired_credential_end_the_topics_of_a_stream() {
    let place = Place::new("grpc-sign-out");
    let end = Arc::new(Mutex::new(SystemTime::UNIX_EPOCH + Duration::from_secs(1 << 33)));
    let until = Arc::clone(&end);
    let authenticate = move |_: Parts| {
        let ana = Principal::new("ana").unwrap().until(*until.lock().unwrap());
        async move { Ok(Some(ana)) }
    };
    let builder = place.node().route("/chat/{room}", Chat).authenticate(authenticate);
    let node = builder.start().await.unwrap();
    let mut call = Call::new(serve_grpc(&node)).await;
    let topics = ["/chat/a", "@me"];
    for topic in topics {
        call.subscribe(Said::new(SUBSCRIBE, topic)).await;
    }
    let signed_out = Close::new(CloseCode::Forbidden, "signed out");
    node.cluster().close_sessions(&Principal::new("ana").unwrap(), signed_out).await.unwrap();
    for _ in topics {
        let ended = call.next().await;
        assert_eq!((ended.code(), &*ended.headers[ENDED]), (Code::PermissionDenied, "1"));
    }

    #[expect(clippy::disallowed_methods, reason = "a credential expires by the calendar")]
    let soon = SystemTime::now() + Duration::from_secs(3);
    *end.lock().unwrap() = soon;
    let mut call = Call::new(serve_grpc(&node)).await;
    for topic in topics {
        call.subscribe(Said::new(SUBSCRIBE, topic)).await;
    }
    for _ in topics {
        let ended = call.next().await;
        assert_eq!((ended.code(), &*ended.headers[ENDED]), (Code::Unavailable, "1"));
    }
    *end.lock().unwrap() = SystemTime::UNIX_EPOCH;
    for topic in topics {
        call.say(Said::new(SUBSCRIBE, topic)).await;
        assert_eq!(call.next().await.code(), Code::Unauthenticated, "{topic}");
    }
}

/// Goal: the user that a proxy has written into a stream's request does not outlast a sign-out.
#[tokio::test]
async fn a_stream_from_before_a_sign_out_ends_at_its_next_request() {
    let place = Place::new("grpc-stale");
    let builder = place.node().route("/chat/{room}", Chat).authenticate(authenticate);
    let node = builder.start().await.unwrap();
    let addr = serve_grpc(&node);
    for said in [
        Said::new(SUBSCRIBE, "/chat/a"),
        Said::new(SUBSCRIBE, "@me"),
        Said::message("/chat/a", "hi"),
    ] {
        let mut call = Call::by(addr, "ana").await;
        let signed_out = Close::new(CloseCode::Forbidden, "signed out");
        node.cluster().close_sessions(&Principal::new("ana").unwrap(), signed_out).await.unwrap();

        call.say(said).await;

        assert_eq!(call.next().await.code(), Code::Unavailable);
        assert_eq!(call.try_next().await.unwrap().unwrap_err().code(), Code::Unavailable);
    }
}
