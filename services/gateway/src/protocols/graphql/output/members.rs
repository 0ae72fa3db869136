//! Finds the values of a GraphQL object's fields in its JSON, without parsing the JSON into a tree.

use qmesh_schema::{
    JsonText, ValueError,
    graphql::{Definition, Source},
    types::Tagging,
};

/// The outermost level of a record, a tuple or an enum. Its contract limits the number of members.
pub(super) struct Members<'j> {
    json: JsonText<'j>,
    /// The value, if it is a string.
    text: Option<String>,
    members: Vec<(String, JsonText<'j>)>,
}

impl<'j> Members<'j> {
    /// Splits a value of the type `definition`.
    pub(super) fn of(json: JsonText<'j>, definition: &Definition) -> Result<Self, ValueError> {
        let is_whole = definition.fields.iter().any(|field| field.source == Source::Whole);
        let mut members = Vec::new();
        if !is_whole && json.as_str().starts_with(['{', '[']) {
            json.try_for_each(|key, value| {
                members.push((key.to_owned(), value));
                Ok::<_, ValueError>(())
            })?;
        }
        Ok(Self { json, text: text(json), members })
    }

    /// The value of a field, as [`Source::read`] finds it in a tree. `None` if the JSON omits the field.
    pub(super) fn read(&self, source: &Source) -> Option<JsonText<'j>> {
        match source {
            Source::Key { name, .. } => self.get(name),
            Source::Position(index) => self.members.get(*index).map(|(_, value)| *value),
            Source::Variant { tagging, name, .. } => match tagging {
                Tagging::External if self.text.as_ref() == Some(name) => Some(JsonText::NULL),
                Tagging::External => self.get(name),
                Tagging::Internal { tag } => (text(self.get(tag)?)? == *name).then_some(self.json),
                Tagging::Untagged => None,
            },
            Source::Whole => Some(self.json),
            Source::Method { .. } | Source::Upload | Source::Services | Source::Live => None,
        }
    }

    fn get(&self, key: &str) -> Option<JsonText<'j>> {
        self.members.iter().find(|(name, _)| name == key).map(|(_, value)| *value)
    }
}

fn text(json: JsonText<'_>) -> Option<String> {
    json.as_str().starts_with('"').then(|| serde_json::from_str(json.as_str()).ok()).flatten()
}
