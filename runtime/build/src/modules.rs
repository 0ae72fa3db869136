//! Puts the code of all packages into one file, with a module for each part of a package's name.

use std::collections::BTreeMap;

use prost_build::Module;
use protox::prost_reflect::FileDescriptor;

/// An attribute that silences lints, because users cannot fix warnings in generated code.
const ALLOW: &str = "#[allow(\
    missing_docs, dead_code, deprecated, unreachable_pub, unused_imports, unused_qualifications, \
    clippy::all, clippy::pedantic, clippy::nursery, clippy::restriction, rustdoc::all, \
    reason = \"generated from .proto files\")]\n";

/// Code that is added to well-known types, by the name of their file.
const CONVERSIONS: [(&str, &str); 2] = [
    ("google/protobuf/duration.proto", include_str!("modules/duration.rs.in")),
    ("google/protobuf/timestamp.proto", include_str!("modules/timestamp.rs.in")),
];

/// A module, and the modules in it.
#[derive(Default)]
struct Tree {
    code: String,
    children: BTreeMap<String, Self>,
}

/// Nests the code that prost generated for these files into one module tree.
pub(crate) fn nest(packages: BTreeMap<Module, String>, files: &[FileDescriptor]) -> String {
    let mut root = Tree::default();
    for (module, code) in packages {
        root.at(module.parts()).code = code;
    }
    for (name, code) in CONVERSIONS {
        if files.iter().any(|file| file.name() == name) {
            root.at(["google", "protobuf"].into_iter()).code.push_str(code);
        }
    }
    let mut code = String::new();
    if !root.code.is_empty() {
        // Wrap the items that have no package in a module with the `ALLOW` attribute, because an included
        // file cannot have inner attributes.
        code = format!("{ALLOW}mod without_package {{\nuse super::*;\n{}}}\n", root.code);
        code.push_str(&format!("{ALLOW}pub use without_package::*;\n"));
    }
    for (name, child) in &root.children {
        code.push_str(ALLOW);
        child.append(name, &mut code);
    }
    code
}

impl Tree {
    /// Returns the module at `path`, and creates it if it does not exist.
    fn at<'a>(&mut self, path: impl Iterator<Item = &'a str>) -> &mut Self {
        path.fold(self, |tree, name| tree.children.entry(name.to_owned()).or_default())
    }

    fn append(&self, name: &str, code: &mut String) {
        code.push_str(&format!("pub mod {name} {{\n{}", self.code));
        self.children.iter().for_each(|(name, child)| child.append(name, code));
        code.push_str("}\n");
    }
}
