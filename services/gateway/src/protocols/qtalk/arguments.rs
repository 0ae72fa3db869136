//! Maps a peer's positional arguments to named parameters.

use bytes::Bytes;
use qmesh::Code;
use qmesh_qtalk::Codec;
use qmesh_schema::types::{Shape, Type, Types};

use super::values::{self, Outline};
use crate::dispatch::{positional::ResolvedMethod, status::Status};

/// Converts a call's arguments to an object in the peer's format. The frame is an array of arguments, or null
/// for none. Any other value is treated as a single argument, with one exception: if the value is an object
/// and the first parameter does not accept objects, the object is read as a map from parameter names to
/// arguments.
///
/// Trailing optional parameters may be omitted. For a method from a `.proto` file, a single object is the
/// whole request.
pub(super) fn parameters(resolved: &ResolvedMethod, codec: Codec, frame: &Bytes) -> Result<Bytes, Status> {
    let malformed =
        |why| Status::refusal(Code::InvalidArgument, format!("the arguments are malformed: {why}"));
    let (types, fields) = (resolved.service.contract.types(), &resolved.method().parameters.fields);
    let value = values::normalize(codec, frame).map_err(malformed)?;
    let outline = values::outline(codec, &value, fields.len().max(1)).map_err(malformed)?;
    let names = fields.iter().map(|field| field.name.as_str());
    if resolved.takes_all_arguments() {
        let list = match outline {
            Outline::Array { .. } => value.clone(),
            Outline::Null => values::array(codec, None),
            Outline::Object | Outline::Other => values::array(codec, Some(&value)),
        };
        return Ok(values::object(codec, names.zip([&list[..]])));
    }
    let (count, arguments) = match outline {
        Outline::Object if fields.first().is_none_or(|first| !takes_object(types, &first.ty)) => {
            return Ok(value.clone());
        }
        Outline::Array { count, items } => (count, items),
        Outline::Null => (0, Vec::new()),
        Outline::Object | Outline::Other => (1, vec![&value[..]]),
    };
    if count == 1
        && resolved.takes_request()
        && matches!(values::outline(codec, arguments[0], 0), Ok(Outline::Object))
    {
        return Ok(value.slice_ref(arguments[0]));
    }
    resolved.check_count(count)?;
    Ok(values::object(codec, names.zip(arguments)))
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
