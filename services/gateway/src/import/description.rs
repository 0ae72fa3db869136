//! Describes an imported service. The signatures match what `qmesh-build` generates for the same file, so
//! that a generated client can call the service.

use std::collections::BTreeSet;

use heck::{ToSnakeCase as _, ToUpperCamelCase as _};
use prost_reflect::{Kind, MessageDescriptor, MethodDescriptor, ServiceDescriptor};
use prost_types::method_options::IdempotencyLevel;
use qmesh::description::{
    Description, MethodDescription, ParameterDescription, ProtobufOrigin, TypeDescription,
};
use qmesh_schema::HttpRules;
use xxhash_rust::xxh3::xxh3_64;

/// Builds the description of a service whose mesh name is `name`.
pub(super) fn of(name: &str, service: &ServiceDescriptor) -> Description {
    Description {
        service: name.to_owned(),
        methods: service.methods().map(|method| describe(&method)).collect(),
        protobuf: Some(origin(service)),
        ..Description::default()
    }
}

pub(super) fn origin(service: &ServiceDescriptor) -> ProtobufOrigin {
    ProtobufOrigin { service: service.full_name().to_owned(), files: service.parent_pool().encode_to_vec() }
}

/// A method's name, types and streams, as a line of the [`digest`].
pub(super) fn rpc(method: &MethodDescriptor) -> String {
    let (input, output) = (method.input(), method.output());
    let (upload, download) = (method.is_client_streaming(), method.is_server_streaming());
    format!("rpc {} {} {upload} {} {download}", method.name(), input.full_name(), output.full_name())
}

/// A digest of the service's methods and of the types that they use. It ignores comments, options, order and
/// file names, which depend on the source of the schema. Nodes compare digests, so the input must not change.
pub(super) fn digest(service: &ServiceDescriptor) -> u64 {
    let (mut lines, mut pending) = (BTreeSet::new(), Vec::new());
    for method in service.methods() {
        lines.insert(rpc(&method));
        pending.extend([method.input(), method.output()]);
    }
    while let Some(message) = pending.pop() {
        if !lines.insert(format!("message {}", message.full_name())) {
            continue;
        }
        for field in message.fields() {
            let kind = match field.kind() {
                Kind::Message(nested) => {
                    pending.push(nested.clone());
                    nested.full_name().to_owned()
                }
                Kind::Enum(values) => {
                    lines.extend(
                        values.values().map(|it| format!("value {} {}", it.full_name(), it.number())),
                    );
                    values.full_name().to_owned()
                }
                _ => field.field_descriptor_proto().r#type().as_str_name().to_owned(),
            };
            lines.insert(format!(
                "field {} {} {kind} {}",
                field.full_name(),
                field.number(),
                field.is_list()
            ));
        }
    }
    xxh3_64(Vec::from_iter(lines).join("\n").as_bytes())
}

fn describe(method: &MethodDescriptor) -> MethodDescription {
    let name = method.name().to_snake_case();
    let (request, response) = (describe_message(&method.input()), describe_message(&method.output()));
    let (has_upload, download) = (method.is_client_streaming(), method.is_server_streaming());
    let input_signature = if has_upload {
        format!("requests: Receiver<{}>", request.rust)
    } else {
        format!("request: {}", request.rust)
    };
    let returns = if download { format!("Receiver<{}>", response.rust) } else { response.rust.clone() };
    let parameter = ParameterDescription { name: "request".to_owned(), ty: request.clone() };
    MethodDescription {
        signature: format!("{name}({input_signature}) -> Result<{returns},Status>"),
        name,
        docs: String::new(),
        parameters: if has_upload { Vec::new() } else { vec![parameter] },
        upload: has_upload.then_some(request),
        answer: response,
        error: Some(TypeDescription { rust: "Status".to_owned(), schema: None }),
        download,
        one_way: false,
        idempotent: is_idempotent(method),
        // A `get` route does not count here, so that the method keeps its GraphQL mutation.
        exclusive: declared_level(method) != Some(IdempotencyLevel::NoSideEffects),
    }
}

/// Whether the mesh may retry a call whose outcome is unknown.
pub(super) fn is_idempotent(method: &MethodDescriptor) -> bool {
    !method.is_client_streaming()
        && !method.is_server_streaming()
        && idempotency_level(method) != IdempotencyLevel::IdempotencyUnknown
}

/// Whether the method may have side effects.
pub(super) fn may_have_side_effects(method: &MethodDescriptor) -> bool {
    idempotency_level(method) != IdempotencyLevel::NoSideEffects
}

/// The declared level. Without one, a method whose main route is a `get` has no side effects. A `get` among
/// the `additional_bindings` does not count, because servers also add one to methods that write.
fn idempotency_level(method: &MethodDescriptor) -> IdempotencyLevel {
    match declared_level(method) {
        Some(level) => level,
        None if HttpRules::of(method).is_main_rule_get() => IdempotencyLevel::NoSideEffects,
        None => IdempotencyLevel::IdempotencyUnknown,
    }
}

fn declared_level(method: &MethodDescriptor) -> Option<IdempotencyLevel> {
    let options = method.method_descriptor_proto().options.as_ref()?;
    options.idempotency_level.map(|_| options.idempotency_level())
}

/// Describes a message type. It has no schema, because the file descriptors define it.
fn describe_message(message: &MessageDescriptor) -> TypeDescription {
    TypeDescription { rust: message.name().to_upper_camel_case(), schema: None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_main_get_route_without_a_declared_level_implies_retries() {
        let text = r#"
            syntax = "proto3";
            import "annotations.proto";
            message M {}
            service S {
              rpc Read(M) returns (M) { option (google.api.http) = { get: "/a" }; }
              rpc Write(M) returns (M) {
                option (google.api.http) = { post: "/b" additional_bindings { get: "/b" } };
              }
              rpc Pop(M) returns (M) {
                option idempotency_level = IDEMPOTENCY_UNKNOWN;
                option (google.api.http) = { get: "/c" };
              }
            }
        "#;
        let directory = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(directory.path().join("google/api")).unwrap();
        for (name, text) in [
            ("s.proto", text),
            ("annotations.proto", include_str!("sources/annotations.proto")),
            ("google/api/http.proto", include_str!("sources/http.proto")),
        ] {
            std::fs::write(directory.path().join(name), text).unwrap();
        }
        let mut compiler = protox::Compiler::new([directory.path()]).unwrap();
        compiler.open_file("s.proto").unwrap();
        let service = compiler.descriptor_pool().get_service_by_name("S").unwrap();
        let retried: Vec<_> = service.methods().map(|method| is_idempotent(&method)).collect();
        assert_eq!(retried, [true, false, false]);
        assert!(of("S", &service).methods[0].exclusive, "a `get` keeps its mutation");
    }
}
