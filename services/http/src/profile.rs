//! What the mesh knows about an application: its routes, the meaning of its statuses, and its sessions.

mod openapi;

use std::str::FromStr;

use serde::Deserialize;
use serde_json::Value;

use crate::{contract::VERBS, statuses::Statuses, sticky::Sticky};

/// Maximum length of a route's name.
const NAME_BYTES_MAX: usize = 100;

/// The routes of an application, the meaning of its statuses, and its sessions. It deserializes from the file of
/// `qmesh expose --routes`.
///
/// ```
/// use qmesh_http::{Profile, Route, Sticky};
///
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let profile = Profile::new()
///     .route(Route::new("order").method("GET").path("/orders/{id}"))
///     .route("admin=/admin/*".parse()?)
///     .fail_on("429,5xx".parse()?)
///     .sticky(Sticky::OwnCookie);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Profile {
    #[serde(rename = "route")]
    pub(crate) routes: Vec<Route>,
    /// The operations of OpenAPI documents. They get the requests that none of `routes` matches.
    #[serde(skip)]
    pub(crate) operations: Vec<Route>,
    pub(crate) fail_on: Option<Statuses>,
    pub(crate) retry_on: Option<Statuses>,
    pub(crate) sticky: Option<Sticky>,
}

/// Requests that have a name of their own in rules, in the policy and in telemetry.
///
/// Its text is `NAME=METHODS PATH`, such as `order=GET|PUT /orders/{id}`, or `NAME=PATH` for all methods.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Route {
    pub(crate) name: String,
    #[serde(default)]
    pub(crate) methods: Vec<String>,
    #[serde(default)]
    pub(crate) paths: Vec<String>,
    pub(crate) idempotent: Option<bool>,
    pub(crate) fail_on: Option<Statuses>,
    pub(crate) retry_on: Option<Statuses>,
}

/// The error for an invalid route, or an invalid OpenAPI document.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ProfileError(pub(crate) String);

impl Profile {
    /// A profile without routes, in which a request is named by its method alone.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a route. Of several that match a request, the one with the more specific path applies.
    ///
    /// A route without paths changes the settings of the [operation](Self::openapi) with its name.
    #[must_use]
    pub fn route(mut self, route: Route) -> Self {
        self.routes.push(route);
        self
    }

    /// Adds a route for each operation of an OpenAPI 3 or Swagger 2 document, named by its `operationId` in snake
    /// case. They get the requests that no other route matches. `base` replaces the path of the document's servers.
    ///
    /// # Errors
    /// The document has no operations, or refers to another file.
    pub fn openapi(mut self, document: &Value, base: Option<&str>) -> Result<Self, ProfileError> {
        openapi::add_operations(&mut self.operations, document, base).map_err(ProfileError)?;
        Ok(self)
    }

    /// Sets the statuses that count as failures, for ejection, canaries and telemetry. The default is 500 to 599 without
    /// 501 and 505, and gRPC's `UNKNOWN`, `INTERNAL`, `UNAVAILABLE` and `DATA_LOSS`.
    #[must_use]
    pub fn fail_on(self, statuses: Statuses) -> Self {
        Self { fail_on: Some(statuses), ..self }
    }

    /// Sets the statuses after which an [idempotent](Route::idempotent) request is sent to one other instance (default:
    /// those that fail, or none with [sticky sessions](Self::sticky)). A response with `Retry-After` never is.
    #[must_use]
    pub fn retry_on(self, statuses: Statuses) -> Self {
        Self { retry_on: Some(statuses), ..self }
    }

    /// Keeps the requests of a session at one instance.
    #[must_use]
    pub fn sticky(self, sticky: Sticky) -> Self {
        Self { sticky: Some(sticky), ..self }
    }
}

impl Route {
    /// A route with a name of lowercase letters, digits and `_`.
    #[must_use]
    pub fn new(name: impl Into<String>) -> Self {
        let (methods, paths, idempotent, fail_on, retry_on) = Default::default();
        Self { name: name.into(), methods, paths, idempotent, fail_on, retry_on }
    }

    /// Adds a method (default: all). GET includes HEAD.
    #[must_use]
    pub fn method(mut self, method: impl Into<String>) -> Self {
        self.methods.push(method.into());
        self
    }

    /// Adds a path. `{name}` stands for a segment or a part of one, and a final `/*` for the rest of the path, if any.
    #[must_use]
    pub fn path(mut self, pattern: impl Into<String>) -> Self {
        self.paths.push(pattern.into());
        self
    }

    /// Sets whether a request may run twice, so that it can be retried (default: for GET, HEAD and OPTIONS).
    #[must_use]
    pub fn idempotent(self, is_idempotent: bool) -> Self {
        Self { idempotent: Some(is_idempotent), ..self }
    }

    /// Replaces [`Profile::fail_on`] for this route.
    #[must_use]
    pub fn fail_on(self, statuses: Statuses) -> Self {
        Self { fail_on: Some(statuses), ..self }
    }

    /// Replaces [`Profile::retry_on`] for this route.
    #[must_use]
    pub fn retry_on(self, statuses: Statuses) -> Self {
        Self { retry_on: Some(statuses), ..self }
    }
}

impl FromStr for Route {
    type Err = ProfileError;

    fn from_str(text: &str) -> Result<Self, ProfileError> {
        let parts =
            text.split_once('=').and_then(|(name, rest)| Some((name, rest.split_at(rest.find('/')?))));
        let Some((name, (methods, path))) = parts else {
            return Err(ProfileError(
                "write NAME=METHOD PATH or NAME=PATH, as in 'order=GET /orders/{id}'".into(),
            ));
        };
        let methods = methods.split(['|', ',', ' ']).filter(|method| !method.is_empty());
        Ok(methods.fold(Self::new(name.trim()), Self::method).path(path.trim_end()))
    }
}

pub(crate) fn check_name(name: &str) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
    if name.is_empty() || name.len() > NAME_BYTES_MAX || !name.bytes().all(is_allowed) {
        Err(format!("a name has up to {NAME_BYTES_MAX} lowercase letters, digits and `_`"))
    } else if VERBS.contains(&name) {
        Err("rules use this name for all requests of a method; choose another".to_owned())
    } else {
        Ok(())
    }
}
