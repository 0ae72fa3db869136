//! Converts a call's argument from gob to the JSON of the method's parameters.
//!
//! This module decides which kinds of values are compatible. `Contract::to_mesh` then checks ranges, lengths
//! and constant names, as for every caller.

mod json;
mod matching;
mod structs;
mod zero;

use data_encoding::BASE64;
use qmesh_schema::{
    ValueError,
    types::{Field, Record, Shape, Type, Types},
};
use serde_json::value::RawValue;

use self::{json::Json, matching::Matcher};
use super::{
    gob::{Decoder, GoField, GoType, GobError, Stream, TypeId},
    names::{self, VARIANT},
};

/// Maximum bytes of JSON per byte of gob, because omitted fields take no space in gob. Beyond it, the caller
/// gets an Error frame.
const GOB_GROWTH_MAX: usize = 64;
/// Additional fixed JSON budget per argument.
const BASE_JSON_BYTES: usize = 256 << 10;

type ConvertResult = Result<(), ValueError>;

/// A method's parameters.
#[derive(Clone, Copy)]
pub(super) enum Signature<'a> {
    Parameters(&'a Record),
    /// A single parameter that receives all arguments as a list. A method has this signature if a qtalk peer
    /// published it without naming its parameters.
    List(&'a Field),
}

/// The state of one argument conversion.
struct Conversion<'a> {
    types: &'a Types,
    gob: Decoder<'a>,
    json: Json,
    matcher: Matcher,
}

/// Returns the parameters as a JSON object. An empty `body` means no argument.
///
/// # Errors
/// The body is not valid gob, does not match the parameters, or converts to more than `bytes_max` bytes.
pub(super) fn to_json(
    types: &Types,
    signature: Signature<'_>,
    body: &[u8],
    bytes_max: usize,
) -> Result<Vec<u8>, ValueError> {
    if body.is_empty() {
        return Ok(b"{}".to_vec());
    }
    let stream = Stream::open(body)?;
    let json =
        Json::new(bytes_max.min(body.len().saturating_mul(GOB_GROWTH_MAX).saturating_add(BASE_JSON_BYTES)));
    let mut conversion = Conversion { types, gob: stream.decoder(), json, matcher: Matcher::default() };
    match signature {
        Signature::Parameters(parameters) => conversion.parameters(stream.ty, parameters)?,
        Signature::List(list) => conversion.only_argument(stream.ty, list)?,
    }
    conversion.gob.finish()?;
    Ok(conversion.json.into_bytes())
}

impl<'a> Conversion<'a> {
    fn parameters(&mut self, id: TypeId, parameters: &'a Record) -> ConvertResult {
        self.json.put("{")?;
        match (self.gob.types.get(id)?, &parameters.fields[..]) {
            (GoType::Struct { fields, .. }, [only]) if !self.wraps(fields, parameters, only) => {
                self.member(id, only)
            }
            (GoType::Struct { fields, .. }, _) => self.members(id, fields, parameters, true),
            (_, [only]) => self.member(id, only),
            // GopherPipe has no call without an argument, so programs pass 0, "" or false.
            (GoType::Bool | GoType::Int | GoType::Uint | GoType::String, [])
                if self.gob.reader.uint()? == 0 =>
            {
                Ok(())
            }
            (_, []) => Err(ValueError::new("the method has no parameter; pass struct{}{}")),
            (found, _) => {
                let names = matching::list_names(&names::of_fields(parameters));
                Err(ValueError::new(format!("expected a struct with the fields {names}, found {found}")))
            }
        }?;
        self.json.put("}")
    }

    /// Writes the list of all arguments. A GopherPipe call has one argument, and `struct{}{}` stands for
    /// none.
    fn only_argument(&mut self, id: TypeId, list: &Field) -> ConvertResult {
        self.json.put("{")?;
        self.json.key(&list.name)?;
        self.json.put("[")?;
        match self.gob.types.get(id)? {
            GoType::Struct { fields, .. } if fields.is_empty() => self.gob.skip(id)?,
            _ => self.value(id, &Type::Any)?,
        }
        self.json.put("]}")
    }

    /// Whether the Go struct wraps the method's only parameter in a field. Otherwise, the struct itself is
    /// that parameter.
    fn wraps(&self, fields: &[GoField], parameters: &Record, only: &Field) -> bool {
        let [field] = fields else { return fields.is_empty() && !only.required };
        let key = names::key(&field.name);
        let has_field = |record| names::of_fields(record).iter().any(|name| names::key(&name.styled) == key);
        let ty = if let Type::Optional(inner) = &only.ty { inner } else { &only.ty };
        has_field(parameters)
            && match self.shape(ty) {
                Some(Shape::Record(record)) => !has_field(record),
                Some(Shape::Union(..)) => field.name != VARIANT,
                Some(Shape::Enum(_)) | None => true,
            }
    }

    fn member(&mut self, id: TypeId, field: &'a Field) -> ConvertResult {
        self.json.key(&field.name)?;
        self.value(id, &field.ty).map_err(|error| error.within(&field.name))
    }

    fn value(&mut self, id: TypeId, ty: &'a Type) -> ConvertResult {
        self.gob.enter()?;
        self.convert(id, ty)?;
        self.gob.leave();
        Ok(())
    }

    fn convert(&mut self, id: TypeId, ty: &'a Type) -> ConvertResult {
        let go = self.gob.types.get(id)?;
        match (ty, go) {
            (_, GoType::Interface) => Err(GobError::Interface.into()),
            (_, GoType::Complex | GoType::Opaque { .. }) => {
                Err(ValueError::new(format!("{go} is not supported; send it as a string or as numbers")))
            }
            (Type::Optional(inner), GoType::Struct { fields, .. }) if self.is_option(fields, inner) => {
                self.option(fields, inner)
            }
            (Type::Optional(inner), _) => self.convert(id, inner),
            (Type::Bool | Type::Any, GoType::Bool) => self.json.value(&(self.gob.reader.uint()? != 0)),
            (Type::Integer(_) | Type::Float | Type::Double | Type::Any, GoType::Int) => {
                self.json.value(&self.gob.reader.int()?)
            }
            (Type::Integer(_) | Type::Float | Type::Double | Type::Any, GoType::Uint) => {
                self.json.value(&self.gob.reader.uint()?)
            }
            (Type::Float | Type::Double | Type::Any, GoType::Float) => match self.gob.reader.float()? {
                number if number.is_finite() => self.json.value(&number),
                number => Err(ValueError::new(format!("expected a finite number, found {number}"))),
            },
            (_, GoType::String) if self.takes_string(ty) => self.json.value(self.gob.reader.text()?),
            (Type::Bytes, GoType::Bytes) => self.json.value(&BASE64.encode(self.gob.reader.bytes()?)),
            (Type::List(item, _), GoType::Bytes) if matches!(**item, Type::Integer(_)) => {
                self.json.value(self.gob.reader.bytes()?)
            }
            (Type::Any, GoType::Bytes) => self.raw_json(),
            (Type::List(ty, _), GoType::Array { item, .. } | GoType::Slice { item }) => {
                self.list(go, *item, ty)
            }
            (Type::Any, GoType::Array { item, .. } | GoType::Slice { item }) => self.list(go, *item, ty),
            (Type::Map(_, ty), GoType::Map { key, value }) => self.map(*key, *value, ty),
            (Type::Any, GoType::Map { key, value }) => self.map(*key, *value, ty),
            (_, GoType::Struct { fields, .. }) => self.structure(id, fields, ty),
            _ => Err(self.mismatch(ty, go)),
        }
    }

    fn takes_string(&self, ty: &Type) -> bool {
        match ty {
            Type::String(_) | Type::Any => true,
            Type::Integer(integer) => integer.bits > 64,
            _ => matches!(self.shape(ty), Some(Shape::Enum(_))),
        }
    }

    /// Writes a `[]byte` as a `json.RawMessage`, which gob cannot distinguish from other bytes.
    fn raw_json(&mut self) -> ConvertResult {
        match self.gob.reader.bytes()? {
            [] => self.json.put("null"),
            bytes => self.json.value(serde_json::from_slice::<&RawValue>(bytes).map_err(|why| {
                ValueError::new(format!("a []byte stands for json.RawMessage here, and is not JSON: {why}"))
            })?),
        }
    }

    fn list(&mut self, go: &GoType, item: TypeId, ty: &'a Type) -> ConvertResult {
        self.json.put("[")?;
        for index in 0..self.gob.count(go)? {
            self.json.item()?;
            self.value(item, ty).map_err(|error| error.at(index))?;
        }
        self.json.put("]")
    }

    fn map(&mut self, key: TypeId, value: TypeId, ty: &'a Type) -> ConvertResult {
        self.json.put("{")?;
        for _ in 0..self.gob.reader.count()? {
            let key = match self.gob.types.get(key)? {
                GoType::String => self.gob.reader.text()?.to_owned(),
                GoType::Int => self.gob.reader.int()?.to_string(),
                GoType::Uint => self.gob.reader.uint()?.to_string(),
                other => {
                    return Err(ValueError::new(format!("a key is a string or an integer, not {other}")));
                }
            };
            self.json.key(&key)?;
            self.value(value, ty).map_err(|error| error.within(&key))?;
        }
        self.json.put("}")
    }

    fn shape(&self, ty: &Type) -> Option<&'a Shape> {
        let Type::Named(name) = ty else { return None };
        Some(&self.types.get(name)?.shape)
    }

    fn mismatch(&self, ty: &Type, found: &GoType) -> ValueError {
        let expected = match (ty, self.shape(ty)) {
            (_, Some(Shape::Record(_))) => format!("a struct for {ty}"),
            (_, Some(Shape::Enum(_))) => format!("a string with the name of a variant of {ty}"),
            (_, Some(Shape::Union(..))) => {
                format!("a struct for {ty} whose first field is `{VARIANT} string`")
            }
            (Type::Tuple(items), _) => format!("a struct with {} fields for {ty}", items.len()),
            (Type::Unit, _) => "struct{}".to_owned(),
            _ => ty.to_string(),
        };
        ValueError::new(format!("expected {expected}, found {found}"))
    }
}
