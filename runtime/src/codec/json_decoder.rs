//! Decodes JSON with enough stack, and rejects the misspelled keys of a request.
//!
//! serde ignores unknown keys, so `ownerID` would leave the field `owner_id` at its default. This module
//! wraps serde_json's deserializer. It fails if a struct *ignores* a key that differs from an *absent* field
//! or alias only in case or separators. serde does not reveal the fields of `flatten`, `tag` and `untagged`
//! types, which [`buffered_keys`](super::buffered_keys) checks.

use std::{
    borrow::Cow,
    cell::{Cell, RefCell},
    fmt,
    marker::PhantomData,
};

use serde::de::{
    self, DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, MapAccess, SeqAccess, VariantAccess,
    Visitor, value::StrDeserializer,
};

use super::{
    BadArguments, ERASES_JSON, FieldNames, Role,
    buffered_keys::{Entry, Object, Pass},
    depth::with_enough_stack,
    erased::{self, Seed},
    probe::{Observed, Probe},
    spelling::{self, letters},
};

/// The fields of a struct, with their aliases, or the variants of an enum.
type Names = &'static [&'static str];

/// The input of one decoding.
#[derive(Clone, Copy)]
pub(super) struct Input<'a, 'de> {
    pub(super) bytes: &'de [u8],
    pub(super) role: Role,
    pub(super) pass: Option<&'a Pass<'a>>,
}

/// A deserializer, visitor or seed that passes its scope on to nested values.
struct Scoped<'a, 'de, T> {
    inner: T,
    scope: Scope<'a, 'de>,
}

#[derive(Clone, Copy)]
struct Scope<'a, 'de> {
    /// The path of the current error, built as the error propagates. `None` unless the value is part of a
    /// request.
    path: Option<&'a RefCell<String>>,
    /// Checks the objects whose types declare no names, and which serde may therefore buffer.
    pass: Option<&'a Pass<'a>>,
    /// The names that the visited type declares. A deserializer has the enclosing type's names.
    names: Names,
    position: Position<'a, 'de>,
}

#[derive(Clone, Copy)]
enum Position<'a, 'de> {
    Root,
    /// A key or a variant's name, which is stored here when it is visited.
    Key(&'a Cell<Step<'de>>),
    /// The value of a map's entry. The flag is set if the value is ignored.
    Entry(&'a Cell<bool>),
    /// An element of a sequence, or the content of a variant.
    Value(&'a Step<'de>),
}

/// One step of a path.
enum Step<'de> {
    Name(Cow<'de, str>),
    Index(u64),
    /// A key of another type.
    Other,
}

/// The access to a sequence or a variant, with the step to its current value.
struct Container<'a, 'de, A> {
    inner: A,
    scope: Scope<'a, 'de>,
    step: Step<'de>,
}

/// The access to a map, with the step to its current value.
struct Entries<'a, 'de, A> {
    inner: A,
    scope: Scope<'a, 'de>,
    step: Step<'de>,
    /// The declared names that have occurred as keys.
    present: NameSet,
    /// The ignored keys that resemble declared names, with those names. Holds at most one key per name.
    misspelled: Vec<(Step<'de>, NameSet)>,
    object: Option<Object<'a>>,
}

/// One bit for each declared name. Beyond 128 names, bits are shared, so a misspelled key may go unnoticed.
type NameSet = u128;

/// Decodes one value. The error for a part of a request starts with its path.
pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8], role: Role) -> Result<T, BadArguments> {
    let Some(names) = FieldNames::current().filter(|_| role != Role::Value) else {
        return decode_once(bytes, role, None);
    };
    let mut last = None;
    names.check(bytes.len(), &mut |pass| {
        last = None;
        last.insert(decode_once(bytes, role, pass)).is_ok()
    });
    last.unwrap_or_else(|| decode_once(bytes, role, None))
}

fn decode_once<T: DeserializeOwned>(
    bytes: &[u8],
    role: Role,
    pass: Option<&Pass<'_>>,
) -> Result<T, BadArguments> {
    let input = Input { bytes, role, pass };
    if ERASES_JSON { erased::decode(input, Input::read_erased) } else { input.read(PhantomData) }
}

#[cold]
fn with_path(path: &str, error: &serde_json::Error) -> BadArguments {
    let separator = if path.is_empty() { "" } else { ": " };
    de::Error::custom(format_args!("{}{separator}{error}", path.strip_prefix('.').unwrap_or(path)))
}

const fn name_bit(index: usize) -> NameSet {
    1 << (index % NameSet::BITS as usize)
}

// === impl Input ===

impl<'de> Input<'_, 'de> {
    pub(super) fn read_erased(self, seed: &mut dyn Seed<'de>) -> Result<(), BadArguments> {
        self.read(seed)
    }

    #[inline]
    pub(super) fn read<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, BadArguments> {
        let Self { bytes, role, pass } = self;
        let mut json = serde_json::Deserializer::from_slice(bytes);
        let path = RefCell::default();
        let scope = Scope {
            path: (role != Role::Value).then_some(&path),
            pass,
            names: &[],
            position: Position::Root,
        };
        let decoded = seed.deserialize(scope.wrap(&mut json)).map_err(|error| error.0);
        decoded.and_then(|value| json.end().map(|()| value)).map_err(|error| with_path(&path.take(), &error))
    }
}

// === impl Scope ===

impl<'a, 'de> Scope<'a, 'de> {
    const fn wrap<T>(self, inner: T) -> Scoped<'a, 'de, T> {
        Scoped { inner, scope: self }
    }

    const fn declaring(self, names: Names) -> Self {
        Self { names, ..self }
    }

    const fn at(self, position: Position<'a, 'de>) -> Self {
        Self { position, ..self }
    }

    fn record_key(self, step: impl FnOnce() -> Step<'de>) {
        if let (Position::Key(key), Some(_)) = (self.position, self.path) {
            key.set(step());
        }
    }

    /// Adds `step` to the path of an error. Success clears the path, because a `Deserialize` implementation
    /// may have recovered from an earlier error.
    fn leave(self, step: &Step<'_>, has_failed: bool) {
        match self.path {
            Some(path) if has_failed => path.borrow_mut().insert_str(0, &step.to_string()),
            Some(path) => path.borrow_mut().clear(),
            None => {}
        }
    }

    /// Returns the declared names that differ from `key` at most in case or separators, with their indices.
    fn resembling(self, key: &str) -> impl Iterator<Item = (usize, &'static str)> {
        let key: String = letters(key).collect();
        self.names.iter().copied().enumerate().filter(move |(_, name)| letters(name).eq(key.chars()))
    }

    /// Returns the error message if the ignored key `step` resembles a declared name.
    fn misspelling(self, step: &Step<'_>) -> Option<String> {
        let Step::Name(key) = step else { return None };
        if self.names.contains(&&**key) {
            return None;
        }
        let (_, meant) = self.resembling(key).next()?;
        Some(spelling::unknown_field(&self.names.join(", "), meant))
    }
}

impl fmt::Display for Step<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Name(name) => f.write_str(&spelling::step(name)),
            Self::Index(index) => write!(f, "[{index}]"),
            Self::Other => f.write_str("[?]"),
        }
    }
}

// === impl Scoped ===

/// Forwards methods to the inner deserializer. `$names` are the fields or variants that they declare.
macro_rules! forward_deserialize {
    ($names:expr => $($method:ident($($argument:ident: $ty:ty),*))*) => {$(
        fn $method<V: Visitor<'de>>(self, $($argument: $ty,)* visitor: V) -> Result<V::Value, Self::Error> {
            self.inner.$method($($argument,)* self.scope.declaring($names).wrap(visitor)).map_err(Observed)
        }
    )*};
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for Scoped<'_, 'de, D> {
    type Error = Observed<D::Error>;

    forward_deserialize!(fields => deserialize_struct(name: &'static str, fields: Names));
    forward_deserialize!(variants => deserialize_enum(name: &'static str, variants: Names));
    forward_deserialize! { &[] =>
        deserialize_any() deserialize_bool() deserialize_char() deserialize_f32() deserialize_f64()
        deserialize_i8() deserialize_i16() deserialize_i32() deserialize_i64() deserialize_i128()
        deserialize_u8() deserialize_u16() deserialize_u32() deserialize_u64() deserialize_u128()
        deserialize_str() deserialize_string() deserialize_bytes() deserialize_byte_buf()
        deserialize_option() deserialize_unit() deserialize_seq() deserialize_map() deserialize_identifier()
        deserialize_unit_struct(name: &'static str) deserialize_newtype_struct(name: &'static str)
        deserialize_tuple(length: usize) deserialize_tuple_struct(name: &'static str, length: usize)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Self::Error> {
        match self.scope.position {
            // The intended field may still follow.
            Position::Entry(is_ignored) => is_ignored.set(true),
            Position::Value(step) => {
                if let Some(message) = self.scope.misspelling(step) {
                    return Err(de::Error::custom(message));
                }
            }
            Position::Root | Position::Key(_) => {}
        }
        // serde_json skips a value without recursion.
        self.inner.deserialize_ignored_any(visitor).map_err(Observed)
    }

    fn is_human_readable(&self) -> bool {
        self.inner.is_human_readable()
    }
}

macro_rules! forward_visit {
    ($($method:ident($($value:ident: $ty:ty)?))*) => {$(
        fn $method<E: de::Error>(self, $($value: $ty)?) -> Result<V::Value, E> {
            self.inner.$method($($value)?)
        }
    )*};
}

/// Has the methods that serde_json calls.
impl<'de, V: Visitor<'de>> Visitor<'de> for Scoped<'_, 'de, V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.inner.expecting(f)
    }

    forward_visit! {
        visit_none() visit_unit() visit_bool(value: bool) visit_f32(value: f32) visit_f64(value: f64)
        visit_i64(value: i64) visit_i128(value: i128) visit_u128(value: u128) visit_string(value: String)
        visit_bytes(value: &[u8]) visit_borrowed_bytes(value: &'de [u8]) visit_byte_buf(value: Vec<u8>)
    }

    fn visit_u64<E: de::Error>(self, value: u64) -> Result<V::Value, E> {
        self.scope.record_key(|| Step::Index(value));
        self.inner.visit_u64(value)
    }

    fn visit_str<E: de::Error>(self, value: &str) -> Result<V::Value, E> {
        self.scope.record_key(|| Step::Name(value.to_owned().into()));
        self.inner.visit_str(value)
    }

    fn visit_borrowed_str<E: de::Error>(self, value: &'de str) -> Result<V::Value, E> {
        self.scope.record_key(|| Step::Name(value.into()));
        self.inner.visit_borrowed_str(value)
    }

    fn visit_some<D: Deserializer<'de>>(self, value: D) -> Result<V::Value, D::Error> {
        with_enough_stack(|| self.inner.visit_some(self.scope.wrap(value))).map_err(|error| error.0)
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, value: D) -> Result<V::Value, D::Error> {
        with_enough_stack(|| self.inner.visit_newtype_struct(self.scope.wrap(value))).map_err(|error| error.0)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, inner: A) -> Result<V::Value, A::Error> {
        with_enough_stack(|| {
            self.inner.visit_seq(Container { inner, scope: self.scope, step: Step::Index(0) })
        })
        .map_err(|error| error.0)
    }

    fn visit_map<A: MapAccess<'de>>(self, inner: A) -> Result<V::Value, A::Error> {
        let scope = self.scope;
        let object = scope.pass.filter(|_| scope.names.is_empty()).map(Pass::enter);
        let entries = Entries { inner, scope, step: Step::Other, present: 0, misspelled: Vec::new(), object };
        with_enough_stack(|| self.inner.visit_map(entries)).map_err(|error| error.0)
    }

    fn visit_enum<A: EnumAccess<'de>>(self, variant: A) -> Result<V::Value, A::Error> {
        with_enough_stack(|| self.inner.visit_enum(self.scope.wrap(variant))).map_err(|error| error.0)
    }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for Scoped<'_, 'de, S> {
    type Value = S::Value;

    fn deserialize<D: Deserializer<'de>>(self, value: D) -> Result<S::Value, D::Error> {
        self.inner.deserialize(self.scope.wrap(value)).map_err(|error| error.0)
    }
}

impl<'a, 'de, A: EnumAccess<'de>> EnumAccess<'de> for Scoped<'a, 'de, A> {
    type Error = Observed<A::Error>;
    type Variant = Container<'a, 'de, A::Variant>;

    fn variant_seed<S: DeserializeSeed<'de>>(
        self,
        seed: S,
    ) -> Result<(S::Value, Self::Variant), Self::Error> {
        let key = Cell::new(Step::Other);
        let (name, inner) =
            self.inner.variant_seed(self.scope.at(Position::Key(&key)).wrap(seed)).map_err(Observed)?;
        Ok((name, Container { inner, scope: self.scope, step: key.into_inner() }))
    }
}

// === impl Container ===

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for Container<'_, 'de, A> {
    type Error = Observed<A::Error>;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Self::Error> {
        let element = self.inner.next_element_seed(self.scope.at(Position::Value(&self.step)).wrap(seed));
        self.scope.leave(&self.step, element.is_err());
        if let Step::Index(index) = &mut self.step {
            *index += 1;
        }
        element.map_err(Observed)
    }
}

impl<'de, A: VariantAccess<'de>> VariantAccess<'de> for Container<'_, 'de, A> {
    type Error = Observed<A::Error>;

    fn unit_variant(self) -> Result<(), Self::Error> {
        self.inner.unit_variant().map_err(Observed)
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Self::Error> {
        let value = self.inner.newtype_variant_seed(self.scope.at(Position::Value(&self.step)).wrap(seed));
        self.scope.leave(&self.step, value.is_err());
        value.map_err(Observed)
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Self::Error> {
        let value = self.inner.tuple_variant(length, self.scope.declaring(&[]).wrap(visitor));
        self.scope.leave(&self.step, value.is_err());
        value.map_err(Observed)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: Names, visitor: V) -> Result<V::Value, Self::Error> {
        let value = self.inner.struct_variant(fields, self.scope.declaring(fields).wrap(visitor));
        self.scope.leave(&self.step, value.is_err());
        value.map_err(Observed)
    }
}

// === impl Entries ===

impl<A> Entries<'_, '_, A> {
    /// Returns the key of an inserted probe, or an inserted error.
    #[cold]
    fn key_of<'k, E: de::Error>(&self, entry: Entry<'k>) -> Result<&'k str, E> {
        match entry {
            Entry::Probe { key } => Ok(key),
            Entry::Error { key, message } => {
                self.scope.leave(&Step::Name(key.into()), true);
                Err(E::custom(message))
            }
        }
    }

    /// Records the key of the entry that has just been read.
    fn record_entry(&mut self, is_ignored: bool) {
        let key = if let Step::Name(key) = &self.step { Some(key) } else { None };
        if let Some(object) = &mut self.object {
            return object.record(key.map(|key| &**key));
        }
        let Some(key) = key else { return };
        if let Some(index) = self.scope.names.iter().position(|name| *name == &**key) {
            self.present |= name_bit(index);
        } else if is_ignored {
            let meant = self.scope.resembling(key).fold(0, |set, (index, _)| set | name_bit(index));
            if meant != 0 && self.misspelled.iter().all(|(_, known)| *known != meant) {
                self.misspelled.push((std::mem::replace(&mut self.step, Step::Other), meant));
            }
        }
    }

    /// Fails if the map had a misspelled key, but not the intended field.
    fn finish<E: de::Error>(&mut self) -> Result<(), E> {
        self.object.iter_mut().for_each(Object::finish);
        if let Some((step, _)) = self.misspelled.iter().find(|(_, meant)| meant & self.present == 0)
            && let Some(message) = self.scope.misspelling(step)
        {
            self.scope.leave(step, true);
            return Err(E::custom(message));
        }
        Ok(())
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for Entries<'_, 'de, A> {
    type Error = Observed<A::Error>;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Self::Error> {
        if let Some(entry) = self.object.as_ref().and_then(Object::inserted) {
            return seed.deserialize(StrDeserializer::new(self.key_of(entry)?)).map(Some);
        }
        let step = Cell::new(Step::Other);
        let key =
            self.inner.next_key_seed(self.scope.at(Position::Key(&step)).wrap(seed)).map_err(Observed)?;
        self.step = step.into_inner();
        if key.is_none() {
            self.finish::<Self::Error>()?;
        }
        Ok(key)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Self::Error> {
        if let Some(object) = self.object.as_mut().filter(|object| object.inserted().is_some()) {
            object.record(None);
            return seed.deserialize(Probe::new());
        }
        let is_ignored = Cell::new(false);
        let value = self.inner.next_value_seed(self.scope.at(Position::Entry(&is_ignored)).wrap(seed));
        self.scope.leave(&self.step, value.is_err());
        self.record_entry(is_ignored.get());
        value.map_err(Observed)
    }
}
