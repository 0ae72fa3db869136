//! Reads the marks of a description.

use qmesh::description::{Description, MethodDescription};

use super::unmarked;

fn of_method<'a>(description: &'a Description, mark: &str, method: &str) -> Option<&'a str> {
    description.mark(&format!("{mark}/{method}")).or_else(|| description.mark(mark))
}

pub(crate) fn is_internal(description: &Description, method: &str) -> bool {
    of_method(description, "internal", method).is_some()
}

/// Whether the schemas come from the package for Python or Node.
pub(crate) fn is_package(description: &Description) -> bool {
    description.mark("package").is_some()
}

pub(super) fn advice<'a>(description: &'a Description, method: &str) -> Option<&'a str> {
    of_method(description, "advice", method).or_else(|| unmarked::advice(description))
}

pub(super) fn writes<'a>(description: &'a Description, method: &MethodDescription) -> Option<&'a str> {
    of_method(description, "writes", &method.name).or_else(|| unmarked::writes(description, method))
}

pub(super) fn changes_with(description: &Description) -> Option<&str> {
    description.mark("changes_with").or_else(|| unmarked::changes_with(description))
}
