//! Finds the misspelled keys in the parts of a JSON request that serde buffers.
//!
//! serde does not tell a decoder the fields of `flatten`, `tag` and `untagged` types, nor which keys they
//! ignore. A contract's schemas have the fields, but not their aliases or custom deserializers. The schemas
//! therefore only supply *suspects*: keys that resemble an absent field of any type. The type itself then
//! confirms a suspect, by decoding two altered requests:
//!
//! | invalid values under | decoding | so |
//! |---|---|---|
//! | the key | succeeds | the key is ignored |
//! | the field | fails | the field exists at this place |
//!
//! A type that swallows errors, such as a flattened `Option`, confirms nothing.

use std::{
    borrow::Cow,
    cell::RefCell,
    collections::{BTreeSet, HashMap},
    fmt,
    ops::Range,
    sync::Arc,
};

use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::{Value, value::RawValue};

use super::{depth::with_enough_stack, spelling};

/// Maximum suspects per JSON value. Each costs up to two more decodings, and further ones are accepted.
const SUSPECTS_MAX: usize = 4;

thread_local! {
    static CURRENT: RefCell<Option<Arc<FieldNames>>> = const { RefCell::new(None) };
}

/// The fields of all types of a contract.
#[derive(Debug, Default)]
pub(crate) struct FieldNames {
    /// The fields of each type that ignores unknown keys.
    types: Vec<Vec<String>>,
    /// The names of all these fields, by their letters.
    by_letters: HashMap<String, BTreeSet<String>>,
}

/// Restores the names that applied before.
pub(crate) struct CheckingGuard(Option<Arc<FieldNames>>);

/// A key that resembles an absent field.
struct Suspect<'n> {
    /// The position of the key, with its quotes.
    key: Range<usize>,
    meant: &'n str,
    /// The known fields beside the key.
    siblings: Vec<&'n str>,
    /// The path of the key. It is built as the search leaves the enclosing values.
    path: String,
}

/// Searches one JSON value for suspects.
struct Search<'n> {
    names: &'n FieldNames,
    json: &'n [u8],
    suspects: Vec<Suspect<'n>>,
}

impl FieldNames {
    /// Collects the fields that these JSON Schemas declare.
    pub(crate) fn of<'a>(schemas: impl IntoIterator<Item = &'a Value>) -> Self {
        let (mut names, mut rest) = (Self::default(), Vec::from_iter(schemas));
        while let Some(schema) = rest.pop() {
            if let (Some(fields), None) =
                (schema["properties"].as_object(), schema.get("additionalProperties"))
            {
                for name in fields.keys() {
                    names
                        .by_letters
                        .entry(spelling::letters(name).collect())
                        .or_default()
                        .insert(name.clone());
                }
                names.types.push(fields.keys().cloned().collect());
            }
            rest.extend(schema.as_array().into_iter().flatten());
            rest.extend(schema.as_object().into_iter().flat_map(|keywords| keywords.values()));
        }
        names
    }

    /// Checks the JSON requests that this thread decodes against these names, until the guard is dropped.
    pub(crate) fn apply(self: &Arc<Self>) -> CheckingGuard {
        CheckingGuard(CURRENT.replace(Some(Arc::clone(self))))
    }

    /// The names that [apply](Self::apply) on this thread, if any.
    pub(crate) fn current() -> Option<Arc<Self>> {
        CURRENT.with_borrow(Clone::clone)
    }

    /// Returns the error message for a misspelled key of `json`, which `decodes` has accepted.
    pub(super) fn find_misspelled(&self, json: &[u8], decodes: &dyn Fn(&[u8]) -> bool) -> Option<String> {
        let mut search = Search { names: self, json, suspects: Vec::new() };
        // This fails only for values that the type has skipped, such as a number beyond `f64`.
        search.deserialize(&mut serde_json::Deserializer::from_slice(json)).ok()?;
        let confirmed = search.suspects.into_iter().find(|Suspect { key, meant, .. }| {
            // No field takes both values, or two values at all. The key's own value gets an unknown key.
            let decodes_under = |name: &[u8]| {
                let entries = [name, b":true,", name, br#":[[],0],"\u0000""#].concat();
                decodes(&[&json[..key.start], &entries, &json[key.end..]].concat())
            };
            decodes_under(&json[key.clone()]) && !decodes_under(Value::from(*meant).to_string().as_bytes())
        });
        let Suspect { meant, siblings, path, .. } = confirmed?;
        let shared =
            |fields: &&Vec<String>| fields.iter().filter(|it| siblings.contains(&it.as_str())).count();
        let fields =
            self.types.iter().filter(|fields| fields.iter().any(|it| it == meant)).max_by_key(shared)?;
        let message = spelling::unknown_field(&fields.join(", "), meant);
        Some(format!("{}: {message}", path.strip_prefix('.').unwrap_or(&path)))
    }
}

impl Drop for CheckingGuard {
    fn drop(&mut self) {
        CURRENT.set(self.0.take());
    }
}

// === impl Search ===

impl Search<'_> {
    /// Adds a step to the paths of the suspects from index `first` on.
    fn leave(&mut self, first: usize, step: impl Fn() -> String) {
        self.suspects[first..].iter_mut().for_each(|suspect| suspect.path.insert_str(0, &step()));
    }
}

impl<'de> DeserializeSeed<'de> for &mut Search<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, value: D) -> Result<(), D::Error> {
        with_enough_stack(|| value.deserialize_any(self))
    }
}

macro_rules! skip {
    ($($method:ident($($ty:ty)?))*) => {$(
        fn $method<E: de::Error>(self $(, _: $ty)?) -> Result<(), E> {
            Ok(())
        }
    )*};
}

impl<'de> Visitor<'de> for &mut Search<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    skip! { visit_unit() visit_bool(bool) visit_i64(i64) visit_u64(u64) visit_f64(f64) visit_str(&str) }

    fn visit_seq<A: SeqAccess<'de>>(self, mut values: A) -> Result<(), A::Error> {
        for index in 0_usize.. {
            let first = self.suspects.len();
            if values.next_element_seed(&mut *self)?.is_none() {
                break;
            }
            self.leave(first, || format!("[{index}]"));
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        let (mut siblings, mut similar, mut letters) = (Vec::new(), Vec::new(), String::new());
        while let Some(quoted) = entries.next_key::<&RawValue>()?.map(RawValue::get) {
            let key = serde_json::from_str(quoted).map(Cow::Borrowed);
            let key = key.or_else(|_escaped| serde_json::from_str(quoted).map(Cow::Owned));
            let key: Cow<'_, str> = key.map_err(de::Error::custom)?;
            letters.clear();
            letters.extend(spelling::letters(&key));
            for name in self.names.by_letters.get(&letters).into_iter().flatten().map(String::as_str) {
                if name == key && !siblings.contains(&name) {
                    siblings.push(name);
                } else if name != key && similar.iter().all(|(_, meant, _)| *meant != name) {
                    let start = quoted.as_ptr().addr() - self.json.as_ptr().addr();
                    similar.push((start..start + quoted.len(), name, spelling::step(&key)));
                }
            }
            let first = self.suspects.len();
            entries.next_value_seed(&mut *self)?;
            self.leave(first, || spelling::step(&key));
        }
        for (key, meant, path) in similar.into_iter().filter(|(_, meant, _)| !siblings.contains(meant)) {
            // The elements of a list repeat their keys, and must not use up the limit.
            let is_same =
                |it: &Suspect<'_>| it.meant == meant && self.json[it.key.clone()] == self.json[key.clone()];
            if self.suspects.len() < SUSPECTS_MAX && !self.suspects.iter().any(is_same) {
                self.suspects.push(Suspect { key, meant, siblings: siblings.clone(), path });
            }
        }
        Ok(())
    }
}
