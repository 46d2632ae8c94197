//! Positions and ids: what a client that comes back gets, and what it can recognize.

use futures_util::FutureExt;

use super::*;

/// Goal: the acknowledgement of one message confirms no later one, in any topic of the session.
#[tokio::test]
async fn a_resumed_session_gets_exactly_what_follows_its_position_in_all_its_topics() {
    let (_place, nodes, grpc) = two("grpc-topics").await;
    let mut call = Call::new(grpc[0]).await;
    let id = call.subscribe(Said::new(SUBSCRIBE, "/chat/a")).await;
    agree_on_owner(&nodes, &id).await;
    let session = nodes[0].cluster().session(id.parse().unwrap()).unwrap();
    session.join("/joined").await.unwrap();
    for (round, topic) in ["/joined", "alone", "/chat/a", "alone", "/joined"].iter().enumerate() {
        for text in ["first", "second", "third"] {
            match *topic {
                "alone" => drop(session.send(text).await.unwrap()),
                topic => drop(nodes[0].topic(topic).unwrap().publish(text).await.unwrap()),
            }
        }
        let written = [call.next().await, call.next().await, call.next().await];
        assert_eq!((&*written[0].payload, &written[0].tracking_id), ("first", &id));
        // The client behaves as if its line had broken after the first message.
        let position = &written[0].headers[POSITION];
        for _ in 0..2 {
            call.say(Said::new(ACK, &written[0].topic).of(&id).at(position)).await;
        }
        call.sync().await;
        call = Call::new(grpc[1 - round % 2]).await;
        assert_eq!(call.subscribe(Said::new(SUBSCRIBE, "/chat/a").of(&id).at(position)).await, id);
        for lost in &written[1..] {
            let again = call.next().await;
            assert_eq!((&again.payload, &again.headers[ID]), (&lost.payload, &lost.headers[ID]));
            assert_ne!(again.headers[ID], written[0].headers[ID]);
        }
        agree_on_owner(&nodes, &id).await;
    }
}

#[tokio::test]
async fn one_late_acknowledgement_settles_all_messages_before_it() {
    let place = Place::new("grpc-late");
    let (node, grpc) = chat(&place).await;
    let mut call = Call::new(grpc).await;
    let id = call.subscribe(Said::new(SUBSCRIBE, "/chat/a")).await;
    let session = node.cluster().session(id.parse().unwrap()).unwrap();
    let mut sent = Vec::new();
    for _ in 0..3 {
        sent.push((session.send("alone").await.unwrap(), call.next().await));
    }
    // The answer to a keyed message comes behind them, and has no position.
    call.say(Said::message("/chat/a", "nothing").with(KEY, "k")).await;
    assert_eq!(call.next().await.kind, ACK);
    let (last, said) = sent.pop().unwrap();
    assert!(last.settled().now_or_never().is_none());
    call.say(Said::new(ACK, "/chat/a").at(&said.headers[POSITION])).await;
    within(Duration::from_secs(20), "the last one is settled", last.settled()).await;
    call.say(Said::message("/chat/a", "nothing").with(KEY, "l")).await;
    assert_eq!(call.next().await.kind, ACK);
    until("no answer is kept", || node.look(|core| core.replica().topics().messages()) == 0).await;
}

/// Goal: a client that has had no message yet learns of those that it missed while its session was gone.
#[tokio::test]
async fn the_position_of_the_ack_shows_a_later_session_its_gap() {
    let place = Place::new("grpc-ack");
    let (node, grpc) = chat(&place).await;
    let mut call = Call::new(grpc).await;
    call.say(Said::new(SUBSCRIBE, "/chat/a")).await;
    let ack = call.next().await;
    call.say(Said::new(UNSUBSCRIBE, "/chat/a")).await;
    assert_eq!(call.next().await.kind, ACK);
    node.topic("/chat/a").unwrap().publish("missed").await.unwrap();
    until("it is dropped", || node.look(|core| core.replica().topics().messages()) == 0).await;
    let back = Said::new(SUBSCRIBE, "/chat/a").of(&ack.tracking_id).at(&ack.headers[POSITION]);
    assert_ne!(call.subscribe(back).await, ack.tracking_id);
    let gap = call.next().await;
    assert_eq!((gap.code(), gap.headers.get(ENDED)), (Code::DataLoss, None));
    assert_ne!(gap.headers[POSITION], ack.headers[POSITION]);
}

/// Goal: a client whose proxy has hidden a lost connection learns of what it has missed.
///
/// Method: the client acknowledges a message, as the node does after 42 s, and returns with the position before.
#[tokio::test]
async fn a_position_before_what_counts_as_received_brings_a_gap() {
    let place = Place::new("grpc-hidden");
    let (node, grpc) = chat(&place).await;
    let mut call = Call::new(grpc).await;
    call.say(Said::new(SUBSCRIBE, "/chat/a")).await;
    let ack = call.next().await;
    node.topic("/chat/a").unwrap().publish("lost in a tunnel").await.unwrap();
    let lost = call.next().await;
    call.say(Said::new(ACK, "/chat/a").at(&lost.headers[POSITION])).await;
    until("it is dropped", || node.look(|core| core.replica().topics().messages()) == 0).await;
    call = Call::new(grpc).await;
    let back = Said::new(SUBSCRIBE, "/chat/a").of(&ack.tracking_id).at(&ack.headers[POSITION]);
    assert_eq!(call.subscribe(back).await, ack.tracking_id);
    assert_eq!(call.next().await.code(), Code::DataLoss);
}
