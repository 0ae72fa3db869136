//! Finds the parts of a stored value that its type drops, as it does after a field is renamed. Pure.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::{fingerprint::Hash, value};

/// The scalars that a decoded value lacks, without nulls.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Loss {
    pub(crate) count: usize,
    /// The field of one of them.
    pub(crate) example: String,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Tree {
    List(Vec<Self>),
    Map(BTreeMap<Key, Self>),
    Number(f64),
    Other(Hash),
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(untagged)]
enum Key {
    Name(String),
    Other(Hash),
}

/// The hashes of scalars, by their path without list indexes. The value of a number counts as part of its path, since
/// a narrower type rounds it silently. Only an explicit conversion, such as an alias, changes other scalars.
type Scalars = BTreeMap<(String, Option<u64>), Vec<u64>>;

impl Loss {
    /// Compares a stored value with the result of decoding and encoding it.
    pub(crate) fn between(stored: &[u8], kept: &[u8]) -> Self {
        let mut loss = Self::default();
        if stored == kept || value::decode::<Hash>(stored) == value::decode(kept) {
            return loss;
        }
        // A value with integers of 128 bits cannot be compared.
        let (Some(stored), Some(kept)) = (scalars(stored), scalars(kept)) else { return loss };
        // A field with an alias keeps its values under another name.
        let mut moved = BTreeMap::<u64, usize>::new();
        for hash in kept.iter().filter(|(place, _)| !stored.contains_key(place)).flat_map(|(_, it)| it) {
            *moved.entry(*hash).or_default() += 1;
        }
        for (place, hashes) in &stored {
            for hash in hashes.iter().skip(kept.get(place).map_or(0, Vec::len)) {
                match moved.get_mut(hash) {
                    Some(left @ 1..) => *left -= 1,
                    _ => loss.add(1, &place.0),
                }
            }
        }
        loss
    }

    pub(crate) fn add(&mut self, count: usize, field: &str) {
        if self.count == 0 {
            field.clone_into(&mut self.example);
        }
        self.count += count;
    }

    /// Fails if more is lost than when the value was first read.
    pub(crate) fn check(&self, at_first: usize) -> Result<(), String> {
        match &*self.example {
            _ if self.count <= at_first => Ok(()),
            "" => Err("a part of it would be lost".to_owned()),
            field => Err(format!("the value of `{field}` would be lost")),
        }
    }
}

fn scalars(encoded: &[u8]) -> Option<Scalars> {
    let mut scalars = Scalars::new();
    collect(value::decode(encoded).ok()?, "", &mut scalars);
    Some(scalars)
}

fn collect(tree: Tree, path: &str, scalars: &mut Scalars) {
    match tree {
        Tree::List(items) => items.into_iter().for_each(|item| collect(item, path, scalars)),
        Tree::Map(fields) => {
            for (key, field) in fields {
                let name = match key {
                    Key::Name(name) => name,
                    Key::Other(_) => "*".to_owned(),
                };
                collect(field, &if path.is_empty() { name } else { format!("{path}.{name}") }, scalars);
            }
        }
        Tree::Number(number) => {
            scalars.entry((path.to_owned(), Some(number.to_bits()))).or_default().push(number.to_bits());
        }
        Tree::Other(Hash::NULL) => {}
        Tree::Other(Hash(hash)) => scalars.entry((path.to_owned(), None)).or_default().push(hash),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn lost(stored: &Value, kept: &Value) -> (usize, String) {
        let loss = Loss::between(&value::encode_own(stored), &value::encode_own(kept));
        (loss.count, loss.example)
    }

    #[test]
    fn dropped_fields_items_and_digits_are_lost_but_not_nulls_aliases_or_new_fields() {
        let stored = json!({"lines": [{"discount": 500, "note": null}, {"discount": 7}], "kind": "old"});
        let renamed = json!({"lines": [{"rebate": null}, {"rebate": null}], "kind": "old"});
        assert_eq!(lost(&stored, &renamed), (2, "lines.discount".to_owned()));
        let aliased = json!({"lines": [{"rebate": 500}, {"rebate": 7}], "kind": "new", "added": 1});
        assert_eq!(lost(&stored, &aliased).0, 0);
        assert_eq!(lost(&json!(["a", "a"]), &json!(["a"])).0, 1);
        assert_eq!(lost(&json!(0.1), &json!(0.1_f32)).0, 1);
        assert_eq!(lost(&json!({"a": 5}), &json!({"a": 5.0, "b": true})).0, 0);
    }
}
