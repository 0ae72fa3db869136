//! Merges the files of independent services into the one namespace that reflection presents.
//!
//! Services may have different files of the same name, such as `service.proto`, or the same types in files of
//! different names. A declaration stays in the first file that has it, and a file whose name is taken moves
//! into a numbered directory.

use std::collections::{BTreeMap, BTreeSet};

use prost_reflect::{DescriptorError, DescriptorPool, FieldDescriptor, FileDescriptor, MessageDescriptor};

use super::visible;

/// The reason why reflection cannot show a service beside the others.
#[derive(Debug, thiserror::Error)]
pub(super) enum Conflict {
    #[error("another service has a different message named {0}")]
    Message(String),
    /// A new declaration needs a nested type that the known version of a message lacks.
    #[error(transparent)]
    Version(#[from] DescriptorError),
}

/// Where the top-level declarations of one file go.
#[derive(Default)]
struct Placement {
    /// The name of the file for the declarations that are new, if any.
    new_name: Option<String>,
    /// The full names of the declarations that the merged pool already has.
    known: BTreeSet<String>,
    /// The merged files that have those.
    owners: BTreeSet<String>,
}

/// Adds the declarations of `pool` that `merged` lacks. After an error, nothing is added.
pub(super) fn add(merged: &mut DescriptorPool, pool: &DescriptorPool) -> Result<(), Conflict> {
    let is_taken = |message: &MessageDescriptor| {
        merged.get_message_by_name(message.full_name()).is_some_and(|known| are_unrelated(&known, message))
    };
    if let Some(message) = pool.all_messages().find(is_taken) {
        return Err(Conflict::Message(message.full_name().to_owned()));
    }
    let placements: BTreeMap<_, _> = pool.files().map(|file| (file.index(), place(merged, &file))).collect();
    let mut files = Vec::new();
    for file in pool.files() {
        let Placement { new_name: Some(name), known, owners } = &placements[&file.index()] else { continue };
        let (mut imports, mut waiting) = (owners.clone(), file.dependencies().collect::<Vec<_>>());
        // This ends, because contracts with cyclic public imports are rejected.
        while let Some(import) = waiting.pop() {
            let Placement { new_name, owners, .. } = &placements[&import.index()];
            imports.extend(owners.iter().chain(new_name).cloned());
            waiting.extend(import.public_dependencies());
        }
        let mut new = visible::without(file.file_descriptor_proto(), known);
        (new.name, new.dependency) = (Some(name.clone()), imports.into_iter().collect());
        (new.public_dependency, new.weak_dependency) = (Vec::new(), Vec::new());
        files.push(new);
    }
    Ok(merged.add_file_descriptor_protos(files)?)
}

/// Whether two messages of one name give a field number different meanings, and are not merely two versions
/// from one file of a package.
fn are_unrelated(one: &MessageDescriptor, other: &MessageDescriptor) -> bool {
    let is_same_file =
        !one.package_name().is_empty() && one.parent_file().name() == other.parent_file().name();
    let meaning = |field: FieldDescriptor| (field.json_name().to_owned(), format!("{:?}", field.kind()));
    let differs = |field: FieldDescriptor| {
        other.get_field(field.number()).is_some_and(|it| meaning(it) != meaning(field))
    };
    !is_same_file && one.fields().any(differs)
}

fn place(merged: &DescriptorPool, file: &FileDescriptor) -> Placement {
    let names = (file.messages().map(|it| it.full_name().to_owned()))
        .chain(file.enums().map(|it| it.full_name().to_owned()))
        .chain(file.services().map(|it| it.full_name().to_owned()))
        .chain(file.extensions().map(|it| it.full_name().to_owned()));
    let mut placement = Placement::default();
    for name in names {
        if let Some(owner) = owner(merged, &name) {
            placement.owners.insert(owner.name().to_owned());
            placement.known.insert(name);
        } else if placement.new_name.is_none() {
            placement.new_name = free_name(merged, file);
        }
    }
    placement
}

fn owner(pool: &DescriptorPool, name: &str) -> Option<FileDescriptor> {
    (pool.get_message_by_name(name).map(|it| it.parent_file()))
        .or_else(|| Some(pool.get_enum_by_name(name)?.parent_file()))
        .or_else(|| Some(pool.get_service_by_name(name)?.parent_file()))
        .or_else(|| Some(pool.get_extension_by_name(name)?.parent_file()))
}

fn free_name(merged: &DescriptorPool, file: &FileDescriptor) -> Option<String> {
    let is_free = |name: &String| {
        merged.get_file_by_name(name).is_none()
            && file.parent_pool().get_file_by_name(name).is_none_or(|other| other == *file)
    };
    let numbered = (2..=u32::MAX).map(|number| format!("{number}/{}", file.name()));
    [file.name().to_owned()].into_iter().chain(numbered).find(is_free)
}
