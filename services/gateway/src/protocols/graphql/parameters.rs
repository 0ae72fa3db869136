//! Parses GraphQL request parameters from JSON or a URL query.

use std::collections::BTreeMap;

use async_graphql::{Name, Value};
use qmesh::Code;
use qmesh_ingress::budget::{Account, Reservation, json_tree_bytes};
use serde::{Deserialize, de::IgnoredAny};

use super::error::Error;
use crate::dispatch::status::Status;

/// Maximum estimated memory for a request's parsed JSON, which is about 800,000 numbers. A larger request is
/// rejected without being parsed.
const PARSED_BYTES_MAX: usize = 128 << 20;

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
    /// The memory for the variables, until they are converted to arguments.
    #[serde(skip)]
    pub(super) reservation: Option<Reservation>,
}

/// The reason why a request's parameters were not read.
#[derive(Debug)]
pub(super) enum ParametersError {
    Invalid(Error),
    /// The parsed parameters would not fit into memory.
    Rejected(Status),
}

impl Parameters {
    pub(super) fn from_json(json: &[u8], account: &Account) -> Result<Self, ParametersError> {
        let reservation = Some(reserve(json_tree_bytes(json), account)?);
        Ok(Self { reservation, ..Self::parse_json(json).map_err(ParametersError::Invalid)? })
    }

    pub(super) fn from_url(url_query: &str, account: &Account) -> Result<Self, ParametersError> {
        let json = form_urlencoded::parse(url_query.as_bytes()).filter(|(name, _)| name != "query");
        let reservation =
            Some(reserve(json.map(|(_, value)| json_tree_bytes(value.as_bytes())).sum(), account)?);
        Ok(Self { reservation, ..Self::parse_url(url_query).map_err(ParametersError::Invalid)? })
    }

    fn parse_json(json: &[u8]) -> Result<Self, Error> {
        const USAGE: &str = r#"send one object such as {"query": "{ services }", "variables": {}}"#;
        // Reject arrays explicitly, because serde would read the fields from an array too.
        if json.trim_ascii_start().starts_with(b"[") {
            return Err(Error::invalid(format!("batches are not supported: {USAGE}")));
        }
        serde_json::from_slice(json).map_err(|error| Error::invalid(format!("{error}: {USAGE}")))
    }

    fn parse_url(url_query: &str) -> Result<Self, Error> {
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
        Ok(Self { query, operation_name, variables, _extensions: extensions, reservation: None })
    }
}

fn reserve(tree_bytes: usize, account: &Account) -> Result<Reservation, ParametersError> {
    if tree_bytes > PARSED_BYTES_MAX {
        let text = "the request has too many JSON values: send fewer at once";
        return Err(ParametersError::Rejected(Status::refusal(Code::ResourceExhausted, text)));
    }
    // Converting the variables to arguments builds a second tree.
    account.reserve(2 * tree_bytes).map_err(|why| ParametersError::Rejected(why.into()))
}
