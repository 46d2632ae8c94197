//! Tests of the frames of Postman.

use super::*;

#[test]
fn client_frames_survive_encoding_and_decoding() {
    let key: PushKey = "00000000000000ab.7".parse().unwrap();
    let text = Message::text("a|X \u{1f600}\n\"");
    for said in [
        FromClient::Push {
            key: key.clone(),
            message: text,
            was: [7, 8].map(SessionId::from_bits).into(),
        },
        FromClient::Push { key, message: Message::binary(vec![0, 255]), was: Vec::new() },
        FromClient::Push {
            key: "any".parse().unwrap(),
            message: Message::text(""),
            was: Vec::new(),
        },
        FromClient::Fleeting { key: "any".parse().unwrap(), message: Message::text("x") },
        FromClient::Confirm(7),
        FromClient::Had("0000000000000009-17".parse().unwrap()),
    ] {
        assert_eq!(FromClient::decode(&said.encode()).unwrap(), said);
    }
}

#[test]
fn a_push_may_be_any_json() {
    let read = |text: &str| match FromClient::decode(text) {
        Ok(FromClient::Push { message, .. }) => message.as_text().unwrap().to_owned(),
        other => panic!("{other:?}"),
    };
    assert_eq!(read(r#"{"id":"a","message":"\u0041b"}"#), "Ab");
    assert_eq!(read(r#"{"message":{"a": [1, "x"]},"id":"a"}"#), r#"{"a": [1, "x"]}"#);
    assert_eq!(read(r#"{"id":"a","message":17,"more":null}"#), "17");
    for wrong in [
        "",
        "x",
        "{}",
        r#"{"id":"a"}"#,
        r#"{"id":"","message":""}"#,
        r#"{"id":"a","message":"x","binary":"eA=="}"#,
        r#"{"id":"a","binary":"?"}"#,
        r#"{"confirm":-1}"#,
        r#"{"id":"a","message":"x","confirm":1}"#,
    ] {
        assert!(FromClient::decode(wrong).is_err(), "{wrong}");
    }
    let told = FromClient::decode(r#"{"id":"a"}"#).unwrap_err().to_string();
    assert!(told.contains("`message`"), "the error names the missing field: {told}");
}

fn people() -> Option<Vec<Shown>> {
    let guest = Shown { principal: None, guest: Some("x".into()), attributes: BTreeMap::new() };
    let attributes = BTreeMap::from([("status".into(), serde_json::json!({ "away": true }))]);
    Some(vec![guest, Shown { principal: Some("ana".into()), guest: None, attributes }])
}

fn hello(resumed: bool) -> FromNode {
    FromNode::Hello {
        session: SessionId::from_bits(7),
        node: NodeId::from_bits(9),
        resumed,
        series: (!resumed).then(|| "ab".into()),
        expires: resumed.then_some(7),
        answers: !resumed,
        channels: !resumed,
        user: None,
        closes: false,
        bound: true,
        subscribed: resumed.then(|| [(TopicName::parse("/a").unwrap(), true)].into()),
        cluster: None,
    }
}

impl FromNode {
    /// Returns a message without any optional field.
    pub(crate) fn plain_message(id: MessageId, topic: TopicName, message: Message) -> Self {
        Self::Message { id, topic, cause: None, message, ask: None, order: None, is_value: false }
    }
}

#[test]
fn node_frames_survive_encoding_and_decoding() {
    let key: PushKey = "00000000000000ab.7".parse().unwrap();
    let session = SessionId::from_bits(7);
    let topic = || TopicName::parse("/chat/lobby").unwrap();
    let id: MessageId = "0000000000000009-17".parse().unwrap();
    for said in [
        hello(true),
        hello(false),
        FromNode::plain_message(id, topic(), "{}".into()),
        FromNode::Message {
            id,
            topic: TopicName::private(session),
            cause: Some(NamedCause { name: "c".into(), keyed_at: Some(7) }),
            message: Message::binary(vec![1]),
            ask: Some("7".into()),
            order: Some(SortKey::new(8, id.origin)),
            is_value: true,
        },
        FromNode::Answer { to: key.clone(), said: Ok(None) },
        FromNode::Answer { to: key.clone(), said: Ok(Some("yes".into())) },
        FromNode::Answer { to: key.clone(), said: Ok(Some(Message::binary(vec![1]))) },
        FromNode::Answer {
            to: key.clone(),
            said: Err(Refusal::temporary("no").with_code("busy").with_data([1])),
        },
        FromNode::Fleeting { topic: topic(), message: "typing".into(), sender: None },
        FromNode::Mark { number: 1, position: None },
        FromNode::Mark { number: 1, position: Some("AQ".into()) },
        FromNode::Gap { topic: topic(), from: "AQ".into(), to: "AR".into() },
        FromNode::Presence { topic: topic(), present: Ok(Present { count: 9, people: None }) },
        FromNode::Presence { topic: topic(), present: Ok(Present { count: 2, people: people() }) },
        FromNode::Presence { topic: topic(), present: Err("no".into()) },
        FromNode::Acknowledged { key: key.clone(), level: Level::Replicated, nodes: 2, had: false },
        FromNode::had(key.clone()),
        FromNode::Refused { key, error: "no".into() },
        FromNode::Cluster(ClusterView {
            size: 2,
            urls: vec!["https://a.example".into()],
            id: Some("a.b".into()),
        }),
        FromNode::Closed { code: 1001, reason: "bye".into() },
    ] {
        assert_eq!(FromNode::decode(&said.encode()).unwrap(), Some(said));
    }
    assert_eq!(FromNode::decode(r#"{"later":1}"#).unwrap(), None);
    assert!(FromNode::decode(r#"{"id":"x"}"#).is_err());
}

#[test]
fn a_frame_begins_with_its_kind_and_has_no_null() {
    let id = "0000000000000009-17".parse().unwrap();
    let topic = TopicName::parse("/a").unwrap();
    let frame = FromNode::plain_message(id, topic, "x".into());
    assert_eq!(frame.encode(), r#"{"id":"0000000000000009-17","topic":"/a","message":"x"}"#);
    let frame = FromClient::Fleeting { key: "k".parse().unwrap(), message: vec![1].into() };
    assert_eq!(frame.encode(), r#"{"id":"k","binary":"AQ==","fleeting":true}"#);
}
