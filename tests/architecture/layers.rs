//! Checks that each crate keeps the layer order given in `crates.rs`, and has only the import cycles that are
//! listed there.

use std::{collections::BTreeSet, sync::LazyLock};

use crate::{
    Rule,
    crates::{CRATES, Crate},
    imports::{Graph, cycles, graph},
    packages, root, sources,
};

/// Maximum number of files in one import cycle.
const CYCLE_FILES_MAX: usize = 13;

static GRAPHS: LazyLock<Vec<(&Crate, Graph)>> = LazyLock::new(|| {
    let packages = packages();
    CRATES.iter().map(|each| (each, graph(&sources(&packages, &[each.name])))).collect()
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
fn every_product_crate_has_a_layer_order() {
    let mut rule = Rule::new("every product crate is in tests/architecture/crates.rs");
    for package in packages().values() {
        let is_product =
            !["tests", "examples"].iter().any(|other| package.directory.starts_with(root().join(other)));
        rule.require(!is_product || CRATES.iter().any(|each| each.name == package.name), || {
            package.name.clone()
        });
    }
    rule.check();
}

#[test]
fn layers_use_only_lower_layers() {
    let mut rule =
        Rule::new("a layer uses only those listed before it in tests/architecture/crates.rs");
    for (Crate { name, layers, exceptions, .. }, graph) in &*GRAPHS {
        let (mut used_layers, mut used_exceptions) = (BTreeSet::new(), BTreeSet::new());
        for (module, imports) in graph {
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
fn import_cycles_are_listed_and_small() {
    let mut rule = Rule::new("an import cycle is small, and is listed in tests/architecture/crates.rs");
    for (Crate { name, cycles: listed, .. }, graph) in &*GRAPHS {
        let cycles = cycles(graph);
        for cycle in &cycles {
            let is_listed = listed.iter().any(|(member, _)| cycle.iter().any(|module| module == member));
            rule.require(is_listed && cycle.len() <= CYCLE_FILES_MAX, || {
                format!("{name}: {} files: {cycle:?}", cycle.len())
            });
        }
        for (member, _reason) in *listed {
            let exists = cycles.iter().flatten().any(|module| module == member);
            rule.require(exists, || format!("{name}: remove {member}, which is in no cycle"));
        }
    }
    rule.check();
}
