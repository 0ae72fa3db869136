//! Converts a Go struct to a record, a tuple, an `Option`, an enum, or untyped JSON.

use qmesh_schema::{
    ValueError,
    types::{Record, Shape, Tagging, Type, Variant},
};

use super::{Conversion, ConvertResult, matching};
use crate::protocols::gopherpipe::{
    gob::{Fields, GoField, TypeId},
    names::{self, OPTION_FIELDS, VARIANT},
};

impl<'a> Conversion<'a> {
    pub(super) fn structure(&mut self, id: TypeId, go: &'a [GoField], ty: &'a Type) -> ConvertResult {
        let has_variant = go.first().is_some_and(|first| first.name == VARIANT && first.ty == TypeId::STRING);
        match (ty, self.shape(ty)) {
            (_, Some(Shape::Record(record))) => {
                self.json.put("{")?;
                self.members(id, go, record, false)?;
                self.json.put("}")
            }
            (_, Some(Shape::Union(tagging, variants))) if has_variant => {
                self.union(id, go, tagging, variants)
            }
            (Type::Tuple(items), _) if items.len() == go.len() => self.tuple(go, items),
            (Type::Unit, _) if go.is_empty() => {
                self.gob.end(Fields::new(go))?;
                self.json.put("null")
            }
            (Type::Any, _) => self.any_object(go),
            _ => Err(self.mismatch(ty, self.gob.types.get(id)?)),
        }
    }

    /// Writes the members of a record, without its braces. `go` is the fields of the Go struct `id`.
    /// `are_parameters` is true if the record is the method's parameter list.
    pub(super) fn members(
        &mut self,
        id: TypeId,
        go: &'a [GoField],
        record: &'a Record,
        are_parameters: bool,
    ) -> ConvertResult {
        let matching = self.matcher.record(id, go, record)?;
        // Gob ignores unknown fields, and treats missing fields as zero. If a struct has both an unknown
        // field and a missing field, a name is probably misspelled, so reject the struct.
        let is_misspelled =
            !matching.missing.is_empty() || (matching.indexes.is_empty() && !record.fields.is_empty());
        // A `closed` record rejects all unknown fields.
        if let Some(unknown) = matching.unknown.filter(|_| are_parameters || record.closed || is_misspelled) {
            let known = match &record.fields[..] {
                [] => "there are none".to_owned(),
                _ => format!("the fields are: {}", matching::list_names(&names::of_fields(record))),
            };
            return Err(ValueError::new(format!("unknown field; {known}")).within(&go[unknown].name));
        }
        let mut fields = Fields::new(go);
        for (number, index) in &matching.indexes {
            let (go, field) = (go[*number].ty, &record.fields[*index]);
            if self.gob.seek(&mut fields, *number)? {
                self.member(go, field)?;
            } else {
                self.zero_member(Some(go), field)?;
            }
        }
        // Fill in zeros for missing record fields, but not for missing parameters, which `Contract::to_mesh`
        // reports.
        for index in matching.missing.iter().filter(|_| !are_parameters) {
            self.zero_member(None, &record.fields[*index])?;
        }
        Ok(self.gob.end(fields)?)
    }

    fn tuple(&mut self, go: &'a [GoField], items: &'a [Type]) -> ConvertResult {
        let mut fields = Fields::new(go);
        self.json.put("[")?;
        for (number, ty) in items.iter().enumerate() {
            self.json.item()?;
            self.field(&mut fields, number, go[number].ty, ty).map_err(|error| error.at(number))?;
        }
        self.gob.end(fields)?;
        self.json.put("]")
    }

    fn any_object(&mut self, go: &'a [GoField]) -> ConvertResult {
        let mut fields = Fields::new(go);
        self.json.put("{")?;
        for (number, field) in go.iter().enumerate() {
            self.json.key(&field.name)?;
            self.field(&mut fields, number, field.ty, &Type::Any)
                .map_err(|error| error.within(&field.name))?;
        }
        self.gob.end(fields)?;
        self.json.put("}")
    }

    /// Whether a struct is `struct { Valid bool; Value T }`, and not the record `T` itself.
    pub(super) fn is_option(&self, go: &[GoField], inner: &Type) -> bool {
        let has =
            |record: &Record, name| record.fields.iter().any(|field| field.name.eq_ignore_ascii_case(name));
        go.iter().map(|field| field.name.as_str()).eq(OPTION_FIELDS)
            && go[0].ty == TypeId::BOOL
            && !self
                .types
                .record(inner)
                .is_some_and(|record| OPTION_FIELDS.iter().all(|name| has(record, name)))
    }

    pub(super) fn option(&mut self, go: &'a [GoField], inner: &'a Type) -> ConvertResult {
        let mut fields = Fields::new(go);
        if self.gob.seek(&mut fields, 0)? && self.gob.reader.uint()? != 0 {
            self.field(&mut fields, 1, go[1].ty, inner)?;
        } else {
            self.json.put("null")?;
        }
        Ok(self.gob.end(fields)?)
    }

    /// Converts a struct to an enum with payloads. The struct's first field names the variant. The payload
    /// fields cannot identify it, because gob omits a zero payload and may send the payloads of other
    /// variants.
    fn union(
        &mut self,
        id: TypeId,
        go: &'a [GoField],
        tagging: &Tagging,
        variants: &'a [Variant],
    ) -> ConvertResult {
        let mut fields = Fields::new(go);
        let name = if self.gob.seek(&mut fields, 0)? { self.gob.reader.text()? } else { "" };
        let Some(index) = variants.iter().position(|variant| variant.name == name) else {
            let known: Vec<_> = variants.iter().take(12).map(|variant| variant.name.as_str()).collect();
            let problem = format!("expected a name such as {}, found \"{name:.60}\"", known.join(", "));
            return Err(ValueError::new(problem).within(VARIANT));
        };
        let number = self.matcher.union(id, go, variants)?.numbers[index];
        let payload = match (&variants[index].payload, number) {
            (None, _) => None,
            (Some(ty), Some(number)) => Some((ty, number, go[number].ty)),
            (Some(_), None) => {
                let field = &names::of_variants(variants)[index].styled;
                return Err(ValueError::new(format!("the struct needs a field {field} for this variant")));
            }
        };
        match (tagging, payload) {
            (Tagging::Internal { tag }, _) => {
                self.json.put("{")?;
                self.json.key(tag)?;
                self.json.value(name)?;
                if let Some((ty, number, id)) = payload {
                    let start = self.json.len();
                    self.field(&mut fields, number, id, ty).map_err(|error| error.within(name))?;
                    self.json.join_object(start);
                } else {
                    self.json.put("}")?;
                }
            }
            (Tagging::External, Some((ty, number, id))) => {
                self.json.put("{")?;
                self.json.key(name)?;
                self.field(&mut fields, number, id, ty).map_err(|error| error.within(name))?;
                self.json.put("}")?;
            }
            (Tagging::Untagged, Some((ty, number, id))) => {
                self.field(&mut fields, number, id, ty).map_err(|error| error.within(name))?;
            }
            (Tagging::External | Tagging::Untagged, None) => self.json.value(name)?,
        }
        Ok(self.gob.end(fields)?)
    }

    /// Writes the value of a field, which gob may have omitted.
    fn field(&mut self, fields: &mut Fields<'a>, number: usize, id: TypeId, ty: &'a Type) -> ConvertResult {
        if self.gob.seek(fields, number)? { self.value(id, ty) } else { self.zero(Some(id), ty) }
    }
}
