//! GraphQL errors, with the code and outcome in their extensions.

use async_graphql::{Pos, ServerError};
use connectrpc::ErrorDetail;
use qmesh::{Code, Outcome};
use serde::Serialize;
use serde_json::Value;

use crate::dispatch::status::Status;

/// Maximum validation errors reported for a document.
const ERRORS_MAX: usize = 16;

/// An entry of `errors`.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Error {
    message: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    locations: Vec<Pos>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    path: Vec<Value>,
    extensions: Box<Extensions>,
}

#[derive(Clone, Debug, Serialize)]
struct Extensions {
    code: &'static str,
    /// `None` if the method has run: the service returned an error, or its response cannot be sent.
    #[serde(skip_serializing_if = "Option::is_none")]
    outcome: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'static str>,
    /// The service's own error.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<Value>,
    /// The gRPC error details that the service attached.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    details: Vec<ErrorDetail>,
}

/// A request that was rejected before anything ran. Contains at least one error.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Refusal {
    pub(super) errors: Vec<Error>,
}

// === impl Error ===

impl Error {
    /// The request is invalid.
    pub(super) fn invalid(message: impl Into<String>) -> Self {
        Self::new(Code::InvalidArgument, Some(Outcome::NotSent), message.into())
    }

    /// The request exceeds a limit.
    pub(super) fn limit_exceeded(message: impl Into<String>) -> Self {
        Self::new(Code::ResourceExhausted, Some(Outcome::NotSent), message.into())
    }

    /// A method has returned, but its result cannot be sent.
    pub(super) fn unsendable_result(code: Code, message: impl Into<String>) -> Self {
        Self::new(code, None, message.into())
    }

    fn new(code: Code, outcome: Option<Outcome>, message: String) -> Self {
        let outcome = outcome.map(Outcome::name);
        let extensions = Box::new(Extensions {
            code: code.name(),
            outcome,
            reason: None,
            error: None,
            details: Vec::new(),
        });
        Self { message, locations: Vec::new(), path: Vec::new(), extensions }
    }

    /// Adds a location in the document.
    pub(super) fn at(mut self, position: Pos) -> Self {
        self.locations.push(position);
        self
    }

    /// Sets the path in the response.
    pub(super) fn with_path(self, path: Vec<Value>) -> Self {
        Self { path, ..self }
    }
}

impl From<&Status> for Error {
    fn from(status: &Status) -> Self {
        let mut error = Self::new(status.code, status.outcome, status.text.clone());
        error.extensions.reason = Some(status.reason);
        error.extensions.error = status.error.as_ref().and_then(|json| serde_json::from_slice(json).ok());
        error.extensions.details = status.error_details(0);
        error
    }
}

impl From<ServerError> for Error {
    fn from(error: ServerError) -> Self {
        Self { locations: error.locations, ..Self::invalid(error.message) }
    }
}

// === impl Refusal ===

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        Self { errors: vec![error] }
    }
}

impl From<Vec<ServerError>> for Refusal {
    fn from(errors: Vec<ServerError>) -> Self {
        Self { errors: errors.into_iter().take(ERRORS_MAX).map(Error::from).collect() }
    }
}
