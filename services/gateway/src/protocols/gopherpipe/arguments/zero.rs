//! The values of the fields that gob omits.

use qmesh_schema::{
    ValueError,
    types::{Field, Shape, Type},
};

use super::{Conversion, ConvertResult};
use crate::protocols::gopherpipe::gob::{GoType, TypeId};

impl<'a> Conversion<'a> {
    /// Writes a field that was not sent. `go` is its type in Go, if Go's struct has the field.
    pub(super) fn zero_member(&mut self, go: Option<TypeId>, field: &'a Field) -> ConvertResult {
        // Omit an optional field that may be a nil pointer or an empty enum name, so that the service applies
        // its default. 0 and false are written explicitly.
        if !field.required && (go.is_none() || matches!(field.ty, Type::Named(_) | Type::Tuple(_))) {
            return Ok(());
        }
        self.json.key(&field.name)?;
        self.zero(go, &field.ty).map_err(|error| error.within(&field.name))
    }

    pub(super) fn zero(&mut self, go: Option<TypeId>, ty: &'a Type) -> ConvertResult {
        self.gob.enter()?;
        match ty {
            Type::Unit | Type::Optional(_) => self.json.put("null"),
            Type::Bool => self.json.put("false"),
            Type::Integer(_) | Type::Float | Type::Double => self.json.put("0"),
            Type::String(_) | Type::Bytes => self.json.put("\"\""),
            Type::List(item, length) if length.max == Some(length.min) => {
                self.zeros((0..length.min).map(|_| &**item))
            }
            Type::List(..) => self.json.put("[]"),
            Type::Tuple(items) => self.zeros(items.iter()),
            Type::Map(..) => self.json.put("{}"),
            Type::Named(_) => self.named_zero(ty),
            Type::Any => self.json.put(match go.map(|id| self.gob.types.get(id)).transpose()? {
                Some(GoType::Bool) => "false",
                Some(GoType::Int | GoType::Uint | GoType::Float) => "0",
                Some(GoType::String) => "\"\"",
                Some(GoType::Slice { .. }) => "[]",
                _ => "null",
            }),
        }?;
        self.gob.leave();
        Ok(())
    }

    fn zeros(&mut self, items: impl Iterator<Item = &'a Type>) -> ConvertResult {
        self.json.put("[")?;
        for (index, item) in items.enumerate() {
            self.json.item()?;
            self.zero(None, item).map_err(|error| error.at(index))?;
        }
        self.json.put("]")
    }

    fn named_zero(&mut self, ty: &Type) -> ConvertResult {
        let Some(Shape::Record(record)) = self.shape(ty) else {
            return Err(ValueError::new(format!(
                "the enum {ty} has no zero value; name one of its variants"
            )));
        };
        self.json.put("{")?;
        record.fields.iter().try_for_each(|field| self.zero_member(None, field))?;
        self.json.put("}")
    }
}
