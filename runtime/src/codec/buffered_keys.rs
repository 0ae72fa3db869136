//! Finds the misspelled keys in the parts of a JSON request that serde buffers.
//!
//! serde does not tell a decoder the fields of `flatten`, `tag` and `untagged` types, nor which keys they
//! ignore. A contract's schemas have the fields, but not their aliases or custom deserializers. The schemas
//! therefore only supply *suspects*: keys that resemble an absent field of any type. A suspect is confirmed by
//! decoding the request twice more, each time with a [probe](super::probe) inserted into its object:
//!
//! | probe | outcome | so |
//! |---|---|---|
//! | first, under the key | ignored | no field, alias, variant or map takes the key |
//! | last, under the field | read | the field exists at this place, and no alias has given it |

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

use serde_json::Value;

use super::{probe, spelling};

/// Maximum suspects per JSON value.
const SUSPECTS_MAX: usize = 256;
/// Maximum suspects with the same key and field. The elements of a list repeat their keys.
const REPEATS_MAX: usize = 8;
/// Maximum suspects for one field in one object. Some may be aliases, or other fields.
const SPELLINGS_MAX: usize = 4;
/// A value is examined until the suspects times its size reach this number of bytes.
const EXAMINED_BYTES_MAX: usize = 512 * 1024;
/// The number of suspects that is examined in a value of any size.
const EXAMINED_MIN: usize = 16;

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

/// One decoding of a value, as seen by the objects whose types declare no names.
pub(super) struct Pass<'a> {
    /// The number of such objects so far.
    objects: Cell<usize>,
    task: Task<'a>,
}

enum Task<'a> {
    Search(&'a FieldNames, RefCell<Vec<Suspect>>),
    /// Inserts an entry into the object with this number, at this index.
    Insert(usize, usize, Entry<'a>),
}

/// What a pass inserts into a suspect's object.
#[derive(Clone, Copy)]
pub(super) enum Entry<'a> {
    Probe { key: &'a str },
    Error { key: &'a str, message: &'a str },
}

/// A key that resembles an absent field.
struct Suspect {
    /// The number of its object in a pass, and the object's number of entries.
    object: usize,
    length: usize,
    key: String,
    meant: String,
    /// The known fields beside the key.
    siblings: Vec<String>,
    /// The number of earlier suspects with this key and field.
    repeats: usize,
}

/// An object that is being decoded.
pub(super) struct Object<'a> {
    pass: &'a Pass<'a>,
    number: usize,
    length: usize,
    siblings: Vec<&'a str>,
    /// The keys that resemble fields, with those fields.
    similar: Vec<(String, &'a str)>,
    letters: String,
}

// === impl FieldNames ===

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

    /// The names that [apply](Self::apply) on this thread, if there are any.
    pub(crate) fn current() -> Option<Arc<Self>> {
        CURRENT.with_borrow(|names| names.clone().filter(|names| !names.types.is_empty()))
    }

    /// Calls `decode` on a value of `bytes` bytes until one result stands. It must drop its previous value, so
    /// that the check needs no more memory than one decoding.
    pub(super) fn check(&self, bytes: usize, decode: &mut dyn FnMut(Option<&Pass<'_>>) -> bool) {
        let search = Pass::new(Task::Search(self, RefCell::default()));
        let is_decoded = decode(Some(&search));
        let Task::Search(_, suspects) = search.task else { return };
        let mut suspects = suspects.into_inner();
        if !is_decoded || suspects.is_empty() {
            return;
        }
        suspects.sort_by_key(|suspect| suspect.repeats);
        suspects.truncate((EXAMINED_BYTES_MAX / bytes.max(1)).max(EXAMINED_MIN));
        let mut insert = |suspect: &Suspect, index, entry: Entry<'_>| {
            probe::observe(|| decode(Some(&Pass::new(Task::Insert(suspect.object, index, entry)))))
        };
        let confirmed = suspects.iter().find(|it| {
            let under_key = insert(it, 0, Entry::Probe { key: &it.key });
            under_key.is_decoded
                && !under_key.is_read
                && insert(it, it.length, Entry::Probe { key: &it.meant }).is_read
        });
        let is_rejected = confirmed.is_some_and(|it| {
            let message = &spelling::unknown_field(&self.fields_around(it), &it.meant);
            // A custom deserializer may discard this error too, and with it a valid value.
            !insert(it, it.length, Entry::Error { key: &it.key, message }).is_decoded
        });
        if !is_rejected {
            decode(None);
        }
    }

    /// Lists the fields of the type that fits a suspect's object best.
    fn fields_around(&self, Suspect { meant, siblings, .. }: &Suspect) -> String {
        let shared = |fields: &&Vec<String>| fields.iter().filter(|it| siblings.contains(it)).count();
        let fields = self.types.iter().filter(|fields| fields.contains(meant)).max_by_key(shared);
        fields.map(|fields| fields.join(", ")).unwrap_or_default()
    }
}

impl Drop for CheckingGuard {
    fn drop(&mut self) {
        CURRENT.set(self.0.take());
    }
}

// === impl Pass ===

impl<'a> Pass<'a> {
    const fn new(task: Task<'a>) -> Self {
        Self { objects: Cell::new(0), task }
    }

    /// Starts the next object.
    pub(super) fn enter(&'a self) -> Object<'a> {
        let number = self.objects.replace(self.objects.get() + 1);
        Object { pass: self, number, length: 0, siblings: vec![], similar: vec![], letters: String::new() }
    }
}

// === impl Object ===

impl<'a> Object<'a> {
    /// The entry to yield before the input's next one.
    pub(super) fn inserted(&self) -> Option<Entry<'a>> {
        let Task::Insert(object, index, entry) = self.pass.task else { return None };
        ((object, index) == (self.number, self.length)).then_some(entry)
    }

    /// Records an entry, with its key if that is a string.
    pub(super) fn record(&mut self, key: Option<&str>) {
        self.length += 1;
        let (Some(key), &Task::Search(names, _)) = (key, &self.pass.task) else { return };
        self.letters.clear();
        self.letters.extend(spelling::letters(key));
        for name in names.by_letters.get(&self.letters).into_iter().flatten().map(String::as_str) {
            if name == key && !self.siblings.contains(&name) {
                self.siblings.push(name);
            } else if name != key && self.similar.iter().filter(|it| it.1 == name).count() < SPELLINGS_MAX {
                self.similar.push((key.to_owned(), name));
            }
        }
    }

    /// Records the end of the object.
    pub(super) fn finish(&mut self) {
        let Task::Search(_, suspects) = &self.pass.task else { return };
        let mut suspects = suspects.borrow_mut();
        for (key, meant) in self.similar.drain(..).filter(|(_, meant)| !self.siblings.contains(meant)) {
            let repeats = suspects.iter().filter(|it| it.key == key && it.meant == meant).count();
            if repeats < REPEATS_MAX && suspects.len() < SUSPECTS_MAX {
                let (object, length, meant) = (self.number, self.length, meant.to_owned());
                let siblings = self.siblings.iter().map(|name| (*name).to_owned()).collect();
                suspects.push(Suspect { object, length, key, meant, siblings, repeats });
            }
        }
    }
}
