//! Limits the number of distinct services that external clients may publish.
//!
//! Each distinct service description needs a method table. A process never frees these tables, and has room
//! for 4 MiB of them. Each caller gets a share, and half of the capacity is reserved for the application that
//! runs the node.

use std::collections::{HashMap, HashSet};

use qmesh::description::Description;
use xxhash_rust::xxh3::Xxh3;

/// Maximum size of the distinct descriptions that one caller publishes during the gateway's lifetime. Further
/// new descriptions are rejected.
const CALLER_DESCRIPTIONS_BYTES_MAX: usize = 128 << 10;
/// Maximum size of the distinct descriptions of all callers. Further new descriptions are rejected.
const DESCRIPTIONS_BYTES_MAX: usize = 2 << 20;
/// A method's overhead in a table, in addition to its signature, rounded up.
const METHOD_OVERHEAD_BYTES: usize = 32;

/// Tracks the descriptions published so far.
#[derive(Debug, Default)]
pub(super) struct Budget {
    /// The hashes of the descriptions.
    known: HashSet<u128>,
    /// Bytes charged so far, by caller name.
    spent: HashMap<String, usize>,
    spent_by_all: usize,
}

impl Budget {
    /// Charges a description to the caller, and returns whether it fits the budget. A previously published
    /// description is free.
    pub(super) fn spend(&mut self, caller: &str, description: &Description) -> bool {
        let (mut hash, mut bytes) = (Xxh3::new(), description.service.len());
        hash.update(description.service.as_bytes());
        for method in &description.methods {
            hash.update(&[b'\n', method.idempotent.into()]);
            hash.update(method.signature.as_bytes());
            bytes += method.signature.len() + METHOD_OVERHEAD_BYTES;
        }
        if self.known.contains(&hash.digest128()) {
            return true;
        }
        let spent = self.spent.get(caller).copied().unwrap_or(0) + bytes;
        if spent > CALLER_DESCRIPTIONS_BYTES_MAX || self.spent_by_all + bytes > DESCRIPTIONS_BYTES_MAX {
            return false;
        }
        self.known.insert(hash.digest128());
        self.spent.insert(caller.to_owned(), spent);
        self.spent_by_all += bytes;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocols::qtalk::publish::{PeerMethod, method::description};

    #[test]
    fn the_total_across_callers_is_limited() {
        let mut budget = Budget::default();
        let methods: Vec<_> = (0..256).map(|number| PeerMethod::new(format!("m{number:063}"))).collect();
        let mut is_accepted = |number: &usize| {
            let service = format!("a.B{number}");
            budget.spend(&service, &description(&service, &methods))
        };
        let accepted = (0..100).take_while(&mut is_accepted).count();
        assert_eq!(
            accepted,
            DESCRIPTIONS_BYTES_MAX / (256 * (64 + "(args: ..) -> _".len() + METHOD_OVERHEAD_BYTES))
        );
        assert!(is_accepted(&0));
    }
}
