//! Type-checks GraphQL values, and converts them to JSON arguments.

use async_graphql_value::Value;
use bytes::Bytes;
use qmesh_schema::{
    ValueError,
    graphql::{Definition, Field, Kind, Scalar, Schema, Source, Type},
};
use serde_json::{Map, Value as Json};

use super::{error::Error, plan::PlannedField, variables::Values};

/// Reads the values of one request.
pub(super) struct Input<'a> {
    pub(super) schema: &'a Schema,
    pub(super) variables: &'a Values,
}

/// A method's arguments, encoded as the gateway's plain JSON (`Form::Json`).
#[derive(Default)]
pub(super) struct Arguments {
    pub(super) json: Bytes,
    pub(super) upload: Option<Vec<Bytes>>,
    /// The entity key, if the GraphQL field was given one as an argument.
    pub(super) key: Option<String>,
}

impl Input<'_> {
    pub(super) fn arguments(&self, selected: &PlannedField) -> Result<Arguments, Error> {
        let (mut object, mut upload, mut key) = (Json::Object(Map::new()), None, None);
        for argument in selected.field(self.schema).map_or(&[][..], |field| &field.arguments) {
            let given = selected.arguments.iter().find(|(name, _)| name.node == argument.name);
            let value = self.field(given.map(|(_, value)| &value.node), argument).map_err(|error| {
                Error::invalid(error.to_string()).at(given.map_or(selected.at, |(name, _)| name.pos))
            })?;
            // `source` says where the argument belongs: in the upload, the entity key or the JSON object.
            match (&argument.source, value) {
                (Source::Upload, Some(Json::Array(items))) => {
                    upload = Some(items.iter().map(bytes).collect())
                }
                (source, Some(Json::String(text))) if source.is_entity_key() => key = Some(text),
                (source, value) => source.write(&mut object, value),
            }
        }
        Ok(Arguments { json: bytes(&object), upload, key })
    }

    /// Converts a value of type `ty`. `None` is an omitted value, in both the input and the result.
    pub(super) fn read(&self, value: Option<&Value>, ty: &Type) -> Result<Option<Json>, ValueError> {
        match (self.substituted(value), ty) {
            (Some(Value::Null), Type::Optional(_)) => Ok(Some(Json::Null)),
            (None | Some(Value::Null), _) if ty.is_nullable() => Ok(None),
            (None | Some(Value::Null), _) => {
                // `written` formats the type in GraphQL syntax.
                Err(ValueError::new(format!("a value of the type `{}` is needed", self.schema.written(ty))))
            }
            (Some(value), _) => self.non_null(value, ty).map(Some),
        }
    }

    fn substituted<'v>(&'v self, value: Option<&'v Value>) -> Option<&'v Value> {
        match value? {
            Value::Variable(name) => self.variables.get(name),
            literal => Some(literal),
        }
    }

    fn field(&self, value: Option<&Value>, field: &Field) -> Result<Option<Json>, ValueError> {
        self.read(value, &field.ty).map_err(|error| error.within(&field.name))
    }

    fn non_null(&self, value: &Value, ty: &Type) -> Result<Json, ValueError> {
        match ty {
            Type::Optional(inner) | Type::Omissible(inner) => self.non_null(value, inner),
            Type::Scalar(Scalar::Json) => Ok(self.any(value)),
            Type::Scalar(scalar) => read_scalar(value, *scalar).ok_or_else(|| invalid_scalar(*scalar)),
            Type::List(item) => self.list(value, item).map(Json::Array),
            Type::Map(entry) => map(self.list(value, entry)?),
            Type::Named(definition_index) => match &self.schema.definitions[*definition_index] {
                definition @ Definition { kind: Kind::Enum, .. } => enum_value(value, definition),
                definition => self.object(value, definition),
            },
        }
    }

    /// Converts a list. A single value is coerced to a one-item list.
    fn list(&self, value: &Value, ty: &Type) -> Result<Vec<Json>, ValueError> {
        let items = if let Value::List(items) = value { &items[..] } else { std::slice::from_ref(value) };
        let item = |(index, item)| self.read(Some(item), ty).map_err(|error| error.at(index));
        items.iter().enumerate().map(item).map(|item| item.map(Option::unwrap_or_default)).collect()
    }

    fn object(&self, value: &Value, definition: &Definition) -> Result<Json, ValueError> {
        let Definition { name, kind, fields, .. } = definition;
        let Value::Object(given) = value else {
            return Err(ValueError::new(format!("an object of the type `{name}` is needed")));
        };
        if let Some(unknown) = given.keys().find(|key| fields.iter().all(|field| field.name != **key)) {
            return Err(ValueError::unknown_field(unknown, fields.iter().map(|field| &field.name)));
        }
        let is_null = |value| matches!(self.substituted(Some(value)), None | Some(Value::Null));
        if *kind == Kind::OneOf && (given.len() != 1 || given.values().any(is_null)) {
            return Err(ValueError::new(format!("`{name}` takes exactly one field, which is not null")));
        }
        let mut object = Json::Object(Map::new());
        for field in fields {
            field.source.write(&mut object, self.field(given.get(field.name.as_str()), field)?);
        }
        Ok(object)
    }

    fn any(&self, value: &Value) -> Json {
        match self.substituted(Some(value)) {
            None | Some(Value::Null | Value::Variable(_) | Value::Binary(_)) => Json::Null,
            Some(Value::Number(number)) => number.clone().into(),
            Some(Value::String(text)) => text.as_str().into(),
            Some(Value::Enum(name)) => name.as_str().into(),
            Some(Value::Boolean(truth)) => (*truth).into(),
            Some(Value::List(items)) => items.iter().map(|item| self.any(item)).collect(),
            Some(Value::Object(fields)) => {
                fields.iter().map(|(name, value)| (name.as_str(), self.any(value))).collect()
            }
        }
    }
}

fn bytes(json: &Json) -> Bytes {
    serde_json::to_vec(json).expect("a JSON value serializes").into()
}

fn read_scalar(value: &Value, scalar: Scalar) -> Option<Json> {
    match (scalar, value) {
        (Scalar::Boolean, Value::Boolean(truth)) => Some((*truth).into()),
        (Scalar::Unit, Value::Boolean(true)) => Some(Json::Null),
        (Scalar::Empty, Value::Boolean(true)) => Some(Map::new().into()),
        (Scalar::Int, Value::Number(number)) => Some(i32::try_from(number.as_i64()?).ok()?.into()),
        (Scalar::UInt32, Value::Number(number)) => Some(u32::try_from(number.as_u64()?).ok()?.into()),
        (Scalar::Int64, _) => digits::<i64>(value),
        (Scalar::UInt64, _) => digits::<u64>(value),
        (Scalar::Int128, _) => digits::<i128>(value),
        (Scalar::UInt128, _) => digits::<u128>(value),
        (Scalar::Float, Value::Number(number)) => Some(number.clone().into()),
        (Scalar::String | Scalar::Bytes, Value::String(text)) => Some(text.as_str().into()),
        _ => None,
    }
}

/// Converts a wide integer to a string of digits. A number that was read as a float has lost precision, and
/// fails to parse.
fn digits<T: std::str::FromStr + ToString>(value: &Value) -> Option<Json> {
    let integer = match value {
        Value::String(text) => text.parse::<T>(),
        Value::Number(number) => number.to_string().parse(),
        _ => return None,
    };
    Some(integer.ok()?.to_string().into())
}

fn invalid_scalar(scalar: Scalar) -> ValueError {
    if matches!(scalar, Scalar::Unit | Scalar::Empty) {
        return ValueError::new("expected true, because the field has no content; omit the field otherwise");
    }
    let problem =
        format!("the value is not a valid `{}`. {}", scalar.name(), scalar.docs().unwrap_or_default());
    ValueError::new(problem.trim_end_matches([' ', '.']).to_owned())
}

fn enum_value(value: &Value, definition: &Definition) -> Result<Json, ValueError> {
    let name = match value {
        Value::Enum(name) => name.as_str(),
        Value::String(name) => name,
        other => &other.to_string(),
    };
    let Some(found) = definition.fields.iter().find(|field| field.name == name) else {
        return Err(ValueError::unknown_variant(name, definition.fields.iter().map(|field| &field.name)));
    };
    let mut json = Json::Null;
    found.source.write(&mut json, Some(Json::Null));
    Ok(json)
}

/// Builds a JSON object from entries, each of which is an array of a key and a value.
fn map(entries: Vec<Json>) -> Result<Json, ValueError> {
    let mut map = Map::new();
    for (index, mut entry) in entries.into_iter().enumerate() {
        let key = match entry[0].take() {
            Json::String(key) => key,
            number => number.to_string(),
        };
        if map.insert(key, entry[1].take()).is_some() {
            return Err(ValueError::new("an earlier entry has the same key").at(index));
        }
    }
    Ok(map.into())
}
