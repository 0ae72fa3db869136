//! Checks that the crates in `crates.rs` keep their layer order, and that no product crate has a large import cycle.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::LazyLock,
};

use crate::{
    Package, Rule,
    crates::{CRATES, Crate},
    imports::{Graph, cycles, graph},
    packages, root, sources,
};

/// Maximum number of files in one import cycle.
const CYCLE_FILES_MAX: usize = 13;

/// The imports of each product crate.
static GRAPHS: LazyLock<BTreeMap<String, Graph>> = LazyLock::new(|| {
    let packages = packages();
    let is_product = |package: &&Package| {
        !["tests", "examples"].iter().any(|other| package.directory.starts_with(root().join(other)))
    };
    let products = packages.values().filter(is_product);
    products.map(|package| (package.name.clone(), graph(&sources(&packages, &[&package.name])))).collect()
});

/// The position and the name of a module's layer. That layer is the longest entry of `layers` that names the
/// module or one of its ancestors.
fn layer_of(layers: &[&'static str], module: &str) -> Option<(usize, &'static str)> {
    let contains =
        |layer: &str| module.strip_prefix(layer).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'));
    layers
        .iter()
        .copied()
        .enumerate()
        .filter(|(_, layer)| contains(layer))
        .max_by_key(|(_, layer)| layer.len())
}

#[test]
fn layers_use_only_lower_layers() {
    let mut rule = Rule::new("a layer uses only those listed before it in tests/architecture/crates.rs");
    for Crate { name, layers, exceptions } in &CRATES {
        let (mut used_layers, mut used_exceptions) = (BTreeSet::new(), BTreeSet::new());
        for (module, imports) in &GRAPHS[*name] {
            let Some((position, from)) = layer_of(layers, module) else {
                rule.require(false, || format!("{name}: {module} is in no layer"));
                continue;
            };
            used_layers.insert(from);
            for import in imports {
                let Some((_, to)) = layer_of(layers, import).filter(|(other, _)| *other > position) else {
                    continue;
                };
                let is_excepted = exceptions.iter().any(|(lower, higher, _)| (*lower, *higher) == (from, to));
                rule.require(is_excepted, || format!("{name}: {module} uses {import}, in a higher layer"));
                used_exceptions.insert((from, to));
            }
        }
        for layer in *layers {
            rule.require(used_layers.contains(layer), || format!("{name}: remove the empty layer {layer}"));
        }
        for (from, to, _reason) in *exceptions {
            let is_used = used_exceptions.contains(&(*from, *to));
            rule.require(is_used, || format!("{name}: remove the unused exception from {from} to {to}"));
        }
    }
    rule.check();
}

#[test]
fn import_cycles_are_small() {
    let mut rule = Rule::new("an import cycle has few files");
    for (name, graph) in &*GRAPHS {
        for cycle in cycles(graph) {
            rule.require(cycle.len() <= CYCLE_FILES_MAX, || {
                format!("{name}: {} files: {cycle:?}", cycle.len())
            });
        }
    }
    rule.check();
}
