//! Matches a contract's fields to a Go struct's fields, once per pair of types.

use std::{collections::BTreeMap, rc::Rc};

use qmesh_schema::{
    ValueError,
    types::{Record, Variant},
};

use crate::protocols::gopherpipe::{
    gob::{GoField, TypeId},
    names::{self, GoName},
};

/// Maximum field name comparisons per argument, because a gob can pair each of its types with each contract
/// type. Beyond it, the caller gets an Error frame.
const GOB_MATCHES_MAX: usize = 100_000;

/// Caches the type pairs seen in one argument.
#[derive(Default)]
pub(super) struct Matcher {
    /// Keyed by the Go type id and the address of the contract's fields or variants.
    cache: BTreeMap<(TypeId, *const ()), Rc<Matching>>,
    comparisons: usize,
}

/// The mapping between a Go struct and a contract's fields or variants. A *number* is a position in the Go
/// struct, and an *index* is a position in the contract's type.
pub(super) struct Matching {
    /// The Go field number of each field or variant of the contract.
    pub(super) numbers: Vec<Option<usize>>,
    /// Maps each matched Go field number to its index in the contract.
    pub(super) indexes: BTreeMap<usize, usize>,
    /// The indexes of the required fields that Go's struct does not have.
    pub(super) missing: Vec<usize>,
    /// The number of the first Go field that the contract does not have.
    pub(super) unknown: Option<usize>,
}

impl Matcher {
    pub(super) fn record(
        &mut self,
        id: TypeId,
        go: &[GoField],
        record: &Record,
    ) -> Result<Rc<Matching>, ValueError> {
        self.find(id, std::ptr::from_ref(record).cast(), go, || {
            let mut matching = Matching::new(go, &names::of_fields(record));
            let lacks = |index: &usize| matching.numbers[*index].is_none() && record.fields[*index].required;
            matching.missing = (0..record.fields.len()).filter(lacks).collect();
            matching
        })
    }

    pub(super) fn union(
        &mut self,
        id: TypeId,
        go: &[GoField],
        variants: &[Variant],
    ) -> Result<Rc<Matching>, ValueError> {
        self.find(id, variants.as_ptr().cast(), go, || Matching::new(go, &names::of_variants(variants)))
    }

    fn find(
        &mut self,
        id: TypeId,
        address: *const (),
        go: &[GoField],
        compare: impl FnOnce() -> Matching,
    ) -> Result<Rc<Matching>, ValueError> {
        if let Some(cached) = self.cache.get(&(id, address)) {
            return Ok(Rc::clone(cached));
        }
        let matching = Rc::new(compare());
        // A long name counts as several comparisons.
        self.comparisons +=
            1 + matching.numbers.len() + go.iter().map(|field| 1 + field.name.len() / 32).sum::<usize>();
        if self.comparisons > GOB_MATCHES_MAX {
            return Err(ValueError::new(
                "the gob has too many types for the same values; use one type for each",
            ));
        }
        self.cache.insert((id, address), Rc::clone(&matching));
        Ok(matching)
    }
}

impl Matching {
    fn new(go: &[GoField], names: &[GoName]) -> Self {
        let mut unmatched: BTreeMap<_, _> =
            names.iter().map(|name| names::key(&name.styled)).zip(0..).collect();
        let (mut numbers, mut indexes, mut unknown) = (vec![None; names.len()], BTreeMap::new(), None);
        for (number, field) in go.iter().enumerate() {
            if let Some(index) = unmatched.remove(&names::key(&field.name)) {
                numbers[index] = Some(number);
                indexes.insert(number, index);
            } else {
                unknown = unknown.or(Some(number));
            }
        }
        Self { numbers, indexes, missing: Vec::new(), unknown }
    }
}

/// Lists the first few names, for an error message.
pub(super) fn list_names(names: &[GoName]) -> String {
    let shown: Vec<_> = names.iter().take(12).map(|name| name.styled.as_str()).collect();
    shown.join(", ") + if shown.len() < names.len() { ", …" } else { "" }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pair_of_types_is_compared_once_and_the_pairs_are_bounded() {
        let (mut matcher, record) = (Matcher::default(), Record::default());
        let fields = vec![GoField::new("A", TypeId::INT); 5000];
        assert!((0..100).all(|_| matcher.record(TypeId(64), &fields, &record).is_ok()));
        assert!((65..100).any(|id| matcher.record(TypeId(id), &fields, &record).is_err()));
    }
}
