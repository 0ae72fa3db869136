//! How a description says that a text is a [`Remote`](crate::Remote), and of which contract.

use schemars::{Schema, SchemaGenerator, generate::SchemaSettings, json_schema};
use serde::Deserialize as _;

use super::Description;

/// The `format` of a [`Remote`](crate::Remote) in a schema is this text, followed by the name of the contract.
pub const REMOTE_FORMAT: &str = "qmesh-remote:";
/// The keyword under which the schema of a reference has the description of its contract.
pub(super) const CONTRACT: &str = "x-qmesh-contract";

/// Where a description stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Level {
    Outermost,
    /// Within the schema of a reference.
    Nested,
}

impl Level {
    /// The settings of a generator for this level. A generator has no place for values of its user. So the nested
    /// level is marked by the lack of a meta-schema, which no description names anyway.
    pub(super) fn settings(self) -> SchemaSettings {
        SchemaSettings::draft2020_12()
            .with(|settings| drop(settings.meta_schema.take_if(|_| self == Self::Nested)))
    }

    fn of(generator: &SchemaGenerator) -> Self {
        if generator.settings().meta_schema.is_some() { Self::Outermost } else { Self::Nested }
    }
}

impl Description {
    /// The contract of this name, if a type of this description is a [`Remote`](crate::Remote) of it.
    ///
    /// No node need serve that contract, so its description is part of this one. The contracts of its own
    /// references are only named there.
    #[must_use]
    pub fn remote_contract(&self, name: &str) -> Option<Self> {
        let format = format!("{REMOTE_FORMAT}{name}");
        let schema = self.definitions.values().find(|schema| schema["format"] == format.as_str())?;
        Self::deserialize(schema.get(CONTRACT)?).ok()
    }
}

/// The schema of a reference to the contract `name`. `describe` is not called for a contract within another, so that a
/// contract can have references to itself.
pub(crate) fn schema(name: &str, generator: &SchemaGenerator, describe: fn() -> Description) -> Schema {
    let mut schema = json_schema!({
        "description": format!("A reference to an endpoint of `{name}`. Pass the text on unchanged."),
        "type": "string",
        "format": format!("{REMOTE_FORMAT}{name}"),
    });
    if Level::of(generator) == Level::Outermost {
        let contract = serde_json::to_value(describe()).expect("a description has a form in JSON");
        schema.insert(CONTRACT.to_owned(), contract);
    }
    schema
}
