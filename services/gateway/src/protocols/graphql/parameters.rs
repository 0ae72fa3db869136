//! Parses GraphQL request parameters from JSON or a URL query.

use std::collections::BTreeMap;

use async_graphql::{Name, Value};
use serde::{Deserialize, de::IgnoredAny};

use super::error::Error;

/// The parameters of a GraphQL request.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Parameters {
    pub(super) query: String,
    pub(super) operation_name: Option<String>,
    pub(super) variables: Option<BTreeMap<Name, Value>>,
    /// Parsed only to reject non-objects.
    #[serde(rename = "extensions")]
    _extensions: Option<BTreeMap<String, IgnoredAny>>,
}

impl Parameters {
    pub(super) fn from_json(json: &[u8]) -> Result<Self, Error> {
        const USAGE: &str = r#"send one object such as {"query": "{ services }", "variables": {}}"#;
        // Reject arrays explicitly, because serde would read the fields from an array too.
        if json.trim_ascii_start().starts_with(b"[") {
            return Err(Error::invalid(format!("batches are not supported: {USAGE}")));
        }
        serde_json::from_slice(json).map_err(|error| Error::invalid(format!("{error}: {USAGE}")))
    }

    pub(super) fn from_url(url_query: &str) -> Result<Self, Error> {
        let (mut query, mut operation_name, mut variables, mut extensions) = (None, None, None, None);
        for (name, value) in form_urlencoded::parse(url_query.as_bytes()) {
            let not_an_object = |error| Error::invalid(format!("`{name}` must be a JSON object: {error}"));
            match &*name {
                _ if value.is_empty() => {}
                "query" => query = Some(value.into_owned()),
                "operationName" => operation_name = Some(value.into_owned()),
                "variables" => variables = serde_json::from_str(&value).map_err(not_an_object)?,
                "extensions" => extensions = serde_json::from_str(&value).map_err(not_an_object)?,
                _ => {}
            }
        }
        let query = query.ok_or_else(|| Error::invalid("the URL has no query: add `?query={services}`"))?;
        Ok(Self { query, operation_name, variables, _extensions: extensions })
    }
}
