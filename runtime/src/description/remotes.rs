//! Marks a string in a description as a [`Remote`](crate::Remote) to a given contract.

use schemars::{Schema, SchemaGenerator, generate::SchemaSettings, json_schema};
use serde::Deserialize as _;

use super::Description;

/// The prefix of the schema `format` of a [`Remote`](crate::Remote). The contract's name follows it.
pub const REMOTE_FORMAT: &str = "qmesh-remote:";
/// The keyword under which a reference's schema embeds the description of its contract.
pub(super) const CONTRACT: &str = "x-qmesh-contract";

/// The nesting level of a description.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Level {
    Outermost,
    /// Within the schema of a reference.
    Nested,
}

impl Level {
    /// Returns the generator settings for this level. A generator cannot carry user data, so the nested level
    /// is marked by the absence of a meta-schema, which descriptions do not use.
    pub(super) fn settings(self) -> SchemaSettings {
        SchemaSettings::draft2020_12()
            .with(|settings| drop(settings.meta_schema.take_if(|_| self == Self::Nested)))
    }

    fn of(generator: &SchemaGenerator) -> Self {
        if generator.settings().meta_schema.is_some() { Self::Outermost } else { Self::Nested }
    }
}

impl Description {
    /// Returns the description of the named contract, if this description contains a
    /// [`Remote`](crate::Remote) to it.
    ///
    /// The contract's description is embedded because the contract may not be served by any node. References
    /// inside an embedded description only name their contracts, without describing them.
    #[must_use]
    pub fn remote_contract(&self, name: &str) -> Option<Self> {
        let format = format!("{REMOTE_FORMAT}{name}");
        let schema = self.definitions.values().find(|schema| schema["format"] == format.as_str())?;
        Self::deserialize(schema.get(CONTRACT)?).ok()
    }
}

/// Builds the schema of a reference to the contract `name`. `describe` is not called for a nested contract,
/// so that a contract can refer to itself.
pub(crate) fn schema(name: &str, generator: &SchemaGenerator, describe: fn() -> Description) -> Schema {
    let mut schema = json_schema!({
        "description": format!("A reference to an endpoint of `{name}`. Pass the text on unchanged."),
        "type": "string",
        "format": format!("{REMOTE_FORMAT}{name}"),
    });
    if Level::of(generator) == Level::Outermost {
        let contract = serde_json::to_value(describe()).expect("a description serializes to JSON");
        schema.insert(CONTRACT.to_owned(), contract);
    }
    schema
}
