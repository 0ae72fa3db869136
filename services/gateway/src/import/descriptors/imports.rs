//! Repairs the imports of files: each file imports only files that exist, and all files that it needs.
//!
//! Servers often omit files that only define options. Node's reflection declares no imports at all.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;
use prost_types::UninterpretedOption;

use super::file::{File, Reference, join};

/// The files that declare each message and enum, by the type's full name.
pub(super) struct Declarations(BTreeMap<String, Vec<String>>);

/// The options of any declaration in a file that was parsed from source, before they are interpreted.
#[derive(Clone, prost::Message)]
struct ParsedOptions {
    #[prost(message, repeated, tag = "999")]
    uninterpreted: Vec<UninterpretedOption>,
}

/// Repairs all files. Returns the reason for each file that uses a type that no file declares.
pub(super) fn repair(files: &mut BTreeMap<String, File>) -> BTreeMap<String, String> {
    let declarations = Declarations::of(files);
    let reexports: BTreeMap<_, Vec<_>> =
        files.values().map(|file| (file.name.clone(), file.reexports().cloned().collect())).collect();
    let fields = files.values().flat_map(File::all_fields);
    let extensions: Vec<_> =
        fields.filter(|(_, it)| !it.extendee.is_empty()).map(|(scope, it)| join(&scope, &it.name)).collect();
    let mut problems = BTreeMap::new();
    for file in files.values_mut() {
        let absent = remove_imports(file, |name| !reexports.contains_key(name));
        if !absent.is_empty() {
            remove_undefined_options(file, &extensions);
        }
        if let Err(name) = add_imports(file, &declarations, &reexports) {
            let hint = match &absent[..] {
                [] => String::new(),
                absent => format!("; these imports were not found: {}", absent.join(", ")),
            };
            problems.insert(file.name.clone(), format!("no file defines the type {name}{hint}"));
        }
    }
    problems
}

/// Removes the matching imports, and returns their names.
fn remove_imports(file: &mut File, is_absent: impl Fn(&str) -> bool) -> Vec<String> {
    let public: BTreeSet<_> = file.reexports().cloned().collect();
    let (absent, present) = std::mem::take(&mut file.imports).into_iter().partition(|name| is_absent(name));
    file.imports = present;
    file.public_imports =
        (0..).zip(&file.imports).filter(|(_, it)| public.contains(*it)).map(|it| it.0).collect();
    absent
}

/// Removes the custom options that none of the `extensions` defines. Only a file that was parsed from source
/// refers to options by name. A compiled file has their numbers, which need no definition.
fn remove_undefined_options(file: &mut File, extensions: &[String]) {
    let is_defined = |option: &UninterpretedOption| {
        option.name.iter().filter(|part| part.is_extension).all(|part| {
            let name = part.name_part.trim_start_matches('.');
            extensions
                .iter()
                .any(|it| it.strip_suffix(name).is_some_and(|s| s.is_empty() || s.ends_with('.')))
        })
    };
    file.edit_options(&mut |options| {
        let Ok(mut parsed) = ParsedOptions::decode(&options[..]) else { return };
        if !parsed.uninterpreted.iter().all(is_defined) {
            parsed.uninterpreted.retain(is_defined);
            *options = parsed.encode_to_vec();
        }
    });
}

/// Imports the files that declare the types that `file` uses. The error is the name of an undeclared type.
fn add_imports(
    file: &mut File,
    declarations: &Declarations,
    reexports: &BTreeMap<String, Vec<String>>,
) -> Result<(), String> {
    let reexported = file.imports.iter().filter_map(|name| reexports.get(name)).flatten();
    let visible: BTreeSet<_> = file.imports.iter().chain(reexported).chain([&file.name]).collect();
    let mut needed = BTreeSet::new();
    for reference in file.references() {
        let owners = declarations.owners(&reference);
        if !owners.iter().any(|owner| visible.contains(owner)) {
            let owner = owners.first().ok_or_else(|| reference.name.trim_start_matches('.').to_owned())?;
            needed.insert((*owner).clone());
        }
    }
    file.imports.extend(needed);
    Ok(())
}

// === impl Declarations ===

impl Declarations {
    pub(super) fn of(files: &BTreeMap<String, File>) -> Self {
        let mut owners = BTreeMap::<_, Vec<_>>::new();
        for file in files.values() {
            let messages = file.all_messages().into_iter().map(|(name, _)| name);
            for name in messages.chain(file.all_enums().into_iter().map(|(name, _)| name)) {
                owners.entry(name).or_default().push(file.name.clone());
            }
        }
        Self(owners)
    }

    /// The files that declare a type that the reference may stand for, from the innermost scope outwards.
    pub(super) fn owners(&self, reference: &Reference<'_>) -> Vec<&String> {
        reference.candidates().iter().filter_map(|name| self.0.get(name)).flatten().collect()
    }
}
