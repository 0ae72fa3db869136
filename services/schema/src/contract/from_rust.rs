//! Resolves a contract that was written in Rust, or with the package for Python or Node.

use qmesh::description::{Description, MethodDescription, TypeDescription};

use super::{Contract, ContractError, Method, RustOnly, binary, marks};
use crate::{
    lock::numbers::Numbers,
    names::{Scope, pascal_case},
    protobuf::descriptors,
    types::{Type, from_schema::Reader},
};

pub(super) fn resolve(description: Description, mut numbers: Numbers) -> Result<Contract, ContractError> {
    let is_package = marks::is_package(&description);
    let (mut reader, mut names) = (Reader::new(&description.definitions, is_package), Scope::default());
    let (mut methods, mut rust_only) = (Vec::new(), Vec::new());
    for described in &description.methods {
        if marks::is_internal(&description, &described.name) {
            continue;
        }
        // Reserve the name even for a Rust-only method, so that adding a derive never renames another method.
        let pascal_name = names.take(&pascal_case(&described.name, "Method"));
        let undescribed = type_descriptions(described).filter(|ty| ty.schema.is_none());
        // The types that do not derive `Describe`. Any such type makes the method Rust-only.
        let mut lacking: Vec<_> = undescribed.map(|ty| ty.rust.clone()).collect();
        lacking.sort();
        lacking.dedup();
        if lacking.is_empty() {
            methods.push(with_types(
                Method::new(&description, described, pascal_name),
                described,
                &mut reader,
            ));
        } else {
            rust_only.push(RustOnly { name: described.name.clone(), lacking });
        }
    }
    let mut types = reader.finish()?;
    numbers.assign(&mut types, &mut methods);
    if is_package {
        // A host converts by these same types, so no value has another form in MessagePack.
        methods.iter_mut().for_each(|method| method.allows_binary = true);
    } else {
        binary::mark(&types, &mut methods);
    }
    let protobuf = descriptors::build(&description, &types, &numbers, &mut methods)?;
    Ok(Contract { description, types, methods, rust_only, protobuf, numbers })
}

/// All types that a method takes and returns.
pub(super) fn type_descriptions(method: &MethodDescription) -> impl Iterator<Item = &TypeDescription> {
    let parameters = method.parameters.iter().map(|parameter| &parameter.ty);
    let answer = (!method.one_way).then_some(&method.answer);
    parameters.chain(&method.upload).chain(answer).chain(&method.error)
}

fn with_types<'a>(mut method: Method, described: &'a MethodDescription, reader: &mut Reader<'a>) -> Method {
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
