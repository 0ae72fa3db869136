//! The fuzz target for the descriptors that an imported server sends.

use prost::Message as _;
use qmesh_schema::{Contract, ContractError, Lock};

use super::{
    description,
    descriptors::{FileSet, Files, Selection},
    payloads,
};

/// Describes the services in a `FileDescriptorSet`, and searches the same bytes as an `Any`.
///
/// # Panics
/// A gateway would reject the files of an accepted service.
pub fn gateway_descriptors(bytes: &[u8]) {
    let any = prost_reflect::ReflectMessage::descriptor(&prost_types::Any::default());
    payloads::find_unknown(&any, bytes, &mut |name| assert!(name.len() < bytes.len()));
    let Ok(set) = FileSet::decode(bytes) else { return };
    let mut files = Files::default();
    let services = set.files.iter().filter_map(|file| files.add(file).ok()).flatten().take(2).collect();
    for service in files.describe(&Selection { services, ..Selection::new() }).unwrap_or_default() {
        let contract = Contract::new(description::of("fuzz.Service", &service), &Lock::default());
        assert!(!matches!(contract, Err(ContractError::Protobuf(_))), "{contract:?}");
    }
}
