//! Converts a call's response from JSON to gob.
//!
//! Go's decoder matches fields by exact name, and silently drops unmatched fields. Programs spell `user_id`
//! as `UserID` or `UserId`, so such a field is sent under both names.

mod layout;

use std::{collections::BTreeMap, str::FromStr};

use data_encoding::BASE64;
use qmesh_schema::{
    ValueError,
    types::{Integer, Key, Length, Record, Shape, Tagging, Type, Types, Variant},
};
use serde::Deserialize;
use serde_json::value::RawValue;

use self::layout::{FieldNumbers, Layout, field_type, is_byte};
use super::gob::{self, Writer};

/// Limits the work of converting a response, as the average number of times that each byte may be read. A
/// byte is read once per nesting level, per field spelling, and per attempted variant of an untagged enum. If
/// the limit is exceeded, the caller gets an Error frame, and the outcome is *unknown*.
const ANSWER_READS_MAX: usize = 256;
/// Additional fixed work budget per response.
const BASE_WORK_BUDGET: usize = 1 << 20;

type WriteResult = Result<(), ValueError>;
type Members<'j> = BTreeMap<String, &'j RawValue>;

/// The state of one response conversion. Each `json` argument is one valid JSON value.
struct Conversion<'a> {
    types: &'a Types,
    field_numbers: &'a BTreeMap<&'a str, Vec<FieldNumbers>>,
    gob: Writer,
    bytes_max: usize,
    work_left: usize,
    spelling: Spelling,
    /// Whether a variant of an untagged enum is being tried, which requires an exact match.
    is_trial: bool,
}

/// The spelling of field names: styled (`UserID`) or plain (`UserId`). A field with two names is written
/// twice, and its nested fields use only the spelling of the copy that contains them. A response therefore at
/// most doubles in size.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Spelling {
    Both,
    Styled,
    Plain,
}

/// Encodes a response as a gob stream. `json` is the response in the contract's JSON (`Form::Json`), as
/// `Contract::from_mesh` writes it.
///
/// # Errors
/// The response does not match its type, or its gob value exceeds `bytes_max`.
pub(super) fn to_gob(types: &Types, ty: &Type, json: &[u8], bytes_max: usize) -> Result<Vec<u8>, ValueError> {
    let json: &RawValue = serde_json::from_slice(json).map_err(|why| ValueError::new(why.to_string()))?;
    let layout = Layout::new(types, ty);
    let mut conversion = Conversion {
        types,
        field_numbers: &layout.field_numbers,
        gob: Writer::default(),
        bytes_max,
        work_left: json.get().len().saturating_mul(ANSWER_READS_MAX).saturating_add(BASE_WORK_BUDGET),
        spelling: Spelling::Both,
        is_trial: false,
    };
    conversion.value(ty, json.get())?;
    Ok(gob::encode(&layout.go, layout.ty, &conversion.gob.0))
}

impl Conversion<'_> {
    fn value(&mut self, ty: &Type, json: &str) -> WriteResult {
        self.work_left = self.work_left.saturating_sub(json.len());
        if self.work_left == 0 {
            return Err(ValueError::new("it takes too much work to convert"));
        }
        match ty {
            Type::Unit => parse::<()>(json).map(|()| self.gob.uint(0))?,
            Type::Bool => self.gob.uint(parse::<bool>(json)?.into()),
            // `Form::Json` encodes only wide integers as strings.
            Type::Integer(integer) if integer.is_wide() => self.integer(*integer, parse(json)?)?,
            Type::Integer(integer) => self.integer(*integer, json)?,
            // Parse as `f32` first. If the digits were parsed as `f64`, the value could be slightly outside
            // the range of float32, and Go would reject it.
            Type::Float => self.gob.float(self.float::<f32>(json)?.into()),
            Type::Double => self.gob.float(self.float(json)?),
            Type::String(_) => self.gob.bytes(parse::<String>(json)?.as_bytes()),
            Type::Bytes => self.gob.bytes(&BASE64.decode(parse::<&str>(json)?.as_bytes()).map_err(mismatch)?),
            Type::Any => self.gob.bytes(json.as_bytes()),
            Type::Optional(_) if json == "null" => self.gob.uint(0),
            Type::Optional(inner) => {
                let mut next = 0;
                self.gob.field(&mut next, 0).uint(1);
                self.field(&mut next, 1, inner, json)?;
                self.gob.uint(0);
            }
            Type::List(item, length) => self.list(item, *length, json)?,
            Type::Tuple(items) => self.tuple(items, json)?,
            Type::Map(key, value) => self.map(*key, value, json)?,
            Type::Named(name) => match layout::shape(self.types, name) {
                Shape::Record(record) => self.record(name, record, parse(json)?)?,
                // Protobuf uses a number for an enum constant that is not in the contract.
                Shape::Enum(_) if !self.is_trial && !json.starts_with('"') => self.gob.bytes(json.as_bytes()),
                Shape::Enum(variants) => {
                    self.gob
                        .bytes(variants[variant_index(variants, &parse::<String>(json)?)?].name.as_bytes());
                }
                Shape::Union(tagging, variants) => self.union(name, tagging, variants, json)?,
            },
        }
        if self.gob.0.len() > self.bytes_max {
            self.work_left = 0;
            return Err(ValueError::new(format!("it has more than {} bytes as gob", self.bytes_max)));
        }
        Ok(())
    }

    fn integer(&mut self, integer: Integer, digits: &str) -> WriteResult {
        let unused_bits = 128 - integer.bits;
        let fits = match integer.signed {
            true => digits.parse::<i128>().is_ok_and(|number| number << unused_bits >> unused_bits == number),
            false => {
                digits.parse::<u128>().is_ok_and(|number| number << unused_bits >> unused_bits == number)
            }
        };
        match integer {
            _ if !fits => return Err(mismatch("the integer is invalid or out of range")),
            Integer { bits: 65.., .. } => self.gob.bytes(digits.as_bytes()),
            Integer { signed: true, .. } => self.gob.int(digits.parse().map_err(mismatch)?),
            Integer { .. } => self.gob.uint(digits.parse().map_err(mismatch)?),
        }
        Ok(())
    }

    /// Parses a float. For a float that is not finite, serde writes `null`, and Protobuf a string.
    fn float<F: FromStr<Err: ToString>>(&self, json: &str) -> Result<F, ValueError> {
        let digits = if self.is_trial { json } else { json.trim_matches('"') };
        (if json == "null" { "NaN" } else { digits }).parse().map_err(mismatch)
    }

    fn list(&mut self, item: &Type, length: Length, json: &str) -> WriteResult {
        let is_array = length.max == Some(length.min);
        if is_byte(item) && !is_array {
            self.gob.bytes(&parse::<Vec<u8>>(json)?);
            return Ok(());
        }
        let items: Vec<&RawValue> = parse(json)?;
        if is_array && items.len() as u64 != length.min {
            return Err(mismatch(format!("expected {length} items")));
        }
        self.gob.count(items.len());
        items.iter().try_for_each(|json| self.value(item, json.get()))
    }

    fn tuple(&mut self, types: &[Type], json: &str) -> WriteResult {
        let (items, mut next) = (parse::<Vec<&RawValue>>(json)?, 0);
        if items.len() != types.len() {
            return Err(mismatch(format!("expected {} items", types.len())));
        }
        for (number, (ty, json)) in types.iter().zip(items).enumerate() {
            self.field(&mut next, number, ty, json.get())?;
        }
        self.gob.uint(0);
        Ok(())
    }

    fn map(&mut self, key: Key, value: &Type, json: &str) -> WriteResult {
        let members: Members<'_> = parse(json)?;
        self.gob.count(members.len());
        for (name, json) in members {
            match key {
                Key::String => self.gob.bytes(name.as_bytes()),
                Key::Integer(integer) => self.integer(integer, &name)?,
            }
            self.value(value, json.get())?;
        }
        Ok(())
    }

    fn record(&mut self, name: &str, record: &Record, mut members: Members<'_>) -> WriteResult {
        let mut next = 0;
        for (field, numbers) in record.fields.iter().zip(&self.field_numbers[name]) {
            match members.remove(&field.name) {
                Some(json) => self.named_field(&mut next, *numbers, &field.ty, json.get())?,
                None if field.always_sent && self.is_trial => return Err(mismatch("a field is missing")),
                None => {}
            }
        }
        self.gob.uint(0);
        if self.is_trial && !members.is_empty() { Err(mismatch("a field is unknown")) } else { Ok(()) }
    }

    fn union(&mut self, name: &str, tagging: &Tagging, variants: &[Variant], json: &str) -> WriteResult {
        let field_numbers = &self.field_numbers[name];
        let fields;
        let (chosen, payload): (String, _) = match tagging {
            Tagging::Untagged => return self.untagged(variants, field_numbers, json),
            Tagging::External if json.starts_with('"') => (parse(json)?, "null"),
            Tagging::External => {
                let mut members: Members<'_> = parse(json)?;
                let only = members.pop_first().filter(|_| members.is_empty());
                only.map(|(name, json)| (name, json.get())).ok_or_else(|| mismatch("expected one variant"))?
            }
            Tagging::Internal { tag } => {
                let mut members: Members<'_> = parse(json)?;
                let name = members.remove(tag).ok_or_else(|| mismatch("the tag is missing"))?;
                fields = serde_json::to_string(&members).map_err(mismatch)?;
                (parse(name.get())?, fields.as_str())
            }
        };
        let index = variant_index(variants, &chosen)?;
        self.variant(&variants[index], field_numbers[index], payload)
    }

    /// Writes an untagged enum, using the first variant that matches.
    fn untagged(&mut self, variants: &[Variant], field_numbers: &[FieldNumbers], json: &str) -> WriteResult {
        let (start, spelling, was_trial) = (self.gob.0.len(), self.spelling, self.is_trial);
        let mut tried = Ok(());
        for (variant, numbers) in variants.iter().zip(field_numbers) {
            self.gob.0.truncate(start);
            (self.spelling, self.is_trial) = (spelling, true);
            tried = self.variant(variant, *numbers, json);
            if tried.is_ok() || self.work_left == 0 {
                break;
            }
        }
        self.is_trial = was_trial;
        tried
    }

    fn variant(&mut self, variant: &Variant, numbers: FieldNumbers, payload: &str) -> WriteResult {
        let mut next = 0;
        self.gob.field(&mut next, 0).bytes(variant.name.as_bytes());
        if let Some(ty) = &variant.payload {
            self.named_field(&mut next, numbers, ty, payload)?;
        }
        self.gob.uint(0);
        Ok(())
    }

    fn named_field(&mut self, next: &mut usize, numbers: FieldNumbers, ty: &Type, json: &str) -> WriteResult {
        let Some(plain) = numbers.plain else { return self.field(next, numbers.styled, ty, json) };
        let outer = self.spelling;
        for (spelling, number) in [(Spelling::Styled, numbers.styled), (Spelling::Plain, plain)] {
            if outer == Spelling::Both || outer == spelling {
                self.spelling = spelling;
                self.field(next, number, ty, json)?;
            }
        }
        self.spelling = outer;
        Ok(())
    }

    /// Writes the struct field `number`. `next` is the previous field's number plus one. Omits `None` and, as
    /// Go does, zero values. `Some(0)` is sent, so that Go sets its pointer.
    fn field(&mut self, next: &mut usize, number: usize, ty: &Type, json: &str) -> WriteResult {
        if matches!(ty, Type::Optional(_)) && json == "null" {
            return Ok(());
        }
        let (before, next_before) = (self.gob.0.len(), *next);
        let start = self.gob.field(next, number).0.len();
        self.value(field_type(ty), json)?;
        if self.gob.0[start..] == [0] && !matches!(ty, Type::Optional(_) | Type::Named(_) | Type::Tuple(_)) {
            self.gob.0.truncate(before);
            *next = next_before;
        }
        Ok(())
    }
}

fn variant_index(variants: &[Variant], name: &str) -> Result<usize, ValueError> {
    variants.iter().position(|variant| variant.name == name).ok_or_else(|| mismatch("no such variant"))
}

fn parse<'j, T: Deserialize<'j>>(json: &'j str) -> Result<T, ValueError> {
    serde_json::from_str(json).map_err(mismatch)
}

fn mismatch(why: impl ToString) -> ValueError {
    ValueError::new(format!("it does not fit the contract: {:.200}", why.to_string()))
}
