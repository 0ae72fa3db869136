//! The import graph of a crate: which file uses which.
//!
//! Edges come from `use` declarations, and from paths that start with `crate` or `super`. A re-export is not
//! an edge: using a re-exported name depends on the file that defines the name.

use std::collections::{BTreeMap, BTreeSet};

use crate::source::{Reference, Source};

/// Modules that only fuzzers, golden tests and benchmarks compile. They may use any layer.
const HARNESSES: [&str; 3] = ["fuzzing", "golden", "instructions"];
/// The longest chain of re-exports that is followed.
const REEXPORTS_MAX: usize = 8;

/// The modules that each module uses. A module is named by its file below `src`: `client/call`, `lib`.
pub(crate) type Graph = BTreeMap<String, BTreeSet<String>>;

/// Resolves the paths of one crate. The crate root is the empty path.
struct Resolver<'a> {
    /// The name of each file's module, by its path.
    modules: BTreeMap<Vec<String>, &'a str>,
    /// The target of each re-export, or `None` if it is in another crate.
    exports: BTreeMap<Vec<String>, Option<Vec<String>>>,
}

fn module_path(name: &str) -> Vec<String> {
    if matches!(name, "lib" | "main") { Vec::new() } else { name.split('/').map(str::to_owned).collect() }
}

/// Builds the graph of the files of one crate.
pub(crate) fn graph(files: &[&Source]) -> Graph {
    let named = files.iter().map(|file| {
        let (_, name) = file.path.split_once("/src/").expect("the file is below `src`");
        (name.trim_end_matches(".rs"), file.references())
    });
    let named: Vec<_> = named.collect();
    let modules = named.iter().map(|(name, _)| (module_path(name), *name)).collect();
    let mut resolver = Resolver { modules, exports: BTreeMap::new() };
    let mut globs = Vec::new();
    for (name, references) in &named {
        for reference in *references {
            let Some(alias) = &reference.exported_as else { continue };
            let module = [module_path(name), reference.scope.clone()].concat();
            match resolver.absolute(name, reference) {
                Some(target) if alias == "*" => globs.push((module, target)),
                target => drop(resolver.exports.insert([module, vec![alias.clone()]].concat(), target)),
            }
        }
    }
    for (module, glob) in &globs {
        resolver.expand(module, &glob[..glob.len() - 1]);
    }
    let is_product = |name: &str| !name.split('/').any(|part| HARNESSES.contains(&part));
    let edges = |(name, references): &(&str, &[Reference])| {
        let imports = references.iter().filter(|reference| reference.exported_as.is_none());
        let used =
            imports.filter_map(|reference| resolver.defining_module(resolver.absolute(name, reference)?));
        (
            (*name).to_owned(),
            used.filter(|used| used != name && is_product(used)).map(str::to_owned).collect(),
        )
    };
    named.iter().filter(|(name, _)| is_product(name)).map(edges).collect()
}

impl Resolver<'_> {
    /// The path of a reference from the crate root, or `None` if it leads to another crate.
    fn absolute(&self, module: &str, reference: &Reference) -> Option<Vec<String>> {
        let mut path = [module_path(module), reference.scope.clone()].concat();
        let first = reference.segments.first()?;
        let is_child = self.modules.contains_key(&[path.clone(), vec![first.clone()]].concat());
        if !is_child && !matches!(first.as_str(), "crate" | "self" | "super") {
            return None;
        }
        for segment in &reference.segments {
            match segment.as_str() {
                "crate" => path.clear(),
                "super" => drop(path.pop()),
                "self" => {}
                _ => path.push(segment.clone()),
            }
        }
        Some(path)
    }

    /// Handles `pub use source::*` in `module`, by adding the re-exports of `source` to the re-exports of
    /// `module`.
    fn expand(&mut self, module: &[String], source: &[String]) {
        for (path, target) in self.exports.clone() {
            if let Some(name) = path.strip_prefix(source) {
                self.exports.entry([module, name].concat()).or_insert(target);
            }
        }
    }

    /// The module that defines the item at a path, or `None` if the item is re-exported from another crate.
    fn defining_module(&self, mut path: Vec<String>) -> Option<&str> {
        for _ in 0..REEXPORTS_MAX {
            let is_known =
                |prefix: &[String]| self.modules.contains_key(prefix) || self.exports.contains_key(prefix);
            let known = (0..=path.len()).rev().find(|length| is_known(&path[..*length]))?;
            if let Some(module) = self.modules.get(&path[..known]) {
                return Some(module);
            }
            path = [self.exports[&path[..known]].as_deref()?, &path[known..]].concat();
        }
        panic!("{path:?} is re-exported more than {REEXPORTS_MAX} times")
    }
}

/// The import cycles: the strongly connected components with more than one file.
pub(crate) fn cycles(graph: &Graph) -> BTreeSet<BTreeSet<&String>> {
    let reachable = |from| {
        let (mut reached, mut pending) = (BTreeSet::new(), vec![from]);
        while let Some(module) = pending.pop() {
            pending.extend(graph[module].iter().filter(|next| reached.insert(*next)));
        }
        (from, reached)
    };
    let reached: BTreeMap<&String, BTreeSet<&String>> = graph.keys().map(reachable).collect();
    let component = |module| -> BTreeSet<&String> {
        reached[module].iter().copied().filter(|other| reached[*other].contains(module)).collect()
    };
    graph.keys().map(component).filter(|component| component.len() > 1).collect()
}

#[test]
fn imports_are_followed_through_reexports() {
    let files = [
        ("lib", "pub use c::*; pub use other::Foreign; pub struct Root;"),
        ("a", "use self::inner::Thing; use crate::Foreign;"),
        ("a/inner", "use super::Parent;"),
        ("b", "use crate::Thing; fn f() -> crate::Root {}"),
        ("c", "pub use crate::a::inner::Thing;"),
    ];
    let files = files.map(|(name, content)| Source::new(&format!("x/src/{name}.rs"), content.to_owned()));
    let graph = graph(&files.each_ref());
    let expected = r#"{"a": {"a/inner"}, "a/inner": {"a"}, "b": {"a/inner", "lib"}, "c": {}, "lib": {}}"#;
    assert_eq!(format!("{graph:?}"), expected);
    assert_eq!(format!("{:?}", cycles(&graph)), r#"{{"a", "a/inner"}}"#);
}
