//! Resolves a contract that was written in Rust.

use qmesh::description::{Description, MethodDescription, TypeDescription};

use super::{Contract, ContractError, Method, RustOnly, binary};
use crate::{
    lock::numbers::Numbers,
    names::{Scope, pascal_case},
    protobuf::descriptors,
    types::{Type, from_schema::Reader},
};

pub(super) fn resolve(description: Description, mut numbers: Numbers) -> Result<Contract, ContractError> {
    let (mut reader, mut names) = (Reader::new(&description.definitions), Scope::default());
    let (mut methods, mut rust_only) = (Vec::new(), Vec::new());
    for described in &description.methods {
        // Reserve the name even for a Rust-only method, so that adding a derive never renames another method.
        let pascal_name = names.take(&pascal_case(&described.name, "Method"));
        let undescribed = type_descriptions(described).filter(|ty| ty.schema.is_none());
        // The types that do not derive `Describe`. Any such type makes the method Rust-only.
        let mut lacking: Vec<_> = undescribed.map(|ty| ty.rust.clone()).collect();
        lacking.sort();
        lacking.dedup();
        if lacking.is_empty() {
            let is_shared_write = is_shared_write(&description, described);
            methods.push(Method { is_shared_write, ..method(described, pascal_name, &mut reader) });
        } else {
            rust_only.push(RustOnly { name: described.name.clone(), lacking });
        }
    }
    let mut types = reader.finish()?;
    numbers.assign(&mut types, &mut methods);
    binary::mark(&types, &mut methods);
    let protobuf = descriptors::build(&description, &types, &numbers, &mut methods)?;
    Ok(Contract { description, types, methods, rust_only, protobuf, numbers })
}

/// These built-in services take `&self` only to run concurrently. Their reads are idempotent, or return a stream.
fn is_shared_write(description: &Description, method: &MethodDescription) -> bool {
    let service = description.service.as_str();
    let has_method = |name| description.methods.iter().any(|it| it.name == name);
    let is_built_in = ["mailbox.Messages", "topics.Topics", "replica.Maps", "replica.Documents"]
        .contains(&service)
        || (service.starts_with("state.") && ["show", "export", "import"].into_iter().all(has_method));
    is_built_in && !method.exclusive && !method.download && !method.idempotent
}

/// All types that a method takes and returns.
pub(super) fn type_descriptions(method: &MethodDescription) -> impl Iterator<Item = &TypeDescription> {
    let parameters = method.parameters.iter().map(|parameter| &parameter.ty);
    let answer = (!method.one_way).then_some(&method.answer);
    parameters.chain(&method.upload).chain(answer).chain(&method.error)
}

fn method<'a>(described: &'a MethodDescription, pascal_name: String, reader: &mut Reader<'a>) -> Method {
    let mut method = Method::new(described, pascal_name);
    let name = &method.pascal_name;
    method.parameters.fields =
        described.parameters.iter().filter_map(|parameter| reader.parameter(parameter, name)).collect();
    // A service rejects unknown parameters, so that a call with a typo does not run.
    method.parameters.closed = true;
    let mut read = |ty: &'a TypeDescription, role: &str| {
        ty.schema.as_ref().map_or(Type::Unit, |schema| reader.ty(schema, &format!("{name}{role}")))
    };
    method.upload_item = described.upload.as_ref().map(|item| read(item, "Item"));
    method.answer = read(&described.answer, "Answer");
    method.error = described.error.as_ref().map(|error| read(error, "Error"));
    method.opens_with_arguments = method.upload && !method.parameters.fields.is_empty();
    method
}
