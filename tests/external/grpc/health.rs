//! Shutdowns, drains, health checks and reflection.

use exosphere::Pace;
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};
use tonic_reflection::pb::v1::{
    ServerReflectionRequest, server_reflection_client::ServerReflectionClient,
    server_reflection_request::MessageRequest, server_reflection_response::MessageResponse,
};

use super::*;

/// Goal: a shutdown ends every call, whatever it does, with a status that makes clients try another node.
#[tokio::test]
async fn a_shutdown_ends_all_calls() {
    let place = Place::new("end");
    let (node, grpc) = chat(&place).await;
    let mut feed = subscribe(grpc, Said::new(SUBSCRIBE, "/chat/a")).await.unwrap();
    assert_eq!(feed.next().await.unwrap().unwrap().kind, ACK);
    let mut idle = Call::new(grpc).await;
    let mut health = HealthClient::new(connect(grpc).await);
    let request = HealthCheckRequest { service: String::new() };
    let mut watch = health.watch(request).await.unwrap().into_inner();
    assert_eq!(watch.next().await.unwrap().unwrap().status, SERVING);
    within(Duration::from_secs(4), "the node ends", node.shutdown()).await;
    let ended = |end: Option<Result<Said, Status>>| end.unwrap().unwrap_err().code();
    assert_eq!(ended(feed.next().await), Code::Unavailable);
    assert_eq!(ended(idle.try_next().await), Code::Unavailable);
    let mut last = watch.next().await.unwrap();
    if last.as_ref().is_ok_and(|answer| answer.status != SERVING) {
        last = watch.next().await.unwrap();
    }
    assert_eq!(last.unwrap_err().code(), Code::Unavailable);
}

/// Goal: load balancers see that a node drains, and no new session begins there.
#[tokio::test]
async fn a_draining_node_reports_not_serving() {
    let place = Place::new("not-serving");
    let (node, grpc) = chat(&place).await;
    let ask = |service: &str| HealthCheckRequest { service: service.to_owned() };
    let mut health = HealthClient::new(connect(grpc).await);
    let mut watch = health.watch(ask("")).await.unwrap().into_inner();
    assert_eq!(watch.next().await.unwrap().unwrap().status, SERVING);
    let mut feeds = Vec::new();
    for _ in 0..2 {
        let mut feed = subscribe(grpc, Said::new(SUBSCRIBE, "/chat/a")).await.unwrap();
        assert_eq!(feed.next().await.unwrap().unwrap().kind, ACK);
        feeds.push(feed);
    }
    let draining = node.clone();
    // The second client would be sent away after half an hour, long after this test.
    spawn(async move { draining.drain(Pace::Within(Duration::from_secs(3_600))).await });
    let told = within(TIMEOUT, "watchers get the new status", watch.next()).await;
    assert_eq!(told.unwrap().unwrap().status, NOT_SERVING);
    for service in ["", "org.atmosphere.grpc.AtmosphereService"] {
        let mut health = HealthClient::new(connect(grpc).await);
        let answer = health.check(ask(service)).await.unwrap().into_inner();
        assert_eq!(answer.status, NOT_SERVING, "{service:?}");
    }
    let before = node.topic("/chat/a").unwrap().members().len();
    let refused = subscribe(grpc, Said::new(SUBSCRIBE, "/chat/a")).await;
    assert_eq!(refused.err().unwrap().code(), Code::Unavailable);
    assert_eq!(node.topic("/chat/a").unwrap().members().len(), before);
    node.shutdown().await;
}

const SERVING: i32 = 1;
const NOT_SERVING: i32 = 2;

/// Goal: tools can list what is served, and load balancers can check its health.
#[tokio::test]
async fn health_checks_and_reflection_are_served() {
    let place = Place::new("asked");
    let (_node, grpc) = chat(&place).await;
    let mut health = HealthClient::new(connect(grpc).await);
    for service in ["", "org.atmosphere.grpc.AtmosphereService"] {
        let request = HealthCheckRequest { service: service.to_owned() };
        assert_eq!(health.check(request).await.unwrap().into_inner().status, SERVING);
    }
    let ask = async |asked: MessageRequest| {
        let mut client = ServerReflectionClient::new(connect(grpc).await);
        let request = ServerReflectionRequest { host: String::new(), message_request: Some(asked) };
        let request = stream::iter([request]);
        let mut answers = client.server_reflection_info(request).await.unwrap().into_inner();
        answers.next().await.unwrap().unwrap().message_response.unwrap()
    };
    let listed = ask(MessageRequest::ListServices(String::new())).await;
    let MessageResponse::ListServicesResponse(listed) = listed else { panic!("{listed:?}") };
    let mut names: Vec<_> = listed.service.into_iter().map(|service| service.name).collect();
    names.sort();
    assert_eq!(
        names,
        [
            "grpc.health.v1.Health",
            "grpc.reflection.v1.ServerReflection",
            "org.atmosphere.grpc.AtmosphereService"
        ]
    );
    let symbol = "org.atmosphere.grpc.AtmosphereMessage".to_owned();
    let described = ask(MessageRequest::FileContainingSymbol(symbol)).await;
    let MessageResponse::FileDescriptorResponse(file) = described else { panic!("{described:?}") };
    let folder = crate::support::repository().join("src/server/grpc");
    let mut published = protox::compile(["atmosphere.proto"], [folder]).unwrap().file;
    published[0].source_code_info = None;
    let served = file.file_descriptor_proto.iter().map(|file| prost::Message::decode(&file[..]));
    let served: Vec<prost_types::FileDescriptorProto> = served.map(Result::unwrap).collect();
    assert_eq!(served, published, "reflection serves exactly the published definition");
}
