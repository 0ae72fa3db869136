//! Selects the files needed for a contract's code and for its description.

use prost::encoding::bytes;
use protox::prost_reflect::{FileDescriptor, Kind, MessageDescriptor};

/// The number of the field `file` in a `FileDescriptorSet`.
const FILE_FIELD: u32 = 1;

/// Returns the `named` files, which the build script lists, and the imports whose types they use. Files that
/// are imported only for their options are skipped. Otherwise `descriptor.proto` would make up most of the
/// generated code.
pub(crate) fn with_used_imports(named: &[FileDescriptor]) -> Vec<FileDescriptor> {
    closure(named, |file| {
        let services = file.services().filter(|_| named.contains(file));
        let methods: Vec<_> = services.flat_map(|service| service.methods().collect::<Vec<_>>()).collect();
        let messages = methods.iter().flat_map(|method| [method.input(), method.output()]);
        let mut used: Vec<_> = messages.map(|message| message.parent_file()).collect();
        file.messages().for_each(|message| add_files_of_fields(&message, &mut used));
        used
    })
}

/// Encodes a `FileDescriptorSet` of the file and all its imports, with comments and options. Each file comes
/// after its imports.
pub(crate) fn descriptor_set(file: &FileDescriptor) -> Vec<u8> {
    let needed = closure(std::slice::from_ref(file), |file| file.dependencies().collect());
    let mut set = Vec::new();
    for file in file.parent_pool().files().filter(|file| needed.contains(file)) {
        bytes::encode(FILE_FIELD, &file.encode_to_vec(), &mut set);
    }
    set
}

/// Returns the files in `first`, and all files that are reachable from them by applying `next` repeatedly.
fn closure(
    first: &[FileDescriptor],
    next: impl Fn(&FileDescriptor) -> Vec<FileDescriptor>,
) -> Vec<FileDescriptor> {
    let (mut found, mut pending) = (Vec::new(), first.to_vec());
    while let Some(file) = pending.pop() {
        if !found.contains(&file) {
            pending.extend(next(&file));
            found.push(file);
        }
    }
    found
}

fn add_files_of_fields(message: &MessageDescriptor, files: &mut Vec<FileDescriptor>) {
    files.extend(message.fields().filter_map(|field| match field.kind() {
        Kind::Message(message) => Some(message.parent_file()),
        Kind::Enum(choices) => Some(choices.parent_file()),
        _ => None,
    }));
    message.child_messages().for_each(|child| add_files_of_fields(&child, files));
}
