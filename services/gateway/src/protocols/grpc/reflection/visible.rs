//! Prunes Protobuf files: removes the methods that the caller may not call, and the types that only those
//! methods use.

use std::collections::BTreeSet;

use prost_reflect::{DescriptorPool, Kind, MethodDescriptor};
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorProto, FileDescriptorSet};

// Field numbers in descriptor.proto. A comment's path consists of field numbers and indexes.
const FILE_MESSAGES: i32 = 4;
const FILE_ENUMS: i32 = 5;
const FILE_SERVICES: i32 = 6;
const FILE_EXTENSIONS: i32 = 7;
const SERVICE_METHODS: i32 = 2;
const NESTED_MESSAGES: i32 = 3;
const NESTED_ENUMS: i32 = 4;

/// Removes the hidden declarations from one file.
struct Pruner<'a> {
    /// The full names of the services, methods and types to remove.
    hidden: &'a BTreeSet<String>,
    /// The paths that the removed declarations had.
    removed: Vec<Vec<i32>>,
}

/// Returns the files of `pool`, pruned to the methods whose full names are in `callable`. `rust_files` names
/// the files generated from Rust contracts.
pub(super) fn files(
    pool: &DescriptorPool,
    callable: &BTreeSet<String>,
    rust_files: &BTreeSet<String>,
) -> FileDescriptorSet {
    let hidden = hidden(pool, callable, rust_files);
    FileDescriptorSet { file: pool.file_descriptor_protos().map(|file| without(file, &hidden)).collect() }
}

/// Returns a file without the declarations whose full names are in `hidden`.
pub(super) fn without(file: &FileDescriptorProto, hidden: &BTreeSet<String>) -> FileDescriptorProto {
    Pruner { hidden, removed: Vec::new() }.file(file.clone())
}

/// Returns the full names to hide from the caller.
fn hidden(
    pool: &DescriptorPool,
    callable: &BTreeSet<String>,
    rust_files: &BTreeSet<String>,
) -> BTreeSet<String> {
    let is_callable = |method: &MethodDescriptor| callable.contains(method.full_name());
    let methods = pool.services().flat_map(|service| service.methods().collect::<Vec<_>>());
    let (allowed, denied): (Vec<_>, Vec<_>) = methods.partition(is_callable);
    let message_types = |method: &MethodDescriptor| [method.input(), method.output()].map(Kind::Message);
    let used_by_denied = used_by(denied.iter().flat_map(message_types));

    let messages = pool.all_messages().map(|message| (message.parent_file(), Kind::Message(message)));
    let enums = pool.all_enums().map(|values| (values.parent_file(), Kind::Enum(values)));
    let all: Vec<_> = messages.chain(enums).collect();
    // Keep a type from a handwritten file even if no method uses it, because it may be sent in an `Any`.
    // Remove it only if it is used by hidden methods alone. In a file generated from a Rust contract, a type
    // that no method uses belongs to an error. Errors are sent as JSON, so such a type is not needed.
    let handwritten =
        all.iter().filter(|(file, _)| !rust_files.contains(file.name())).map(|(_, kind)| kind.clone());
    let standalone = handwritten.filter(|kind| name(kind).is_some_and(|name| !used_by_denied.contains(name)));
    let extended =
        pool.all_extensions().flat_map(|field| [field.kind(), Kind::Message(field.containing_message())]);
    let needed = used_by(allowed.iter().flat_map(message_types).chain(standalone).chain(extended));

    let services = pool.services().filter(|service| !service.methods().any(|method| is_callable(&method)));
    (all.iter().filter_map(|(_, kind)| name(kind)).filter(|name| !needed.contains(*name)).map(str::to_owned))
        .chain(denied.iter().map(|method| method.full_name().to_owned()))
        .chain(services.map(|service| service.full_name().to_owned()))
        .collect()
}

/// The full names of the types in `roots` and, recursively, of their fields' types and enclosing messages.
fn used_by(roots: impl Iterator<Item = Kind>) -> BTreeSet<String> {
    let (mut used, mut waiting) = (BTreeSet::new(), roots.collect::<Vec<_>>());
    while let Some(kind) = waiting.pop() {
        if !name(&kind).is_some_and(|name| used.insert(name.to_owned())) {
            continue;
        }
        if let Some(message) = kind.as_message() {
            waiting.extend(message.fields().map(|field| field.kind()));
            waiting.extend(message.parent_message().map(Kind::Message));
        }
        waiting.extend(kind.as_enum().and_then(|values| values.parent_message()).map(Kind::Message));
    }
    used
}

fn name(kind: &Kind) -> Option<&str> {
    kind.as_message().map(|message| message.full_name()).or_else(|| Some(kind.as_enum()?.full_name()))
}

fn join(scope: &str, name: &str) -> String {
    if scope.is_empty() { name.to_owned() } else { format!("{scope}.{name}") }
}

impl Pruner<'_> {
    fn file(mut self, mut file: FileDescriptorProto) -> FileDescriptorProto {
        let package = file.package().to_owned();
        for (service, index) in file.service.iter_mut().zip(0..) {
            let scope = join(&package, service.name());
            self.remove(&mut service.method, &scope, &[FILE_SERVICES, index, SERVICE_METHODS], |it| {
                it.name()
            });
        }
        self.remove(&mut file.service, &package, &[FILE_SERVICES], |it| it.name());
        self.remove(&mut file.extension, &package, &[FILE_EXTENSIONS], |it| it.name());
        self.remove(&mut file.enum_type, &package, &[FILE_ENUMS], EnumDescriptorProto::name);
        self.messages(&mut file.message_type, &package, &[FILE_MESSAGES]);
        if let Some(comments) = &mut file.source_code_info {
            comments.location.retain_mut(|location| self.adjust_path(&mut location.path));
        }
        file
    }

    fn messages(&mut self, messages: &mut Vec<DescriptorProto>, scope: &str, path: &[i32]) {
        for (message, index) in messages.iter_mut().zip(0..) {
            let (scope, child_path) = (join(scope, message.name()), |field| [path, &[index, field]].concat());
            self.remove(&mut message.enum_type, &scope, &child_path(NESTED_ENUMS), EnumDescriptorProto::name);
            self.messages(&mut message.nested_type, &scope, &child_path(NESTED_MESSAGES));
        }
        self.remove(messages, scope, path, DescriptorProto::name);
    }

    /// Removes the hidden declarations from the list at `path`.
    fn remove<T>(&mut self, declarations: &mut Vec<T>, scope: &str, path: &[i32], name: impl Fn(&T) -> &str) {
        let mut index = -1;
        declarations.retain(|declaration| {
            index += 1;
            let is_hidden = self.hidden.contains(&join(scope, name(declaration)));
            if is_hidden {
                self.removed.push([path, &[index]].concat());
            }
            !is_hidden
        });
    }

    /// Updates a comment's path after pruning. Returns false if its declaration was removed.
    fn adjust_path(&self, path: &mut [i32]) -> bool {
        let before = path.to_vec();
        for (index, list) in self.removed.iter().filter_map(|removed| removed.split_last()) {
            match before.strip_prefix(list).and_then(<[i32]>::first) {
                Some(position) if position == index => return false,
                Some(position) if position > index => path[list.len()] -= 1,
                _ => {}
            }
        }
        true
    }
}
