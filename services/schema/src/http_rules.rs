//! The `google.api.http` option of a method: its HTTP routes, and the fields that they bind.

pub(crate) mod template;

use std::{cmp::Ordering, fmt};

use prost::Message as _;
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor, MethodDescriptor};

use self::template::{Segment, Template};
use crate::types::{Type, from_descriptors::well_known};

/// Maximum `google.api.http` rules per method. Further ones are not served.
const HTTP_RULES_MAX: usize = 128;
/// Maximum names in a field path of a rule or a URL, such as `book.author.name`. A longer path is rejected.
pub(crate) const FIELD_PATH_NAMES_MAX: usize = 32;
/// The method of a custom rule that accepts every HTTP method.
pub(crate) const ANY_METHOD: &str = "*";

/// The routes that a method declares with the option `google.api.http`.
#[derive(Clone, Debug, Default)]
pub struct HttpRules {
    rules: Vec<HttpRule>,
    problems: Vec<String>,
    is_main_rule_get: bool,
}

/// One route to a method. It is displayed as in `GET /v1/{name=books/*}`.
#[derive(Clone, Debug)]
pub struct HttpRule {
    pub(crate) http_method: String,
    path: String,
    pub(crate) template: Template,
    pub(crate) request: MessageDescriptor,
    /// The field of each of the template's variables.
    pub(crate) variables: Vec<FieldPath>,
    /// The field that the body holds, if the route takes a body.
    pub(crate) body: Option<FieldPath>,
    pub(crate) response_body: FieldPath,
}

/// The fields that lead from a message to a nested field. The empty path is the message itself.
pub(crate) type FieldPath = Vec<FieldDescriptor>;

/// `google.protobuf.MethodOptions`. The option is read by its number, because a server's reflection may omit
/// the file that defines it.
#[derive(prost::Message)]
struct Options {
    #[prost(message, optional, tag = "72295728")]
    http: Option<Declared>,
}

/// `google.api.HttpRule`.
#[derive(prost::Message)]
struct Declared {
    #[prost(string, optional, tag = "2")]
    get: Option<String>,
    #[prost(string, optional, tag = "3")]
    put: Option<String>,
    #[prost(string, optional, tag = "4")]
    post: Option<String>,
    #[prost(string, optional, tag = "5")]
    delete: Option<String>,
    #[prost(string, optional, tag = "6")]
    patch: Option<String>,
    #[prost(string, tag = "7")]
    body: String,
    #[prost(message, optional, tag = "8")]
    custom: Option<Custom>,
    #[prost(message, repeated, tag = "11")]
    additional_bindings: Vec<Self>,
    #[prost(string, tag = "12")]
    response_body: String,
}

/// `google.api.CustomHttpPattern`.
#[derive(prost::Message)]
struct Custom {
    #[prost(string, tag = "1")]
    kind: String,
    #[prost(string, tag = "2")]
    path: String,
}

// === impl HttpRules ===

impl HttpRules {
    /// Reads a method's rules. An invalid rule becomes one of the [`problems`](Self::problems), and does not
    /// affect the other rules or the method.
    pub fn of(method: &MethodDescriptor) -> Self {
        let mut read = Self::default();
        let first = match Options::decode(&method.options().encode_to_vec()[..]) {
            Ok(Options { http: Some(first) }) => first,
            Ok(Options { http: None }) => return read,
            Err(error) => {
                return Self { problems: vec![format!("the option is malformed: {error}")], ..read };
            }
        };
        read.is_main_rule_get = first.get.is_some();
        if first.additional_bindings.len() >= HTTP_RULES_MAX {
            read.problems.push(format!("only the first {HTTP_RULES_MAX} rules of a method are served"));
        }
        for declared in [&first].into_iter().chain(&first.additional_bindings).take(HTTP_RULES_MAX) {
            let Some((http_method, path)) = declared.pattern() else {
                read.problems.push("a rule has no path: set `get`, `post` or another method".to_owned());
                continue;
            };
            match HttpRule::new(http_method, path, declared, method) {
                Ok(rule) => read.rules.push(rule),
                Err(why) => read.problems.push(format!("{http_method:.20} {path:.200}: {why:.500}")),
            }
        }
        read
    }

    /// The valid rules: the main rule, and then its `additional_bindings`.
    pub fn rules(&self) -> &[HttpRule] {
        &self.rules
    }

    /// A description of each invalid rule.
    pub fn problems(&self) -> &[String] {
        &self.problems
    }

    /// Whether the main rule is a `get`, which declares that the method has no side effects.
    pub const fn is_main_rule_get(&self) -> bool {
        self.is_main_rule_get
    }

    /// Whether any valid rule is a `get`, including the `additional_bindings`.
    pub fn has_get(&self) -> bool {
        self.rules.iter().any(|rule| rule.http_method == "GET")
    }
}

// === impl HttpRule ===

impl HttpRule {
    fn new(
        http_method: &str,
        path: &str,
        declared: &Declared,
        method: &MethodDescriptor,
    ) -> Result<Self, String> {
        let is_name = !http_method.is_empty() && http_method.bytes().all(|byte| byte.is_ascii_alphabetic());
        if !is_name && http_method != ANY_METHOD {
            return Err("the kind of a custom rule must be an HTTP method or `*`".to_owned());
        }
        let (template, request) = (Template::parse(path).map_err(|why| why.to_string())?, method.input());
        let mut variables = Vec::new();
        for variable in &template.variables {
            let fields = find_field(&request, &variable.field)?;
            if !fields.last().is_some_and(|field| fits_in_url(field) && !field.is_list()) {
                return Err(format!(
                    "`{}` is repeated or a message, so a path cannot set it",
                    variable.field
                ));
            }
            if variables.contains(&fields) {
                return Err(format!("the path sets `{}` twice", variable.field));
            }
            variables.push(fields);
        }
        let part = |message: &MessageDescriptor, name: &str| match name {
            "" | "*" => Ok(FieldPath::new()),
            _ => find_field(message, name),
        };
        Ok(Self {
            http_method: http_method.to_ascii_uppercase(),
            path: path.to_owned(),
            template,
            variables,
            body: (!declared.body.is_empty()).then(|| part(&request, &declared.body)).transpose()?,
            response_body: part(&method.output(), &declared.response_body)?,
            request,
        })
    }

    /// The HTTP method, or `*` if the rule accepts all methods.
    pub fn http_method(&self) -> &str {
        &self.http_method
    }

    /// Whether the rule accepts this HTTP method.
    pub fn accepts(&self, http_method: &str) -> bool {
        self.http_method == http_method || self.http_method == ANY_METHOD
    }

    /// Whether the template matches a percent-encoded path.
    pub fn matches(&self, path: &str) -> bool {
        self.template.matches(path)
    }

    /// Whether the template's first segment is `*` or `**`.
    pub fn starts_with_wildcard(&self) -> bool {
        !matches!(self.template.segments[0], Segment::Literal(_))
    }

    /// Orders two rules that match the same request, the more specific one first. A verb takes precedence.
    /// Then, from left to right, a literal precedes `*`, which precedes `**`.
    pub fn compare_specificity(&self, other: &Self) -> Ordering {
        let by_verb = self.template.verb.is_none().cmp(&other.template.verb.is_none());
        by_verb
            .then_with(|| self.template.ranks().cmp(other.template.ranks()))
            .then_with(|| (self.http_method == ANY_METHOD).cmp(&(other.http_method == ANY_METHOD)))
    }

    /// The rule without its variables, as in `GET /v1/books/*`. Rules with equal patterns conflict.
    pub fn pattern(&self) -> String {
        let stars = |index: usize| if self.template.segments[index] == Segment::Many { "**" } else { "*" };
        format!("{} {}", self.http_method, self.template.write(|index| stars(index).to_owned()))
    }

    /// Whether the path or the body sets this field, so that a query parameter cannot.
    pub(crate) fn binds(&self, field: &[FieldDescriptor]) -> bool {
        self.variables.iter().chain(&self.body).any(|bound| field.starts_with(bound))
    }
}

impl fmt::Display for HttpRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.http_method, self.path)
    }
}

// === impl Declared ===

impl Declared {
    /// The HTTP method and the path template.
    fn pattern(&self) -> Option<(&str, &str)> {
        let Self { get, put, post, delete, patch, custom, .. } = self;
        let standard = [("GET", get), ("PUT", put), ("POST", post), ("DELETE", delete), ("PATCH", patch)];
        let standard = standard.into_iter().find_map(|(method, path)| Some((method, path.as_deref()?)));
        standard.or_else(|| custom.as_ref().map(|custom| (custom.kind.as_str(), custom.path.as_str())))
    }
}

/// Resolves a path such as `book.author_name`. A field can also have its JSON name.
pub(crate) fn find_field(message: &MessageDescriptor, path: &str) -> Result<FieldPath, String> {
    let (mut fields, mut next) = (FieldPath::new(), Some(message.clone()));
    for name in path.split('.') {
        let Some(message) = next.filter(|_| fields.len() < FIELD_PATH_NAMES_MAX) else {
            let parent = fields.last().map_or("", FieldDescriptor::name);
            return Err(format!("a URL cannot select fields within `{parent}`"));
        };
        let Some(field) = message.get_field_by_name(name).or_else(|| message.get_field_by_json_name(name))
        else {
            let known: Vec<_> = message.fields().map(|field| field.json_name().to_owned()).collect();
            let known = if known.is_empty() { "no fields".to_owned() } else { known.join(", ") };
            return Err(format!("unknown field `{:.60}`; {} has {known}", name, message.name()));
        };
        next = nested_message(&field);
        fields.push(field);
    }
    Ok(fields)
}

/// The field's type, if the field is a single message whose JSON is an object of its fields.
pub(crate) fn nested_message(field: &FieldDescriptor) -> Option<MessageDescriptor> {
    let Kind::Message(message) = field.kind() else { return None };
    (!field.is_list() && !field.is_map() && well_known(&message).is_none()).then_some(message)
}

/// Whether the JSON of the field, or of each of its items, is a string, a number or a Boolean.
pub(crate) fn fits_in_url(field: &FieldDescriptor) -> bool {
    let Kind::Message(message) = field.kind() else { return true };
    well_known(&message).is_some_and(|ty| !matches!(ty, Type::Map(..) | Type::List(..)))
}
