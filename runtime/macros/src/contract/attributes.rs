//! The helper attributes on a method: `#[idempotent]`, `#[oneway]`, `#[blocking]` and the marks.

use syn::{Attribute, Meta};

use crate::marks::{self, Marks};
use crate::problems::Problems;

/// A method's attributes, split into the helper attributes and the rest.
#[derive(Debug, Default)]
pub(crate) struct MethodAttributes {
    /// `#[idempotent]`: running the method twice has the same effect as running it once.
    pub(crate) idempotent: Option<Attribute>,
    /// `#[oneway]`: the caller does not wait for a reply.
    pub(crate) one_way: Option<Attribute>,
    /// `#[blocking]`: the handler blocks its thread.
    pub(crate) blocking: Option<Attribute>,
    pub(crate) marks: Marks,
    /// Documentation and all other attributes, which the macro does not change.
    pub(crate) rest: Vec<Attribute>,
}

// === impl MethodAttributes ===

impl MethodAttributes {
    pub(crate) fn parse(attributes: Vec<Attribute>, problems: &mut Problems) -> Self {
        let mut parsed_attributes = Self::default();
        for attribute in attributes {
            if attribute.path().is_ident("idempotent") {
                set(&mut parsed_attributes.idempotent, attribute, problems);
            } else if attribute.path().is_ident("oneway") {
                set(&mut parsed_attributes.one_way, attribute, problems);
            } else if attribute.path().is_ident("blocking") {
                set(&mut parsed_attributes.blocking, attribute, problems);
            } else if let Some(name) = marks::name_of(&attribute) {
                parsed_attributes.marks.add_attribute(name, &attribute.meta, problems);
            } else if is_named(&attribute, "instrument") {
                problems.at(
                    &attribute,
                    "a method of a contract has no body to trace: move `#[instrument]` to the method in the `impl`",
                );
            } else {
                reject_conditional_attribute(&attribute, problems);
                parsed_attributes.rest.push(attribute);
            }
        }
        if let (Some(_), Some(idempotent)) = (&parsed_attributes.one_way, &parsed_attributes.idempotent) {
            problems.at(
                idempotent,
                "a one-way method cannot be idempotent: the caller never learns that a one-way send failed, \
                 so it is never retried; remove `#[idempotent]`",
            );
        }
        parsed_attributes
    }
}

/// Stores a helper attribute in `slot`. Reports the attribute if it has arguments or is given twice.
fn set(slot: &mut Option<Attribute>, attribute: Attribute, problems: &mut Problems) {
    let Some(name) = attribute.path().get_ident() else { return };
    if !matches!(attribute.meta, Meta::Path(_)) {
        problems.at(&attribute, format!("`{name}` takes no arguments: write `#[{name}]`"));
    }
    if slot.is_some() {
        problems.at(&attribute, format!("`#[{name}]` is given twice: remove one"));
    }
    *slot = Some(attribute);
}

fn reject_conditional_attribute(attribute: &Attribute, problems: &mut Problems) {
    if is_conditional(attribute) {
        problems.at(
            attribute,
            "a method cannot be conditional: callers and services are built separately, so a contract must be the same \
             in every build; put the condition on the whole trait, or split the trait into two services",
        );
    }
}

/// Whether an attribute is `cfg` or `cfg_attr`. Before the compiler calls the macro, it evaluates such
/// attributes on the trait itself, but not on the trait's methods.
fn is_conditional(attribute: &Attribute) -> bool {
    attribute.path().is_ident("cfg") || attribute.path().is_ident("cfg_attr")
}

/// Removes the helper attributes, which the compiler would reject.
pub(crate) fn strip_helpers(attributes: &mut Vec<Attribute>) {
    attributes.retain(|each| {
        !each.path().is_ident("idempotent")
            && !each.path().is_ident("oneway")
            && !each.path().is_ident("blocking")
            && !is_named(each, "instrument")
            && marks::name_of(each).is_none()
    });
}

/// Whether the path of an attribute ends with `name`.
pub(crate) fn is_named(attribute: &Attribute, name: &str) -> bool {
    attribute.path().segments.last().is_some_and(|last| last.ident == name)
}
