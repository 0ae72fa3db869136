//! The names of submethods. `get:order` is the submethod `order` of the method `get`.
//!
//! A caller sends the method, and the service selects the submethod by the arguments. Rules and settings that name
//! either part apply to it.

pub(crate) const SEPARATOR: char = ':';

/// The method that callers send for this name.
pub(crate) fn parent(name: &str) -> &str {
    name.split_once(SEPARATOR).map_or(name, |(parent, _)| parent)
}

pub(crate) fn is_submethod(name: &str) -> bool {
    name.contains(SEPARATOR)
}

/// The names by which a setting may refer to a method, the most specific first.
pub(crate) fn names(name: &str) -> impl Iterator<Item = &str> {
    let parts = name.split_once(SEPARATOR).map(|(parent, own)| [own, parent]);
    std::iter::once(name).chain(parts.into_iter().flatten())
}
