//! Converts a peer's arguments and upload items to the gateway's plain JSON (`Form::Json`).

use bytes::Bytes;
use qmesh::Code;
use qmesh_qtalk::Codec;
use qmesh_schema::types::{Shape, Type, Types};
use serde_json::{Map, Value, value::RawValue};

use super::values::to_json;
use crate::{
    dispatch::{positional::ResolvedMethod, status::Status},
    protocols::value_types::{field_type, item_type},
};

/// Converts a call's arguments. The frame is an array of arguments, or null for none. Any other value is
/// treated as a single argument, with one exception: if the value is an object and the first parameter does
/// not accept objects, the object is read as a map from parameter names to arguments.
pub(super) fn parameters(resolved: &ResolvedMethod, codec: Codec, frame: &Bytes) -> Result<Bytes, Status> {
    let malformed =
        |why| Status::refusal(Code::InvalidArgument, format!("the arguments are malformed: {why}"));
    let (types, fields) = (resolved.service.contract.types(), &resolved.method().parameters.fields);
    let json = to_json(codec, frame).map_err(malformed)?;
    let parameters = match json.first() {
        Some(b'[') => {
            let arguments: Result<Vec<&RawValue>, _> = serde_json::from_slice(&json);
            resolved.parameters(&arguments.map_err(|why| malformed(why.to_string()))?)?
        }
        Some(b'{')
            if !resolved.takes_all_arguments()
                && fields.first().is_none_or(|first| !takes_object(types, &first.ty)) =>
        {
            json
        }
        _ if json == "null" => resolved.parameters(&[])?,
        _ => resolved
            .parameters(&[serde_json::from_slice(&json).map_err(|why| malformed(why.to_string()))?])?,
    };
    Ok(rewrite_if_has_null(parameters, |parameters| {
        let mut is_changed = false;
        for field in fields {
            is_changed |=
                parameters.get_mut(&field.name).is_some_and(|value| replace_nulls(types, &field.ty, value));
        }
        is_changed
    }))
}

/// Converts an upload item. The error explains why the frame is invalid.
pub(super) fn item(
    resolved: &ResolvedMethod,
    ty: &Type,
    codec: Codec,
    frame: &Bytes,
) -> Result<Bytes, String> {
    Ok(rewrite_if_has_null(to_json(codec, frame)?, |item| {
        replace_nulls(resolved.service.contract.types(), ty, item)
    }))
}

fn takes_object(types: &Types, ty: &Type) -> bool {
    match ty {
        Type::Optional(inner) => takes_object(types, inner),
        Type::Named(name) => {
            types.get(name).is_some_and(|definition| !matches!(definition.shape, Shape::Enum(_)))
        }
        _ => matches!(ty, Type::Map(..) | Type::Any),
    }
}

/// Applies `replace` to JSON that contains a null, and re-encodes the JSON if it changed. Invalid JSON is
/// left for the contract to report.
fn rewrite_if_has_null(json: Bytes, replace: impl FnOnce(&mut Value) -> bool) -> Bytes {
    if !str::from_utf8(&json).is_ok_and(|text| text.contains("null")) {
        return json;
    }
    let Ok(mut value) = serde_json::from_slice(&json) else { return json };
    if replace(&mut value) { value.to_string().into() } else { json }
}

/// Replaces the null that Go writes for an empty slice or map. Returns whether anything changed.
fn replace_nulls(types: &Types, ty: &Type, value: &mut Value) -> bool {
    let empty = match (ty, &mut *value) {
        (Type::Optional(_), Value::Null) => return false,
        (Type::Optional(inner), value) => return replace_nulls(types, inner, value),
        (Type::List(..), Value::Null) => Value::Array(Vec::new()),
        (Type::Map(..), Value::Null) => Value::Object(Map::new()),
        (Type::Bytes, Value::Null) => Value::String(String::new()),
        (Type::List(..) | Type::Tuple(_), Value::Array(items)) => {
            let changes = items
                .iter_mut()
                .enumerate()
                .map(|(index, item)| replace_nulls(types, item_type(ty, index), item));
            return changes.filter(|is_changed| *is_changed).count() > 0;
        }
        (Type::Map(..) | Type::Named(_), Value::Object(object)) => {
            let member_types: Vec<_> = object.keys().map(|key| field_type(types, ty, object, key)).collect();
            let changes =
                object.values_mut().zip(member_types).map(|(member, ty)| replace_nulls(types, ty, member));
            return changes.filter(|is_changed| *is_changed).count() > 0;
        }
        _ => return false,
    };
    *value = empty;
    true
}
