//! Rejects descriptors from other nodes that prost-reflect would accept and later panic on.

use std::collections::BTreeMap;

use prost::Message;
use prost_reflect::{DescriptorPool, Kind};
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorProto, FileDescriptorSet};

use crate::ContractError;

/// Maximum size of a contract's encoded descriptors. A larger contract is rejected.
const DESCRIPTOR_BYTES_MAX: usize = 16 << 20;

/// Maximum number of public import chains in a contract's descriptors. prost-reflect follows every chain,
/// even a cyclic one, so a contract with more chains is rejected.
const PUBLIC_IMPORTS_MAX: usize = 1000;

/// Decodes a `FileDescriptorSet` from an untrusted source, as [`Contract::new`](crate::Contract::new) does.
///
/// # Errors
/// [`ContractError::Protobuf`] if the files are invalid, too large, or neither proto2 nor proto3.
pub fn descriptor_pool(files: &[u8]) -> Result<DescriptorPool, ContractError> {
    let invalid = |error: &dyn std::fmt::Display| ContractError::Protobuf(error.to_string());
    if files.len() > DESCRIPTOR_BYTES_MAX {
        return Err(invalid(&format_args!("its descriptors have more than {DESCRIPTOR_BYTES_MAX} bytes")));
    }
    let set = FileDescriptorSet::decode(files).map_err(|error| invalid(&error))?;
    for file in &set.file {
        check_file(file).map_err(|problem| invalid(&format_args!("{:?} has {problem}", file.name())))?;
    }
    if !public_imports_are_finite(&set) {
        return Err(invalid(&format_args!(
            "its public imports form a cycle, or more than {PUBLIC_IMPORTS_MAX} chains"
        )));
    }
    // Only the `Debug` form has the file, line and column.
    let pool = DescriptorPool::decode(files).map_err(|error| invalid(&format_args!("{error:?}")))?;
    for entry in pool.all_messages().filter(|message| message.is_map_entry()) {
        let is_single =
            |number| entry.get_field(number).is_some_and(|field| !field.is_list() && !field.is_map());
        let has_key = entry.get_field(1).is_some_and(|key| {
            !matches!(key.kind(), Kind::Message(_) | Kind::Enum(_) | Kind::Bytes | Kind::Float | Kind::Double)
        });
        if !(has_key && is_single(1) && is_single(2)) {
            return Err(invalid(&format_args!("{:?} is not a valid map entry", entry.full_name())));
        }
    }
    Ok(pool)
}

fn public_imports_are_finite(set: &FileDescriptorSet) -> bool {
    let mut imports = BTreeMap::<&str, Vec<&str>>::new();
    for file in &set.file {
        let public = file
            .public_dependency
            .iter()
            .filter_map(|index| file.dependency.get(usize::try_from(*index).ok()?));
        imports.entry(file.name()).or_default().extend(public.map(String::as_str));
    }
    let mut queue: Vec<&str> = imports.values().flatten().copied().collect();
    for _ in 0..=PUBLIC_IMPORTS_MAX {
        let Some(name) = queue.pop() else { return true };
        queue.extend(imports.get(name).into_iter().flatten().take(PUBLIC_IMPORTS_MAX));
    }
    false
}

fn check_file(file: &FileDescriptorProto) -> Result<(), String> {
    if !matches!(file.syntax.as_deref(), None | Some("proto2" | "proto3")) {
        return Err(format!("the syntax {:?}; only proto2 and proto3 are supported", file.syntax()));
    }
    if !file.package().is_empty() {
        file.package().split('.').try_for_each(check_name)?;
    }
    for service in &file.service {
        check_name(service.name())?;
        service.method.iter().try_for_each(|method| check_name(method.name()))?;
    }
    file.enum_type.iter().try_for_each(check_enum)?;
    file.message_type.iter().try_for_each(check_message)
}

/// Checks the names in a message. The recursion is safe, because prost limits the nesting depth of messages.
fn check_message(message: &DescriptorProto) -> Result<(), String> {
    check_name(message.name())?;
    message.field.iter().try_for_each(|field| check_name(field.name()))?;
    message.oneof_decl.iter().try_for_each(|oneof| check_name(oneof.name()))?;
    message.enum_type.iter().try_for_each(check_enum)?;
    message.nested_type.iter().try_for_each(check_message)
}

fn check_enum(enumeration: &EnumDescriptorProto) -> Result<(), String> {
    check_name(enumeration.name())?;
    if enumeration.value.is_empty() {
        return Err(format!("the enum {} without values", enumeration.name()));
    }
    enumeration.value.iter().try_for_each(|value| check_name(value.name()))
}

/// Requires an identifier, because names are used in paths and in generated source code.
fn check_name(name: &str) -> Result<(), String> {
    let is_identifier = name.starts_with(|first: char| !first.is_ascii_digit())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    if is_identifier { Ok(()) } else { Err(format!("the name {name:?}, which is not an identifier")) }
}
