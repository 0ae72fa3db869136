//! Infers the types of the values nested in a JSON value (`Form::Json`). A value that does not match its type
//! gets `Type::Any`.

use data_encoding::BASE64;
use qmesh_schema::types::{Record, Shape, Tagging, Type, Types, Variant};
use serde_json::{Map, Value};

/// Maximum direct nesting of untagged enums, which can be recursive.
const UNTAGGED_LEVELS: usize = 8;

/// Resolves `ty` through options and untagged enums to the value's concrete type.
pub(crate) fn type_of<'a>(types: &'a Types, ty: &'a Type, value: &Value) -> &'a Type {
    resolve(types, ty, value, UNTAGGED_LEVELS).unwrap_or(ty)
}

/// Resolves options and untagged enums to the value's concrete type. `None` if no variant matches.
fn resolve<'a>(types: &'a Types, ty: &'a Type, value: &Value, levels: usize) -> Option<&'a Type> {
    match (ty, shape(types, ty)) {
        (Type::Optional(_), _) if value.is_null() => Some(&Type::Unit),
        (Type::Optional(inner), _) => resolve(types, inner, value, levels),
        (_, Some(Shape::Union(Tagging::Untagged, variants))) => {
            let levels = levels.checked_sub(1)?;
            let payloads = variants.iter().flat_map(|variant| &variant.payload);
            payloads
                .filter_map(|payload| resolve(types, payload, value, levels))
                .find(|ty| fits(types, ty, value))
        }
        _ => Some(ty),
    }
}

/// Whether a value matches a resolved type.
fn fits(types: &Types, ty: &Type, value: &Value) -> bool {
    let items_fit = |items: &[Value]| {
        items.iter().enumerate().all(|(index, item)| child_fits(types, item_type(ty, index), item))
    };
    match (ty, value) {
        (Type::Any, _) | (Type::Unit, Value::Null) | (Type::Bool, Value::Bool(_)) => true,
        (Type::String(_), Value::String(_)) => true,
        (Type::Integer(integer), Value::String(digits)) if integer.is_wide() => {
            digits.parse::<i128>().is_ok_and(|number| number < 0 && number >= integer.min)
                || digits.parse::<u128>().is_ok_and(|number| number <= integer.max)
        }
        (Type::Integer(integer), Value::Number(number)) => !integer.is_wide() && !number.is_f64(),
        (Type::Float | Type::Double, Value::Number(_)) => true,
        (Type::Bytes, Value::String(text)) => BASE64.decode(text.as_bytes()).is_ok(),
        (Type::List(..), Value::Array(items)) => items_fit(items),
        (Type::Tuple(parts), Value::Array(items)) => parts.len() == items.len() && items_fit(items),
        (Type::Named(_), Value::String(name)) => match shape(types, ty) {
            Some(Shape::Enum(variants) | Shape::Union(Tagging::External, variants)) => {
                variants.iter().any(|variant| variant.name == *name)
            }
            _ => false,
        },
        (Type::Map(..) | Type::Named(_), Value::Object(object)) => {
            let has_expected_keys = match shape(types, ty) {
                Some(Shape::Record(Record { fields, closed })) => {
                    fields.iter().all(|field| !field.always_sent || object.contains_key(&field.name))
                        && !(*closed
                            && object.keys().any(|key| fields.iter().all(|field| field.name != *key)))
                }
                Some(Shape::Union(tagging, variants)) => variant(tagging, variants, object).is_some(),
                Some(Shape::Enum(_)) => false,
                None => true,
            };
            has_expected_keys
                && object
                    .iter()
                    .all(|(key, field)| child_fits(types, field_type(types, ty, object, key), field))
        }
        _ => false,
    }
}

fn child_fits(types: &Types, ty: &Type, child: &Value) -> bool {
    // Do not recheck an untagged enum: `resolve` checks the variant when it selects it.
    let is_untagged = matches!(shape(types, ty), Some(Shape::Union(Tagging::Untagged, _)));
    match ty {
        Type::Optional(inner) => child.is_null() || child_fits(types, inner, child),
        _ if is_untagged => resolve(types, ty, child, UNTAGGED_LEVELS).is_some(),
        _ => fits(types, ty, child),
    }
}

fn shape<'a>(types: &'a Types, ty: &Type) -> Option<&'a Shape> {
    let Type::Named(name) = ty else { return None };
    types.get(name).map(|definition| &definition.shape)
}

/// The type of an item of an array.
pub(crate) fn item_type(ty: &Type, index: usize) -> &Type {
    match ty {
        Type::List(item, _) => item,
        Type::Tuple(items) => items.get(index).unwrap_or(&Type::Any),
        _ => &Type::Any,
    }
}

/// The type of a member of an object.
pub(crate) fn field_type<'a>(
    types: &'a Types,
    ty: &'a Type,
    object: &Map<String, Value>,
    key: &str,
) -> &'a Type {
    let type_in_record =
        |record: &'a Record| record.fields.iter().find(|field| field.name == key).map(|field| &field.ty);
    let found = match (ty, shape(types, ty)) {
        (Type::Map(_, value), _) => Some(&**value),
        (_, Some(Shape::Record(record))) => type_in_record(record),
        (_, Some(Shape::Union(tagging, variants))) => {
            let payload = variant(tagging, variants, object).and_then(|variant| variant.payload.as_ref());
            match tagging {
                Tagging::Internal { .. } => {
                    payload.and_then(|payload| types.record(payload)).and_then(type_in_record)
                }
                Tagging::External | Tagging::Untagged => payload,
            }
        }
        _ => None,
    };
    found.unwrap_or(&Type::Any)
}

/// The variant that the tag of an object names.
fn variant<'a>(
    tagging: &Tagging,
    variants: &'a [Variant],
    object: &Map<String, Value>,
) -> Option<&'a Variant> {
    let name = match tagging {
        Tagging::External => object.keys().next()?.as_str(),
        Tagging::Internal { tag } => object.get(tag)?.as_str()?,
        Tagging::Untagged => return None,
    };
    variants.iter().find(|variant| variant.name == name)
}
