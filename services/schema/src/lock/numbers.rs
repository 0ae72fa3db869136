//! The numbers that Protobuf gives the fields and variants of one contract.
//!
//! A number is a hash of the name, so it is independent of declaration order. Unless two hashes collide,
//! gateways assign the same numbers with or without the lock file.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    LockError, Method,
    types::{Field, Shape, Types},
};

/// The range of Protobuf field numbers.
const ALLOWED: RangeInclusive<u32> = 1..=536_870_911;
/// The numbers that Protobuf reserves.
const FORBIDDEN: RangeInclusive<u32> = 19_000..=19_999;
/// The count of field numbers whose encoded key fits in three bytes.
const THREE_BYTE_NUMBERS: u32 = (1 << 18) - 1;

/// Field numbers, keyed by owner. An owner is a type such as `Item`, or a method's parameter list such as
/// `add_item()`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Numbers(BTreeMap<String, Owner>);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Owner {
    /// The number of each current member: a field, variant or parameter.
    used: BTreeMap<String, u32>,
    /// Removed members. No other name may use their numbers. A name that is added again gets its old number
    /// back, since older endpoints and their callers still use that number during an upgrade.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    reserved: BTreeMap<String, u32>,
}

impl Numbers {
    /// Assigns a number to each field, variant and parameter, and records the new numbers.
    pub(crate) fn assign(&mut self, types: &mut Types, methods: &mut [Method]) {
        fn of_fields(fields: &mut [Field]) -> BTreeMap<&str, &mut u32> {
            fields.iter_mut().map(|field| (field.name.as_str(), &mut field.number)).collect()
        }
        for (name, definition) in &mut types.0 {
            let members = match &mut definition.shape {
                Shape::Record(record) => of_fields(&mut record.fields),
                Shape::Enum(variants) | Shape::Union(_, variants) => {
                    variants.iter_mut().map(|variant| (variant.name.as_str(), &mut variant.number)).collect()
                }
            };
            self.assign_in(name, members);
        }
        for method in methods {
            self.assign_in(&parameters_of(method), of_fields(&mut method.parameters.fields));
        }
    }

    /// The numbers of an owner's removed members.
    pub(crate) fn reserved(&self, owner: &str) -> impl Iterator<Item = u32> {
        self.0.get(owner).into_iter().flat_map(|owner| owner.reserved.values().copied())
    }

    pub(super) fn validate(&self, service: &str) -> Result<(), LockError> {
        for (owner, Owner { used, reserved }) in &self.0 {
            let mut seen = BTreeSet::new();
            let mut numbers = used.values().chain(reserved.values()).copied();
            let also_reserved =
                reserved.iter().find(|(name, _)| used.contains_key(*name)).map(|(_, number)| *number);
            if let Some(number) =
                numbers.find(|number| !is_allowed(*number) || !seen.insert(*number)).or(also_reserved)
            {
                return Err(LockError::Number { service: service.to_owned(), owner: owner.clone(), number });
            }
        }
        Ok(())
    }

    fn assign_in(&mut self, owner: &str, members: BTreeMap<&str, &mut u32>) {
        if members.is_empty() && !self.0.contains_key(owner) {
            return;
        }
        let Owner { used, reserved } = self.0.entry(owner.to_owned()).or_default();
        reserved.extend(used.extract_if(.., |name, _| !members.contains_key(name.as_str())));
        used.extend(reserved.extract_if(.., |name, _| members.contains_key(name.as_str())));
        let mut taken: BTreeSet<u32> = used.values().chain(reserved.values()).copied().collect();
        for (name, number) in members {
            *number = *used.entry(name.to_owned()).or_insert_with(|| {
                let mut candidate = hashed(name);
                while !is_allowed(candidate) || !taken.insert(candidate) {
                    candidate += 1;
                }
                candidate
            });
        }
    }
}

/// The owner key under which a method's parameter numbers are stored, such as `add_item()`.
pub(crate) fn parameters_of(method: &Method) -> String {
    format!("{}()", method.name)
}

fn hashed(name: &str) -> u32 {
    let hash = xxh3_64(name.as_bytes()) % u64::from(THREE_BYTE_NUMBERS);
    let number = 1 + u32::try_from(hash).expect("the hash has at most 18 bits");
    // Move a forbidden number up by a fixed offset. Searching for the next allowed number instead would make
    // all forbidden hashes collide.
    if FORBIDDEN.contains(&number) { number + THREE_BYTE_NUMBERS } else { number }
}

fn is_allowed(number: u32) -> bool {
    ALLOWED.contains(&number) && !FORBIDDEN.contains(&number)
}
