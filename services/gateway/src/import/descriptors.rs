//! Builds the descriptors of imported services from the files that a server or the user supplies. Sans-I/O.
//!
//! Each service gets a pool of its own, which becomes part of its description. The pool has the service's
//! file and its imports. If those use `Any`, it also has the other files, which may declare the payloads.

mod editions;
mod file;
mod imports;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;
use prost_reflect::{DescriptorPool, ServiceDescriptor};
use prost_types::{MethodOptions, method_options::IdempotencyLevel};
use qmesh_schema::ContractError;

use self::{
    file::{File, Reference, join},
    imports::Declarations,
};

/// Maximum files that describe the services of one import. With more, the import fails.
pub(super) const IMPORTED_FILES_MAX: usize = 2048;
/// Maximum total size of the files that describe the services of one import. Beyond it, the import fails.
pub(super) const IMPORTED_FILES_BYTES_MAX: usize = 16 << 20;
/// Size of a service's files up to which they include comments and possible `Any` payloads. A node sends a
/// description of at most 2 MB, in which each byte of a file takes up to four.
const DESCRIBED_BYTES_MAX: usize = 450_000;

/// The well-known types that are commonly sent in an `Any`.
const WELL_KNOWN_PAYLOADS: [&str; 6] = ["duration", "empty", "field_mask", "struct", "timestamp", "wrappers"];

/// The reason why files cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct InvalidFiles(pub(super) String);

/// The files collected so far. They may be incomplete, and in any order.
#[derive(Debug, Default)]
pub(super) struct Files {
    by_name: BTreeMap<String, File>,
    bytes: usize,
}

/// The services to describe, and the user's additions to their files.
#[derive(Clone, Debug)]
pub(super) struct Selection {
    /// The full names of the services.
    pub(super) services: Vec<String>,
    /// The full names of types that must be available as `Any` payloads.
    pub(super) any_types: Vec<String>,
    /// The methods to mark as free of side effects, each as `Method` or `package.Service/Method`.
    pub(super) read_only: Vec<String>,
}

/// Files whose imports are repaired and whose editions are lowered.
struct Linked {
    by_name: BTreeMap<String, File>,
    /// The reason for each file that cannot be used. It affects only the services that need the file.
    problems: BTreeMap<String, String>,
}

/// A file and everything that it imports, by name.
type Closure = BTreeMap<String, File>;

/// `FileDescriptorSet`. Reflection's `FileDescriptorResponse` has the same bytes.
#[derive(Clone, prost::Message)]
pub(super) struct FileSet {
    #[prost(bytes = "vec", repeated, tag = "1")]
    pub(super) files: Vec<Vec<u8>>,
}

// === impl Selection ===

impl Selection {
    pub(super) const fn new() -> Self {
        Self { services: Vec::new(), any_types: Vec::new(), read_only: Vec::new() }
    }
}

// === impl Files ===

impl Files {
    /// Adds an encoded `FileDescriptorProto`, and returns the full names of its services. Of two files with
    /// the same name, the first is kept.
    pub(super) fn add(&mut self, encoded: &[u8]) -> Result<Vec<String>, InvalidFiles> {
        let mut file = decode(encoded)?;
        let services = file.service_names().collect();
        // Node merges the well-known types into one file with renamed fields. The built-in files replace it.
        let is_merged = file.package == "google.protobuf" && !file.name.starts_with("google/protobuf/");
        if is_merged || self.contains(&file.name) {
            return Ok(services);
        }
        self.bytes += encoded.len();
        if self.by_name.len() >= IMPORTED_FILES_MAX || self.bytes > IMPORTED_FILES_BYTES_MAX {
            return Err(InvalidFiles(format!(
                "there are more than {IMPORTED_FILES_MAX} files or {IMPORTED_FILES_BYTES_MAX} bytes"
            )));
        }
        name_map_entries(&mut file);
        self.by_name.insert(file.name.clone(), file);
        Ok(services)
    }

    pub(super) fn contains(&self, name: &str) -> bool {
        self.by_name.contains_key(name)
    }

    pub(super) fn has_service(&self, service: &str) -> bool {
        file_of_service(&self.by_name, service).is_some()
    }

    /// Whether any file uses `google.protobuf.Any`.
    pub(super) fn uses_any(&self) -> bool {
        self.by_name.values().any(File::uses_any)
    }

    /// The names of the files that are imported, but have not been added.
    pub(super) fn missing_imports(&self) -> BTreeSet<String> {
        let imports = self.by_name.values().flat_map(|file| &file.imports);
        imports.filter(|name| !self.contains(name)).cloned().collect()
    }

    /// The names of the types that are used, but neither declared nor well-known.
    pub(super) fn missing_types(&self) -> BTreeSet<String> {
        let declarations = Declarations::of(&self.by_name);
        let references = self.by_name.values().flat_map(File::references);
        let names = references.filter(|it| declarations.owners(it).is_empty()).map(|it| it.name);
        let names = names.map(|name| name.trim_start_matches('.'));
        names.filter(|name| !name.starts_with("google.protobuf.")).map(str::to_owned).collect()
    }

    /// Returns the descriptor of each selected service.
    pub(super) fn describe(self, selection: &Selection) -> Result<Vec<ServiceDescriptor>, InvalidFiles> {
        let imported: BTreeSet<_> = self.by_name.values().flat_map(|file| &file.imports).collect();
        let roots: Vec<_> = self.by_name.keys().filter(|name| !imported.contains(name)).cloned().collect();
        let linked = self.link()?;
        let mut payloads = linked.declaring(&selection.any_types)?;
        let mut has_other_files = false;
        let mut services = Vec::new();
        for name in &selection.services {
            let root = file_of_service(&linked.by_name, name)
                .ok_or_else(|| InvalidFiles(format!("no file defines the service {name}")))?;
            let mut own = linked.compile(root)?;
            own.values_mut().for_each(|file| mark_read_only(file, &selection.read_only));
            let uses_any = own.values().any(File::uses_any);
            if uses_any && !std::mem::replace(&mut has_other_files, true) {
                payloads.extend(linked.possible_payloads(&roots));
            }
            let pool = pool_with_payloads(name, own, if uses_any { &payloads } else { &[] })?;
            services.extend(pool.get_service_by_name(name));
        }
        let is_known = |pattern: &&String| {
            let mut methods = services.iter().flat_map(|service| service.methods());
            methods.any(|method| matches(pattern, method.parent_service().full_name(), method.name()))
        };
        match selection.read_only.iter().find(|pattern| !is_known(pattern)) {
            Some(pattern) => Err(InvalidFiles(format!(
                "no imported service has the method {pattern}: write Method or package.Service/Method"
            ))),
            None => Ok(services),
        }
    }

    fn link(self) -> Result<Linked, InvalidFiles> {
        let mut by_name = self.by_name;
        let built_in = DescriptorPool::global();
        for file in built_in.files().filter(|file| file.package_name() == "google.protobuf") {
            if !by_name.contains_key(file.name()) {
                let file = File { source: None, ..decode(&file.encode_to_vec())? };
                by_name.insert(file.name.clone(), file);
            }
        }
        let mut problems = editions::lower(&mut by_name);
        problems.extend(imports::repair(&mut by_name));
        Ok(Linked { by_name, problems })
    }
}

// === impl Linked ===

impl Linked {
    /// Validates a file with its imports, and resolves their type names and options.
    fn compile(&self, root: &str) -> Result<Closure, InvalidFiles> {
        let (mut closure, mut waiting) = (BTreeMap::new(), vec![root]);
        while let Some(name) = waiting.pop() {
            if let Some(problem) = self.problems.get(name) {
                return Err(InvalidFiles(format!("{name}: {problem}")));
            }
            if let Some(file) = self.by_name.get(name)
                && closure.insert(name, file).is_none()
            {
                waiting.extend(file.imports.iter().map(String::as_str));
            }
        }
        let compiled = pool_of(closure.into_values())?;
        let files = compiled.files().map(|file| {
            let mut file = decode(&file.encode_to_vec())?;
            file.keep_only_comments();
            Ok((file.name.clone(), file))
        });
        files.collect()
    }

    /// Compiles the files that declare the given types.
    fn declaring(&self, types: &[String]) -> Result<Vec<Closure>, InvalidFiles> {
        let declarations = Declarations::of(&self.by_name);
        let compile = |name: &String| {
            let owners = declarations.owners(&Reference { scope: String::new(), name });
            self.compile(
                owners.first().ok_or_else(|| InvalidFiles(format!("no file defines the type {name}")))?,
            )
        };
        types.iter().map(compile).collect()
    }

    /// Compiles `roots` and the well-known types. An invalid file is left out, because no service needs it.
    fn possible_payloads(&self, roots: &[String]) -> Vec<Closure> {
        let well_known = WELL_KNOWN_PAYLOADS.map(|name| format!("google/protobuf/{name}.proto"));
        let compiled = well_known.iter().chain(roots).map(|root| self.compile(root));
        let warn = |error: &InvalidFiles| {
            tracing::warn!(target: "qmesh::import", %error, "a file is not available for `Any` payloads");
        };
        compiled.filter_map(|closure| closure.inspect_err(warn).ok()).collect()
    }
}

/// Builds a service's pool from its own files, and as many `payloads` as fit into a description.
fn pool_with_payloads(
    service: &str,
    own: Closure,
    payloads: &[Closure],
) -> Result<DescriptorPool, InvalidFiles> {
    let mut all = own.clone();
    let mut bytes: usize = all.values().map(File::essential_bytes).sum();
    for closure in payloads {
        let new: Vec<_> = closure.values().filter(|file| !all.contains_key(&file.name)).collect();
        let added: usize = new.iter().map(|file| file.essential_bytes()).sum();
        if added == 0 || bytes + added <= DESCRIBED_BYTES_MAX {
            bytes += added;
            all.extend(new.into_iter().map(|file| (file.name.clone(), file.clone())));
        } else {
            let files = new.iter().map(|file| file.name.as_str()).collect::<Vec<_>>().join(", ");
            tracing::warn!(
                target: "qmesh::import", service, files,
                "the description has no space for these `Any` payloads"
            );
        }
    }
    let build = |mut files: Closure| {
        if files.values().map(File::encoded_len).sum::<usize>() > DESCRIBED_BYTES_MAX {
            files.values_mut().for_each(|file| file.source = None);
        }
        pool_of(files.values())
    };
    build(all).or_else(|error| {
        tracing::warn!(
            target: "qmesh::import", service, %error,
            "the files of `Any` payloads conflict, and are left out"
        );
        build(own)
    })
}

fn pool_of<'a>(files: impl Iterator<Item = &'a File>) -> Result<DescriptorPool, InvalidFiles> {
    let set = FileSet { files: files.map(File::encode_to_vec).collect() };
    qmesh_schema::descriptor_pool(&set.encode_to_vec()).map_err(|error| match error {
        ContractError::Protobuf(why) => InvalidFiles(why),
        other => InvalidFiles(other.to_string()),
    })
}

fn decode(encoded: &[u8]) -> Result<File, InvalidFiles> {
    File::decode(encoded).map_err(|error| InvalidFiles(format!("a file descriptor is malformed: {error}")))
}

fn file_of_service<'a>(files: &'a BTreeMap<String, File>, service: &str) -> Option<&'a str> {
    files
        .values()
        .find(|file| file.service_names().any(|name| name == service))
        .map(|file| file.name.as_str())
}

/// Gives map entries the names that `protoc` requires. Node calls the entry of the field `tags` `Tags`.
fn name_map_entries(file: &mut File) {
    file.edit_messages(&mut |message| {
        let fields = message.fields.iter_mut().filter(|it| it.name.eq_ignore_ascii_case(&it.type_name));
        let mut fields: BTreeMap<_, _> = fields.map(|it| (it.type_name.clone(), it)).collect();
        for entry in message.messages.iter_mut().filter(|nested| nested.is_map_entry()) {
            if let Some(field) = fields.remove(&entry.name) {
                let words = field.name.split('_').map(|word| word.split_at_checked(1).unwrap_or_default());
                entry.name = words.map(|(first, rest)| first.to_ascii_uppercase() + rest).collect::<String>()
                    + "Entry";
                field.type_name.clone_from(&entry.name);
            }
        }
    });
}

fn mark_read_only(file: &mut File, patterns: &[String]) {
    let level = Some(IdempotencyLevel::NoSideEffects.into());
    let option = MethodOptions { idempotency_level: level, ..MethodOptions::default() }.encode_to_vec();
    for service in &mut file.services {
        let name = join(&file.package, &service.name);
        for method in &mut service.methods {
            if patterns.iter().any(|pattern| matches(pattern, &name, &method.name)) {
                method.options.extend(&option);
            }
        }
    }
}

/// Whether `Method` or `package.Service/Method` names this method.
fn matches(pattern: &str, service: &str, method: &str) -> bool {
    pattern == method || pattern.split_once('/') == Some((service, method))
}
