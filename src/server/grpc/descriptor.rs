//! The description of the service that reflection returns. It equals `atmosphere.proto`, as a test
//! checks, so the build needs no protobuf compiler.

use prost_types::{
    DescriptorProto, EnumDescriptorProto, EnumValueDescriptorProto, FieldDescriptorProto,
    FileDescriptorProto, FileDescriptorSet, FileOptions, MessageOptions, MethodDescriptorProto,
    ServiceDescriptorProto,
    field_descriptor_proto::{Label, Type},
};

/// The name of the package.
const PACKAGE: &str = "org.atmosphere.grpc";

/// The folder and the package of the code that `protoc` generates for Go.
const GO_PACKAGE: &str = "./atmospherepb";

/// The full name of the message type.
const MESSAGE: &str = ".org.atmosphere.grpc.AtmosphereMessage";

/// Returns the descriptor of `atmosphere.proto`, without imports.
pub(super) fn file_set() -> FileDescriptorSet {
    let file = FileDescriptorProto {
        name: Some("atmosphere.proto".to_owned()),
        package: Some(PACKAGE.to_owned()),
        message_type: vec![message()],
        enum_type: vec![kinds()],
        service: vec![service()],
        options: Some(FileOptions {
            go_package: Some(GO_PACKAGE.to_owned()),
            ..Default::default()
        }),
        syntax: Some("proto3".to_owned()),
        ..FileDescriptorProto::default()
    };
    FileDescriptorSet { file: vec![file] }
}

/// A side of a call, which may send a stream of messages instead of one.
#[derive(Eq, PartialEq)]
enum Side {
    Client,
    Server,
}

/// Describes `AtmosphereService` and its three methods, for gRPC reflection.
fn service() -> ServiceDescriptorProto {
    let method = |name: &str, streaming: &[Side]| MethodDescriptorProto {
        name: Some(name.to_owned()),
        input_type: Some(MESSAGE.to_owned()),
        output_type: Some(MESSAGE.to_owned()),
        client_streaming: streaming.contains(&Side::Client).then_some(true),
        server_streaming: streaming.contains(&Side::Server).then_some(true),
        ..MethodDescriptorProto::default()
    };
    ServiceDescriptorProto {
        name: Some("AtmosphereService".to_owned()),
        method: vec![
            method("Stream", &[Side::Client, Side::Server]),
            method("Subscribe", &[Side::Server]),
            method("Send", &[]),
        ],
        ..ServiceDescriptorProto::default()
    }
}

/// Describes the protobuf type `AtmosphereMessage`, for gRPC reflection. The numbers are its field numbers.
fn message() -> DescriptorProto {
    let one = Label::Optional;
    DescriptorProto {
        name: Some("AtmosphereMessage".to_owned()),
        field: vec![
            of_type(field("type", 1, one, Type::Enum), ".org.atmosphere.grpc.MessageType"),
            field("topic", 2, one, Type::String),
            field("payload", 3, one, Type::String),
            field("binary_payload", 4, one, Type::Bytes),
            of_type(
                field("headers", 5, Label::Repeated, Type::Message),
                ".org.atmosphere.grpc.AtmosphereMessage.HeadersEntry",
            ),
            field("tracking_id", 6, one, Type::String),
        ],
        nested_type: vec![DescriptorProto {
            name: Some("HeadersEntry".to_owned()),
            field: vec![field("key", 1, one, Type::String), field("value", 2, one, Type::String)],
            options: Some(MessageOptions { map_entry: Some(true), ..MessageOptions::default() }),
            ..DescriptorProto::default()
        }],
        ..DescriptorProto::default()
    }
}

/// Describes the protobuf enum `MessageType`, for gRPC reflection. Its values are numbered from zero.
fn kinds() -> EnumDescriptorProto {
    let names = ["SUBSCRIBE", "UNSUBSCRIBE", "MESSAGE", "HEARTBEAT", "ACK", "ERROR"];
    let value = |(number, name): (i32, &str)| EnumValueDescriptorProto {
        name: Some(name.to_owned()),
        number: Some(number),
        ..EnumValueDescriptorProto::default()
    };
    EnumDescriptorProto {
        name: Some("MessageType".to_owned()),
        value: (0..).zip(names).map(value).collect(),
        ..EnumDescriptorProto::default()
    }
}

/// Describes one field of a protobuf message, for gRPC reflection.
fn field(name: &str, number: i32, label: Label, kind: Type) -> FieldDescriptorProto {
    FieldDescriptorProto {
        name: Some(name.to_owned()),
        number: Some(number),
        label: Some(label.into()),
        r#type: Some(kind.into()),
        json_name: Some(json_name(name)),
        ..FieldDescriptorProto::default()
    }
}

fn of_type(field: FieldDescriptorProto, name: &str) -> FieldDescriptorProto {
    FieldDescriptorProto { type_name: Some(name.to_owned()), ..field }
}

/// Returns the name of a field in JSON: `binary_payload` becomes `binaryPayload`.
fn json_name(name: &str) -> String {
    let mut words = name.split('_');
    let mut json = words.next().unwrap_or_default().to_owned();
    for word in words {
        json += &word[..1].to_ascii_uppercase();
        json += &word[1..];
    }
    json
}
