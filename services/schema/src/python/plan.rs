//! Selects the classes and aliases of a contract's types, and names them.

use std::collections::{BTreeMap, BTreeSet};

use super::text::Names;
use crate::{
    Contract,
    contract::marks,
    names::pascal_case,
    types::{Definition, Shape, Tagging, Type, Variant},
    typescript::add_names,
};

/// The names of one contract in the module.
pub(super) struct Plan<'a> {
    pub(super) contract: &'a Contract,
    pub(super) class: String,
    /// The class or alias of each type in use.
    pub(super) types: BTreeMap<&'a str, String>,
    /// The class of each variant that is an object, by its union and its name.
    pub(super) variants: BTreeMap<(&'a str, &'a str), String>,
}

impl<'a> Plan<'a> {
    /// A type whose name another contract has taken starts with the name of its own contract's `class`.
    pub(super) fn new(contract: &'a Contract, class: String, names: &mut Names<'_>) -> Self {
        let mut plan = Self { contract, class, types: BTreeMap::new(), variants: BTreeMap::new() };
        for name in used_types(contract) {
            let wanted = if names.is_free(name) { name.to_owned() } else { format!("{}{name}", plan.class) };
            plan.types.insert(name, names.take(&wanted));
        }
        plan.name_variants(names);
        plan
    }

    pub(super) fn definitions(&self) -> impl Iterator<Item = &'a Definition> {
        self.contract.types().iter().filter(|definition| self.types.contains_key(&*definition.name))
    }

    /// The enums and unions. Each follows those that it names, unless they form a cycle.
    pub(super) fn aliases(&self) -> Vec<&'a Definition> {
        let (mut ordered, mut seen) = (Vec::new(), BTreeSet::new());
        let mut stack: Vec<_> = self.definitions().map(|definition| (definition, false)).collect();
        stack.reverse();
        while let Some((definition, is_expanded)) = stack.pop() {
            if is_expanded {
                ordered.push(definition);
            } else if !matches!(definition.shape, Shape::Record(_)) && seen.insert(&definition.name) {
                stack.push((definition, true));
                let mut named = Vec::new();
                if let Shape::Union(Tagging::Untagged, variants) = &definition.shape {
                    variants.iter().flat_map(|it| &it.payload).for_each(|ty| add_names(ty, &mut named));
                }
                stack.extend(named.iter().filter_map(|name| Some((self.contract.types().get(name)?, false))));
            }
        }
        ordered
    }

    fn name_variants(&mut self, names: &mut Names<'_>) {
        // A package's unions have no names, and list the same classes wherever they occur.
        let (is_package, mut shared) = (marks::is_package(self.contract.description()), BTreeMap::new());
        for definition in self.definitions().collect::<Vec<_>>() {
            let Shape::Union(tagging, variants) = &definition.shape else { continue };
            for Variant { name, payload, .. } in variants {
                let mut wanted = format!("{}{}", self.types[&*definition.name], pascal_case(name, "Variant"));
                if let (true, Some(Type::Named(record))) = (is_package, payload)
                    && let Some(class) = record.strip_suffix("Fields")
                {
                    class.clone_into(&mut wanted);
                } else if is_package && payload.is_none() {
                    wanted = pascal_case(name, "Variant");
                }
                let mut take = || {
                    names.take(&if names.is_free(&wanted) {
                        wanted.clone()
                    } else {
                        format!("{wanted}Variant")
                    })
                };
                let class = match (tagging, payload) {
                    (Tagging::Internal { tag }, _) if is_package => {
                        shared.entry((tag, name, payload)).or_insert_with(take).clone()
                    }
                    (Tagging::Internal { .. }, _) | (Tagging::External, Some(_)) => take(),
                    (Tagging::External, None) | (Tagging::Untagged, _) => continue,
                };
                self.variants.insert((&definition.name, name), class);
            }
        }
    }
}

/// The types that the module names. An internally tagged variant repeats the fields of its payload instead.
fn used_types(contract: &Contract) -> BTreeSet<&str> {
    let (mut used, mut pending) = (BTreeSet::new(), Vec::new());
    for method in contract.methods() {
        let inputs = method.parameters.fields.iter().map(|field| &field.ty).chain(&method.upload_item);
        inputs.chain([&method.answer]).chain(&method.error).for_each(|ty| add_names(ty, &mut pending));
    }
    while let Some(name) = pending.pop() {
        let Some(definition) = contract.types().get(name).filter(|_| used.insert(name)) else { continue };
        let members: Vec<_> = match &definition.shape {
            Shape::Record(record) => record.fields.iter().map(|field| &field.ty).collect(),
            Shape::Union(Tagging::Internal { .. }, variants) => {
                let records = variants.iter().filter_map(|it| contract.types().record(it.payload.as_ref()?));
                records.flat_map(|record| &record.fields).map(|field| &field.ty).collect()
            }
            Shape::Enum(variants) | Shape::Union(_, variants) => {
                variants.iter().flat_map(|variant| &variant.payload).collect()
            }
        };
        members.into_iter().for_each(|ty| add_names(ty, &mut pending));
    }
    used
}
