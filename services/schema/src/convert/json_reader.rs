//! A type-directed JSON reader that parses one level at a time.
//!
//! serde_json splits an array or object into the raw text of its members. No tree is built, numbers keep all
//! their digits, and a tag may follow the fields whose types it determines.

use std::{borrow::Cow, cell::Cell, fmt, sync::LazyLock};

use data_encoding::{BASE64, Encoding};
use serde::{
    Deserialize, Deserializer,
    de::{self, MapAccess, SeqAccess, Visitor},
};
use serde_json::value::RawValue;

use super::{
    VALUE_DEPTH_MAX, ValueError, excerpt, octets, too_deep,
    whole::{BigInteger, out_of_range},
};
use crate::types::{Field, Integer, Key, Length, Record, Shape, Tagging, Text, Type, Types, Variant};

/// How many times, on average, each byte of a value may be read. A byte is read once per nesting level, and
/// once per attempted variant of an untagged enum. Values that exceed the limit are rejected.
const READS_OF_A_BYTE_MAX: usize = 128;
/// The base work budget of every value, regardless of its length.
const BASE_WORK_BUDGET: usize = 1 << 20;
/// The work charged for a variant that does not match, in addition to the bytes it reads.
const FAILED_VARIANT_WORK: usize = 32;
/// The largest `f32`, as written in JSON.
pub(crate) const FLOAT_LIMIT: f64 = 3.402_823_5e38;

/// A base64 decoder that ignores the unused bits of the last character, as the pattern in the JSON Schema
/// does.
static LENIENT_BASE64: LazyLock<Encoding> = LazyLock::new(|| {
    let mut specification = BASE64.specification();
    specification.check_trailing_bits = false;
    specification.encoding().expect("base64 is valid without the check")
});

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    /// Reads a client's [`Form::Json`](super::Form::Json), and checks the declared ranges and lengths.
    ToMesh,
    /// Reads serde's output. Declared ranges and lengths are not checked: that is left to the service.
    FromMesh,
}

/// Reads JSON according to a contract's types. Each `json` argument is the text of one valid value, without
/// surrounding whitespace.
pub(super) struct Reader<'a> {
    pub(super) types: &'a Types,
    pub(super) direction: Direction,
    depth: Cell<usize>,
    /// The remaining work budget, in bytes read. Reading fails when it reaches zero.
    work_left: Cell<usize>,
    /// If set, all records reject unknown fields.
    rejects_unknown_fields: Cell<bool>,
}

/// A string that is copied only if it has escapes.
#[derive(Deserialize)]
struct Borrowed<'a>(#[serde(borrow)] Cow<'a, str>);

/// A visitor that passes each member of an array or object to `each`. If `each` fails, the visitor stores the
/// error in `error`.
struct Members<'f, 'j> {
    each: &'f mut dyn FnMut(&str, &'j str) -> Result<(), ValueError>,
    error: &'f mut Option<ValueError>,
}

// === impl Reader ===

impl<'a> Reader<'a> {
    /// Returns a reader and the text of the value in `bytes`.
    pub(super) fn new<'j>(
        types: &'a Types,
        direction: Direction,
        bytes: &'j [u8],
    ) -> Result<(Self, &'j str), ValueError> {
        let json: &RawValue = serde_json::from_slice(bytes).map_err(not_json)?;
        let work_left =
            Cell::new(bytes.len().saturating_mul(READS_OF_A_BYTE_MAX).saturating_add(BASE_WORK_BUDGET));
        Ok((
            Self {
                types,
                direction,
                depth: Cell::new(0),
                work_left,
                rejects_unknown_fields: Cell::new(false),
            },
            json.get(),
        ))
    }

    pub(super) fn shape(&self, ty: &Type) -> &'a Shape {
        self.types.shape(ty).expect("each name in a contract has a definition")
    }

    pub(super) fn integer(&self, range: Integer, json: &str) -> Result<BigInteger, ValueError> {
        let is_from_client = self.direction == Direction::ToMesh;
        let range = if is_from_client { range } else { range.unrestricted() };
        let is_string = is_from_client && range.is_wide() && json.starts_with('"');
        let parsed =
            if is_string { BigInteger::from_digits(&string(json)?) } else { BigInteger::from_json(json) };
        let parsed = parsed
            .filter(|parsed| parsed.is_within(range))
            .ok_or_else(|| out_of_range(range, found(json)))?;
        if is_from_client && !is_string && !parsed.is_within(Integer::ANY_64_BITS) {
            return Err(ValueError::new("write an integer of more than 64 bits as a string"));
        }
        Ok(parsed)
    }

    /// Reads a float. serde writes `null` for a float that is not finite.
    pub(super) fn float(&self, ty: &Type, json: &str) -> Result<f64, ValueError> {
        let limit = if *ty == Type::Float { FLOAT_LIMIT } else { f64::MAX };
        match json.parse::<f64>() {
            Ok(number) if number.abs() <= limit => Ok(number),
            Ok(_) => Err(expected(format_args!("a number from -{limit:e} to {limit:e}"), json)),
            Err(_) if json == "null" && self.direction == Direction::FromMesh => Ok(f64::NAN),
            Err(_) => Err(expected("a number", json)),
        }
    }

    pub(super) fn text<'j>(&self, text: &Text, json: &'j str) -> Result<Cow<'j, str>, ValueError> {
        self.spend(json.len())?;
        let value = string(json)?;
        if self.direction == Direction::ToMesh {
            check_characters(text, &value)?;
        }
        Ok(value)
    }

    pub(super) fn bytes(&self, json: &str) -> Result<Vec<u8>, ValueError> {
        self.spend(json.len())?;
        if self.direction == Direction::FromMesh {
            return octets::read(json).ok_or_else(|| expected("an array of bytes", json));
        }
        // Reject padding in the middle, because data-encoding would accept concatenated padded strings.
        let text = string(json).ok().filter(|text| !text.trim_end_matches('=').contains('='));
        let bytes = text.and_then(|text| LENIENT_BASE64.decode(text.as_bytes()).ok());
        bytes.ok_or_else(|| expected("a string in base64 with padding", json))
    }

    pub(super) fn list<'j>(
        &self,
        length: Length,
        json: &'j str,
        mut each: impl FnMut(&'j str) -> Result<(), ValueError>,
    ) -> Result<(), ValueError> {
        let mut count = 0;
        self.members('[', json, &mut |_, item| {
            count += 1;
            each(item).map_err(|error| error.at(count - 1))
        })?;
        if self.direction == Direction::ToMesh { check_items(length, count) } else { Ok(()) }
    }

    pub(super) fn tuple<'j>(
        &self,
        items: &[Type],
        json: &'j str,
        mut each: impl FnMut(&Type, &'j str) -> Result<(), ValueError>,
    ) -> Result<(), ValueError> {
        let mut count = 0;
        self.list(Length::default(), json, |item| {
            count += 1;
            items.get(count - 1).map_or(Ok(()), |ty| each(ty, item))
        })?;
        check_items(Length { min: items.len() as u64, max: Some(items.len() as u64) }, count)
    }

    /// Calls `each` with every key, its numeric value if it is an integer, and the entry's value.
    pub(super) fn map<'j>(
        &self,
        key: Key,
        json: &'j str,
        mut each: impl FnMut(&str, Option<BigInteger>, &'j str) -> Result<(), ValueError>,
    ) -> Result<(), ValueError> {
        self.members('{', json, &mut |name, value| {
            let number =
                match key {
                    Key::String => None,
                    Key::Integer(range) => {
                        let number = BigInteger::from_digits(name).filter(|number| number.is_within(range));
                        Some(number.ok_or_else(|| {
                            out_of_range(range, format_args!("the key {:?}", excerpt(name)))
                        })?)
                    }
                };
            each(name, number, value).map_err(|error| error.within(name))
        })
    }

    /// Calls `each` for every known field. `tag` is the tag's key, if the record is an internally tagged
    /// variant.
    pub(super) fn record<'j>(
        &self,
        record: &Record,
        tag: Option<&str>,
        json: &'j str,
        mut each: impl FnMut(&Field, &'j str) -> Result<(), ValueError>,
    ) -> Result<(), ValueError> {
        let (fields, is_from_client) = (&record.fields, self.direction == Direction::ToMesh);
        let (mut seen, mut next) = (vec![false; fields.len()], 0);
        self.members('{', json, &mut |name, value| {
            // Start the search after the previous field, because fields usually arrive in declaration order.
            let Some(index) = (next..fields.len()).chain(0..next).find(|index| fields[*index].name == name)
            else {
                let is_refused = tag != Some(name)
                    && (self.rejects_unknown_fields.get() || (record.closed && is_from_client));
                let refusal = || unknown_field(name, fields.iter().map(|field| &field.name));
                return if is_refused { Err(refusal()) } else { Ok(()) };
            };
            if std::mem::replace(&mut seen[index], true) {
                return Err(ValueError::new("the field is given twice").within(name));
            }
            next = index + 1;
            each(&fields[index], value).map_err(|error| error.within(name))
        })?;
        let is_needed = |field: &Field| if is_from_client { field.required } else { field.always_sent };
        match fields.iter().zip(seen).find(|(field, seen)| !seen && is_needed(field)) {
            Some((field, _)) => Err(ValueError::new("the field is missing").within(&field.name)),
            None => Ok(()),
        }
    }

    /// Calls `each` with the variant and its payload. With an internal tag, the payload is the whole object.
    /// For an untagged enum, `each` is called with one variant after another until it succeeds, so it must
    /// discard any output of its previous call.
    pub(super) fn union<'j>(
        &self,
        tagging: &Tagging,
        variants: &[Variant],
        json: &'j str,
        mut each: impl FnMut(&Variant, &'j str) -> Result<(), ValueError>,
    ) -> Result<(), ValueError> {
        match tagging {
            Tagging::Untagged => self.nested(|| self.untagged(variants, json, &mut each)),
            Tagging::Internal { tag } => {
                let mut name = None;
                self.members(
                    '{',
                    json,
                    &mut |key, value| match key == tag && name.replace(value).is_some() {
                        true => Err(ValueError::new("the field is given twice").within(tag)),
                        false => Ok(()),
                    },
                )?;
                let name = name.ok_or_else(|| ValueError::new("the field is missing").within(tag))?;
                each(variant_by_name(variants, name).map_err(|error| error.within(tag))?, json)
            }
            Tagging::External if json.starts_with('"') => match variant_by_name(variants, json)? {
                Variant { name, payload: Some(_), .. } => {
                    Err(expected(format_args!("{{{name:?}: …}}"), json))
                }
                variant => each(variant, "null"),
            },
            Tagging::External => {
                let mut count = 0;
                self.members('{', json, &mut |name, payload| {
                    count += 1;
                    match variants.iter().find(|variant| variant.name == name) {
                        _ if count > 1 => Ok(()),
                        None => Err(unknown_variant(variants, &format!("the key {:?}", excerpt(name)))),
                        Some(Variant { payload: None, .. }) => Err(expected(format_args!("{name:?}"), json)),
                        Some(variant) => each(variant, payload).map_err(|error| error.within(name)),
                    }
                })?;
                if count == 1 {
                    Ok(())
                } else {
                    Err(ValueError::new(format!("expected one variant, found {count}")))
                }
            }
        }
    }

    fn untagged<'j>(
        &self,
        variants: &[Variant],
        json: &'j str,
        each: &mut dyn FnMut(&Variant, &'j str) -> Result<(), ValueError>,
    ) -> Result<(), ValueError> {
        let rejected_unknown_fields = self.rejects_unknown_fields.get();
        // For a reply, first look for a variant that declares every field in `json`, so that no field is
        // dropped.
        let passes: &[bool] = if self.direction == Direction::FromMesh && !rejected_unknown_fields {
            &[true, false]
        } else {
            &[rejected_unknown_fields]
        };
        for (rejects_unknown_fields, variant) in passes.iter().flat_map(|rejects_unknown_fields| {
            variants.iter().map(move |variant| (*rejects_unknown_fields, variant))
        }) {
            self.rejects_unknown_fields.set(rejects_unknown_fields);
            let fits = each(variant, json).is_ok();
            self.rejects_unknown_fields.set(rejected_unknown_fields);
            if fits {
                return Ok(());
            }
            self.spend(FAILED_VARIANT_WORK)?;
        }
        let types = names(variants.iter().map(|variant| &variant.name));
        Err(expected(format_args!("a value of one of the types {types}"), json))
    }

    /// Calls `each` for every member of an object or array. Array items have an empty key.
    fn members<'j>(
        &self,
        bracket: char,
        json: &'j str,
        each: &mut dyn FnMut(&str, &'j str) -> Result<(), ValueError>,
    ) -> Result<(), ValueError> {
        if !json.starts_with(bracket) {
            return Err(expected(if bracket == '[' { "an array" } else { "an object" }, json));
        }
        self.spend(json.len())?;
        self.nested(|| {
            let mut error = None;
            let read =
                serde_json::Deserializer::from_str(json).deserialize_any(Members { each, error: &mut error });
            read.map_err(|other| error.unwrap_or_else(|| not_json(other)))
        })
    }

    fn nested(&self, read: impl FnOnce() -> Result<(), ValueError>) -> Result<(), ValueError> {
        let depth = self.depth.get();
        if depth == VALUE_DEPTH_MAX {
            return Err(too_deep());
        }
        self.depth.set(depth + 1);
        let result = read();
        self.depth.set(depth);
        result
    }

    /// Deducts `work` from the work budget, and fails if the budget is exhausted.
    fn spend(&self, work: usize) -> Result<(), ValueError> {
        self.work_left.set(self.work_left.get().saturating_sub(work));
        if self.work_left.get() == 0 {
            return Err(ValueError::new("the value takes too much work to read: nest it less deeply"));
        }
        Ok(())
    }
}

// === impl Members ===

impl<'j> Members<'_, 'j> {
    fn visit_member<E: de::Error>(&mut self, key: &str, value: &'j RawValue) -> Result<(), E> {
        (self.each)(key, value.get()).map_err(|error| {
            *self.error = Some(error);
            E::custom("a member does not fit")
        })
    }
}

impl<'j> Visitor<'j> for Members<'_, 'j> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array or an object")
    }

    fn visit_seq<A: SeqAccess<'j>>(mut self, mut items: A) -> Result<(), A::Error> {
        while let Some(item) = items.next_element()? {
            self.visit_member::<A::Error>("", item)?;
        }
        Ok(())
    }

    fn visit_map<A: MapAccess<'j>>(mut self, mut entries: A) -> Result<(), A::Error> {
        while let Some((Borrowed(key), value)) = entries.next_entry()? {
            self.visit_member::<A::Error>(&key, value)?;
        }
        Ok(())
    }
}

/// The variant whose name is the string `json`.
pub(super) fn variant_by_name<'v>(variants: &'v [Variant], json: &str) -> Result<&'v Variant, ValueError> {
    let name = string(json).ok();
    let variant = variants.iter().find(|variant| Some(variant.name.as_str()) == name.as_deref());
    variant.ok_or_else(|| unknown_variant(variants, &found(json)))
}

pub(super) fn boolean(json: &str) -> Result<bool, ValueError> {
    json.parse().ok().ok_or_else(|| expected("true or false", json))
}

pub(super) fn unit(json: &str) -> Result<(), ValueError> {
    if json == "null" { Ok(()) } else { Err(expected("null", json)) }
}

pub(super) fn check_items(length: Length, count: usize) -> Result<(), ValueError> {
    if length.allows(count) {
        Ok(())
    } else {
        Err(ValueError::new(format!("expected {length} items, found {count}")))
    }
}

pub(super) fn check_characters(text: &Text, value: &str) -> Result<(), ValueError> {
    if text.length == Length::default() || text.length.allows(value.chars().count()) {
        return Ok(());
    }
    Err(ValueError::new(format!("expected {} characters, found {}", text.length, value.chars().count())))
}

pub(super) fn unknown_field<'n>(name: &str, known: impl Iterator<Item = &'n String>) -> ValueError {
    let known = names(known);
    let known =
        if known.is_empty() { "there are none".to_owned() } else { format!("the fields are: {known}") };
    ValueError::new(format!("unknown field; {known}")).within(name)
}

pub(super) fn not_json(error: serde_json::Error) -> ValueError {
    ValueError::new(format!("this is not JSON: {error}"))
}

/// Lists the first few names, for an error message.
pub(super) fn names<'n>(mut all: impl Iterator<Item = &'n String>) -> String {
    let shown: Vec<_> = all.by_ref().take(12).map(|name| excerpt(name)).collect();
    shown.join(", ") + if all.next().is_some() { ", …" } else { "" }
}

fn string(json: &str) -> Result<Cow<'_, str>, ValueError> {
    match json.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
        None => Err(expected("a string", json)),
        Some(plain) if !plain.contains('\\') => Ok(Cow::Borrowed(plain)),
        Some(_) => serde_json::from_str(json).map(Cow::Owned).map_err(not_json),
    }
}

fn unknown_variant(variants: &[Variant], found: &str) -> ValueError {
    ValueError::new(format!(
        "expected one of {}, found {found}",
        names(variants.iter().map(|variant| &variant.name))
    ))
}

fn expected(what: impl fmt::Display, json: &str) -> ValueError {
    ValueError::new(format!("expected {what}, found {}", found(json)))
}

/// Describes a value for an error message. Strings are truncated.
fn found(json: &str) -> String {
    match json.as_bytes().first() {
        Some(b'{') => "an object".to_owned(),
        Some(b'[') => "an array".to_owned(),
        _ => excerpt(json),
    }
}
