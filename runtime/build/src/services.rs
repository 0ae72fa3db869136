//! Generates the trait of a service, from which `#[qmesh::service]` generates the server and the client.

use heck::{ToSnakeCase, ToUpperCamelCase};
use prost_build::{Method, Service, ServiceGenerator};
use prost_types::method_options::IdempotencyLevel;
use protox::prost_reflect::{FileDescriptor, ServiceDescriptor};

use crate::{BuildError, receivers::Receivers};

/// Method names that the client reserves, and Rust keywords that cannot be raw identifiers.
const RESERVED: [&str; 6] = ["local", "pinned", "crate", "extern", "self", "super"];
/// The suffixes that `#[qmesh::service]` appends to a trait's name for its generated types.
const SUFFIXES: [&str; 4] = ["Client", "Server", "Contract", "Call"];

/// Writes the traits.
pub(crate) struct TraitGenerator {
    /// The name under which the build script writes the code.
    pub(crate) output: String,
    pub(crate) receivers: Receivers,
}

/// The file in `OUT_DIR` that has the descriptors of a service.
pub(crate) fn descriptors_file(output: &str, service: &str) -> String {
    format!("{output}.{service}.binpb")
}

/// Rejects names that would not compile. The compiler would otherwise report them in the generated code.
pub(crate) fn check(service: &ServiceDescriptor) -> Result<(), BuildError> {
    let file = service.parent_file();
    let mut names = Vec::new();
    for method in service.methods() {
        let name = method.name().to_snake_case();
        if RESERVED.contains(&name.as_str()) {
            let problem = format!("a contract cannot have a method `{name}`: rename `{}`", method.name());
            return Err(no_contract(&file, method.path(), problem));
        }
        if names.contains(&name) {
            let problem = format!("two methods would be `{name}` in Rust: rename `{}`", method.name());
            return Err(no_contract(&file, method.path(), problem));
        }
        names.push(name);
    }
    let pool = service.parent_pool();
    for suffix in SUFFIXES {
        let name = format!("{}{suffix}", service.name().to_upper_camel_case());
        let full_name = full_name(service.package_name(), &name);
        if pool.get_message_by_name(&full_name).is_some() || pool.get_enum_by_name(&full_name).is_some() {
            let problem = format!(
                "the service `{}` needs the name `{name}` in Rust: rename the message or enum of that name",
                service.name()
            );
            return Err(no_contract(&file, service.path(), problem));
        }
    }
    Ok(())
}

/// Creates an error that points to the item at this path in the file's descriptor.
fn no_contract(file: &FileDescriptor, path: &[i32], problem: String) -> BuildError {
    let mut locations = file.file_descriptor_proto().source_code_info.iter().flat_map(|info| &info.location);
    let place = match locations.find(|location| location.path == path).map(|location| &location.span[..]) {
        Some([line, column, ..]) => format!("{}:{}:{}", file.name(), line + 1, column + 1),
        _ => file.name().to_owned(),
    };
    BuildError::NoContract { place, problem }
}

fn full_name(package: &str, name: &str) -> String {
    if package.is_empty() { name.to_owned() } else { format!("{package}.{name}") }
}

// === impl TraitGenerator ===

impl ServiceGenerator for TraitGenerator {
    fn generate(&mut self, service: Service, code: &mut String) {
        let name = full_name(&service.package, &service.proto_name);
        let descriptors = format!("/{}", descriptors_file(&self.output, &name));
        let descriptors =
            format!("::core::include_bytes!(::core::concat!(::core::env!(\"OUT_DIR\"), {descriptors:?}))");
        service.comments.append_with_indent(0, code);
        code.push_str(&format!(
            "#[::qmesh::service(name = {name:?}, protobuf = ({name:?}, {descriptors}))]\n"
        ));
        code.push_str(&format!("pub trait {} {{\n", service.name));
        for method in &service.methods {
            self.append_method(&name, method, code);
        }
        code.push_str("}\n");
    }
}

impl TraitGenerator {
    fn append_method(&self, service: &str, method: &Method, code: &mut String) {
        let Method { name, input_type, output_type, client_streaming, server_streaming, .. } = method;
        let level = method.options.idempotency_level();
        method.comments.append_with_indent(1, code);
        if method.options.deprecated() {
            code.push_str("    #[deprecated]\n");
        }
        // Never mark a streaming method as idempotent, because such calls are never retried.
        if level != IdempotencyLevel::IdempotencyUnknown && !client_streaming && !server_streaming {
            code.push_str("    #[idempotent]\n");
        }
        let receiver = self.receivers.for_method(service, &method.proto_name, level).code();
        let parameter = if *client_streaming {
            format!("requests: ::qmesh::Receiver<{input_type}>")
        } else {
            format!("request: {input_type}")
        };
        let return_type =
            if *server_streaming { format!("::qmesh::Receiver<{output_type}>") } else { output_type.clone() };
        code.push_str(&format!(
            "    async fn {name}({receiver}, cx: &::qmesh::Context, {parameter}) \
             -> ::core::result::Result<{return_type}, ::qmesh::Status>;\n"
        ));
    }
}
