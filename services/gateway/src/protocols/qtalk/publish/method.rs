//! The methods that a peer publishes, and their description for the mesh.

use std::str::FromStr;

use heck::ToSnakeCase as _;
use qmesh::description::{Description, MethodDescription, ParameterDescription, TypeDescription};
use qmesh_schema::Signature;
use serde::Deserialize;
use serde_json::{Value, json};

/// Maximum length of a published selector. Longer ones are rejected.
const SELECTOR_BYTES_MAX: usize = 256;
/// Maximum length of a method or parameter name. Longer ones are rejected.
const NAME_BYTES_MAX: usize = 64;
/// Maximum named parameters per method. A method with more is rejected.
const PARAMETERS_MAX: usize = 32;

/// The name of the parameter that holds all arguments of a method without named parameters.
pub(super) const ALL_ARGUMENTS: &str = "args";

/// A peer's function, published as a service method.
///
/// Parses from `[NAME=]SELECTOR[(PARAMETER, …)][:FLAG]…`, with the flags `idempotent`, `download`, `upload`
/// and `both`.
///
/// ```
/// use qmesh_gateway::qtalk::publish::PeerMethod;
///
/// let upper = PeerMethod::new("svc.Upper").parameters(["text"]).idempotent();
/// assert_eq!("upper=svc.Upper(text):idempotent".parse(), Ok(upper));
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct PeerMethod {
    pub(super) name: String,
    pub(super) selector: String,
    /// The parameter names. `None` if the method takes any arguments.
    pub(super) parameters: Option<Vec<String>>,
    pub(super) upload: bool,
    pub(super) download: bool,
    idempotent: bool,
}

/// An error in a method to be published.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MethodError {
    /// A method or parameter name is invalid.
    #[error(
        "{0:?} is not a valid method or parameter name: write up to {NAME_BYTES_MAX} letters, digits and `_`"
    )]
    Name(String),
    /// The selector of this method is too long.
    #[error("the selector of `{0}` has more than {SELECTOR_BYTES_MAX} bytes")]
    Selector(String),
    /// This method has too many parameters, or duplicate parameter names.
    #[error("`{0}` may have up to {PARAMETERS_MAX} parameters, each with a name of its own")]
    Parameters(String),
    /// The string or JSON is not a valid method.
    #[error("{0}")]
    Syntax(String),
}

/// A method as an object in the arguments of `qmesh.Publish`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct MethodObject {
    name: Option<String>,
    selector: Option<String>,
    params: Option<Vec<String>>,
    stream: Option<Streams>,
    idempotent: Option<bool>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Streams {
    Download,
    Upload,
    Both,
}

impl PeerMethod {
    /// Creates a method for the peer's function at `selector`. Its name is the selector's last segment in
    /// snake case: `svc.AddItem` becomes `add_item`. The method takes any arguments.
    pub fn new(selector: impl Into<String>) -> Self {
        let selector = selector.into();
        let name = mesh_name(selector.rsplit(['.', '/']).next().unwrap_or_default());
        Self { name, selector, parameters: None, upload: false, download: false, idempotent: false }
    }

    /// Renames the method. The name is converted to snake case.
    pub fn named(mut self, name: &str) -> Self {
        self.name = mesh_name(name);
        self
    }

    /// Names the parameters, in the order in which the peer takes them. Callers then use these names.
    pub fn parameters(mut self, names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.parameters = Some(names.into_iter().map(Into::into).collect());
        self
    }

    /// Declares that the method takes a stream: the peer responds with Continue, and reads frames until the
    /// half-close.
    pub const fn upload(mut self) -> Self {
        self.upload = true;
        self
    }

    /// Declares that the method returns a stream: the peer responds with Continue, and sends one frame per
    /// item.
    pub const fn download(mut self) -> Self {
        self.download = true;
        self
    }

    /// Declares that a call may safely run twice, so it may be retried after an unknown outcome. Streaming
    /// calls are never retried.
    pub const fn idempotent(mut self) -> Self {
        self.idempotent = true;
        self
    }

    /// Binds a contract's method to the function at `selector`.
    pub(crate) fn of(method: &MethodDescription, selector: String) -> Self {
        Self {
            name: method.name.clone(),
            selector,
            parameters: Some(method.parameters.iter().map(|parameter| parameter.name.clone()).collect()),
            upload: method.upload.is_some(),
            download: method.download,
            idempotent: method.idempotent,
        }
    }

    /// Reads a method in the arguments of `qmesh.Publish`: a selector, or an object.
    pub(super) fn from_json(json: &str) -> Result<Self, MethodError> {
        const USAGE: &str = "a method must be a string, or an object with a name or a selector";
        if let Ok(selector) = serde_json::from_str::<String>(json) {
            return Ok(Self::new(selector));
        }
        let MethodObject { name, selector, params, stream, idempotent } = serde_json::from_str(json)
            .map_err(|error| MethodError::Syntax(format!("{USAGE}: {}", excerpt(&error.to_string(), 200))))?;
        let method = match (name, selector) {
            (Some(name), Some(selector)) => Self::new(selector).named(&name),
            (Some(only), None) | (None, Some(only)) => Self::new(only),
            (None, None) => return Err(MethodError::Syntax(USAGE.to_owned())),
        };
        Ok(Self {
            parameters: params,
            upload: matches!(stream, Some(Streams::Upload | Streams::Both)),
            download: matches!(stream, Some(Streams::Download | Streams::Both)),
            idempotent: idempotent.unwrap_or(false),
            ..method
        })
    }

    pub(super) fn check(&self) -> Result<(), MethodError> {
        let parameters = self.parameters.as_deref().unwrap_or_default();
        if let Some(invalid) = std::iter::once(&self.name).chain(parameters).find(|name| !is_name(name)) {
            return Err(MethodError::Name(excerpt(invalid, NAME_BYTES_MAX + 1)));
        }
        if self.selector.len() > SELECTOR_BYTES_MAX {
            return Err(MethodError::Selector(self.name.clone()));
        }
        let is_repeated = |(at, name): (usize, &String)| parameters[..at].contains(name);
        if parameters.len() > PARAMETERS_MAX || parameters.iter().enumerate().any(is_repeated) {
            return Err(MethodError::Parameters(self.name.clone()));
        }
        Ok(())
    }

    /// Describes the method as untyped: see [`RawServer::new`](qmesh::raw::RawServer::new).
    fn describe(&self) -> MethodDescription {
        let ty = |rust: &str, schema: Value| TypeDescription { rust: rust.to_owned(), schema: Some(schema) };
        let any = || ty("_", json!({}));
        let parameter = |name: &str, ty| ParameterDescription { name: name.to_owned(), ty };
        let parameters: Vec<_> = match &self.parameters {
            Some(names) => names.iter().map(|name| parameter(name, any())).collect(),
            None => vec![parameter(ALL_ARGUMENTS, ty("..", json!({"type": ["array", "null"], "items": {}})))],
        };
        let signature = Signature {
            name: &self.name,
            parameters: parameters.iter().map(|parameter| (&*parameter.name, &*parameter.ty.rust)).collect(),
            upload_item: self.upload.then_some("_"),
            answer: "_",
            download: self.download,
            one_way: false,
        };
        MethodDescription {
            signature: signature.to_string(),
            name: self.name.clone(),
            docs: String::new(),
            parameters,
            upload: self.upload.then(any),
            answer: any(),
            error: Some(ty("String", json!({"type": "string"}))),
            download: self.download,
            one_way: false,
            idempotent: self.idempotent && !self.upload && !self.download,
            // Assume side effects, because a peer cannot declare a function read-only.
            exclusive: true,
        }
    }
}

/// The description of a service with these methods. It leaves out the selectors, which may differ between
/// peers.
pub(super) fn description(service: &str, methods: &[PeerMethod]) -> Description {
    Description {
        service: service.to_owned(),
        docs: "The functions of a qtalk peer.".to_owned(),
        methods: methods.iter().map(PeerMethod::describe).collect(),
        ..Description::default()
    }
}

/// Converts a name to snake case. An invalid name is left unchanged, and rejected later.
fn mesh_name(name: &str) -> String {
    let has_capitals = name.contains(|character: char| character.is_ascii_uppercase());
    if is_name(name) && has_capitals { name.to_snake_case() } else { name.to_owned() }
}

fn is_name(text: &str) -> bool {
    text.len() <= NAME_BYTES_MAX
        && text.starts_with(|first: char| !first.is_ascii_digit())
        && text.chars().all(|character| character.is_ascii_alphanumeric() || character == '_')
}

/// Truncates a peer's string for an error message.
pub(super) fn excerpt(text: &str, bytes: usize) -> String {
    text[..text.floor_char_boundary(bytes)].to_owned()
}

// === impl PeerMethod ===

impl FromStr for PeerMethod {
    type Err = MethodError;

    fn from_str(text: &str) -> Result<Self, MethodError> {
        let invalid = |what: &str| {
            MethodError::Syntax(format!("{what}; write a method like `svc.Add(a,b):idempotent`"))
        };
        let mut parts = text.split(':').map(str::trim);
        let head = parts.next().unwrap_or_default();
        let (head, list) = head.split_once('(').map_or((head, None), |(head, list)| (head, Some(list)));
        let mut method = head
            .split_once('=')
            .map_or_else(|| Self::new(head), |(name, selector)| Self::new(selector).named(name));
        if let Some(list) = list {
            let list =
                list.strip_suffix(')').ok_or_else(|| invalid("the parameters do not end with `)`"))?.trim();
            method = method.parameters(list.split(',').filter(|_| !list.is_empty()).map(str::trim));
        }
        for flag in parts {
            method = match flag {
                "idempotent" => method.idempotent(),
                "download" => method.download(),
                "upload" => method.upload(),
                "both" => method.upload().download(),
                _ => return Err(invalid("the flags are idempotent, download, upload and both")),
            };
        }
        method.check().map(|()| method)
    }
}

#[cfg(test)]
mod tests {
    use qmesh_test_support::seeded;

    use super::*;

    #[test]
    fn a_method_parses_the_same_from_a_string_and_from_json() {
        for (text, json, signature) in [
            ("svc.AddItem", r#""svc.AddItem""#, "add_item(args: ..) -> _"),
            ("svc.Upper", r#"{"selector":"svc.Upper"}"#, "upper(args: ..) -> _"),
            ("now()", r#"{"name":"now","params":[]}"#, "now() -> _"),
            (
                "Sum=/a/b( x, y ):idempotent",
                r#"{"name":"Sum","selector":"/a/b","params":["x","y"],"idempotent":true}"#,
                "sum(x: _, y: _) -> _",
            ),
            (
                "talk:both",
                r#"{"name":"talk","stream":"both"}"#,
                "talk(args: .., upload: Receiver<_>) -> Receiver<_>",
            ),
        ] {
            let method: PeerMethod = text.parse().unwrap();
            assert_eq!(PeerMethod::from_json(json).unwrap(), method);
            assert_eq!(method.describe().signature, signature);
        }
        for invalid in ["", "svc.", "a b", "a(x", "a(x,x)", "a(x,)", "a:fast", "1a", "a=b=c(ä)"] {
            assert!(invalid.parse::<PeerMethod>().is_err(), "{invalid}");
        }
    }

    #[test]
    fn any_string_parses_to_valid_names_or_fails() {
        seeded::run(&"[aB_1.=/(),: é]{0,16}(:both)?", |text| {
            if let Ok(method) = text.parse::<PeerMethod>() {
                assert!(
                    is_name(&method.name) && method.parameters.iter().flatten().all(|name| is_name(name))
                );
            }
        });
    }
}
