//! The OpenAPI operations of `google.api.http` rules.

use std::collections::{BTreeMap, VecDeque};

use prost_reflect::FieldDescriptor;
use serde_json::{Map, Value, json};

use super::{ITEM_SCHEMA, operation};
use crate::{
    HttpRule, Method,
    http_rules::{
        ANY_METHOD, FIELD_PATH_NAMES_MAX, FieldPath, fits_in_url, nested_message, template::Segment,
    },
    json_schema::{Schemas, with_description},
    names::Scope,
    types::{Field, Record, Type},
};

/// Maximum fields that are examined to list a route's query parameters, outermost first. The route also
/// accepts the parameters that are not listed.
const LISTED_FIELDS_MAX: usize = 512;
/// The HTTP methods that OpenAPI 3.1 can describe.
const HTTP_METHODS: [&str; 8] = ["get", "put", "post", "delete", "options", "head", "patch", "trace"];

/// The parameter names of each path, keyed by the path without them. OpenAPI forbids paths that differ only
/// in these names, so the first rule with a path chooses them.
#[derive(Default)]
pub(super) struct Routes(BTreeMap<String, BTreeMap<usize, String>>);

/// One rule of a method.
struct Route<'a> {
    schemas: &'a Schemas<'a>,
    method: &'a Method,
    rule: &'a HttpRule,
}

// === impl Routes ===

impl Routes {
    /// Adds an operation for each rule of a method, unless its path already has one for that HTTP method.
    pub(super) fn add(&mut self, paths: &mut Map<String, Value>, schemas: &Schemas<'_>, method: &Method) {
        for (index, rule) in method.http.rules().iter().enumerate() {
            let http_method = match rule.http_method() {
                ANY_METHOD if rule.body.is_some() => "post".to_owned(),
                ANY_METHOD => "get".to_owned(),
                named => named.to_ascii_lowercase(),
            };
            if !HTTP_METHODS.contains(&http_method.as_str()) {
                continue;
            }
            let (route, shape) = (Route { schemas, method, rule }, rule.template.write(|_| "*".to_owned()));
            let names = self.0.entry(shape).or_insert_with(|| route.parameter_names());
            let path = rule.template.write(|index| format!("{{{}}}", names[&index]));
            let slot = &mut paths.entry(path).or_insert(Value::Null)[&http_method];
            if slot.is_null() {
                *slot = route.operation(index + 1, names);
            }
        }
    }
}

// === impl Route ===

impl Route<'_> {
    /// Names each wildcard, by its index. A wildcard that is a whole variable is named after its field, and
    /// others after the preceding literal: `{name=shelves/*}` becomes `shelves/{shelvesId}`.
    fn parameter_names(&self) -> BTreeMap<usize, String> {
        let (segments, mut scope) = (&self.rule.template.segments, Scope::default());
        let wildcards = (0..segments.len()).filter(|&index| !matches!(segments[index], Segment::Literal(_)));
        let name = |index: usize| {
            let name = match (self.variable_at(index), segments[..index].last()) {
                (Some(field), _) => dotted(field),
                (None, Some(Segment::Literal(collection))) => format!("{collection}Id"),
                (None, _) => "segment".to_owned(),
            };
            (index, scope.take(&name.replace(|it: char| !it.is_ascii_alphanumeric() && it != '.', "_")))
        };
        wildcards.map(name).collect()
    }

    /// The field whose variable consists of exactly this segment.
    fn variable_at(&self, index: usize) -> Option<&FieldPath> {
        let mut variables = self.rule.template.variables.iter();
        Some(&self.rule.variables[variables.position(|variable| variable.segments == (index..index + 1))?])
    }

    fn operation(&self, number: usize, names: &BTreeMap<usize, String>) -> Value {
        let Self { schemas, method, rule } = self;
        let response = schemas.contract.types().record(&method.answer);
        let selected = self.field(response, &rule.response_body).map(|field| &field.ty);
        let mut operation = operation(schemas, method, selected.unwrap_or(&method.answer));
        let id = format!("{}.{}.route{number}", schemas.contract.name(), method.pascal_name);
        operation["operationId"] = id.into();
        operation["summary"] = rule.to_string().into();
        let in_path = names.iter().map(|(&index, name)| self.path_parameter(index, name));
        operation["parameters"] = in_path.chain(self.query_parameters()).collect();
        if let Some(body) = &rule.body {
            operation["requestBody"] = self.request_body(body);
        }
        operation
    }

    fn path_parameter(&self, index: usize, name: &str) -> Value {
        let field = self.variable_at(index).and_then(|path| self.field(self.request(), path));
        let schema = field.map_or_else(|| json!({ "type": "string" }), |field| self.non_null(&field.ty));
        let docs = match self.rule.template.segments[index] {
            Segment::Many => "Any number of segments. Do not encode the slashes between them.",
            _ => field.map_or("", |field| &field.docs),
        };
        with_description(json!({ "name": name, "in": "path", "required": true, "schema": schema }), docs)
    }

    fn query_parameters(&self) -> Vec<Value> {
        let mut queue: VecDeque<FieldPath> = self.rule.request.fields().map(|field| vec![field]).collect();
        let (mut parameters, mut queued) = (Vec::new(), queue.len());
        while let Some(path) = queue.pop_front() {
            let Some(last) = path.last().filter(|_| !self.rule.binds(&path)) else { continue };
            if let Some(message) = nested_message(last) {
                let is_recursive = path.iter().any(|field| *field.parent_message() == message);
                let room = if is_recursive || path.len() == FIELD_PATH_NAMES_MAX {
                    0
                } else {
                    LISTED_FIELDS_MAX.saturating_sub(queued)
                };
                queued += room.min(message.fields().len());
                queue.extend(message.fields().take(room).map(|field| [&path[..], &[field]].concat()));
            } else if let Some(field) = self.field(self.request(), &path).filter(|_| fits_in_url(last)) {
                let parameter =
                    json!({ "name": dotted(&path), "in": "query", "schema": self.non_null(&field.ty) });
                parameters.push(with_description(parameter, &field.docs));
            }
        }
        parameters
    }

    fn request_body(&self, path: &[FieldDescriptor]) -> Value {
        let Self { schemas, method, .. } = self;
        let schema = match (self.field(self.request(), path), &method.upload_item) {
            (Some(field), _) => self.non_null(&field.ty),
            (None, Some(item)) => schemas.ty(item),
            // A request of a well-known type is the only kind of required parameter.
            (None, None) => match &method.parameters.fields[..] {
                [value] if value.required => schemas.ty(&value.ty),
                _ => schemas.arguments(method),
            },
        };
        let mut content = json!({ "application/json": { "schema": schema } });
        if method.upload {
            content["application/jsonl"] = json!({ "schema": { "type": "string" }, ITEM_SCHEMA: schema });
        }
        json!({ "content": content })
    }

    /// The fields of the request message.
    fn request(&self) -> Option<&Record> {
        let item = self.method.upload_item.as_ref();
        item.map_or(Some(&self.method.parameters), |item| self.schemas.contract.types().record(item))
    }

    /// Finds a field in the type model. Returns `None` for the empty path.
    fn field<'r>(&'r self, record: Option<&'r Record>, path: &[FieldDescriptor]) -> Option<&'r Field> {
        let (first, rest) = path.split_first()?;
        let field = record?.fields.iter().find(|field| field.name == first.json_name())?;
        if rest.is_empty() {
            return Some(field);
        }
        self.field(self.schemas.contract.types().record(without_null(&field.ty)), rest)
    }

    fn non_null(&self, ty: &Type) -> Value {
        self.schemas.ty(without_null(ty))
    }
}

fn without_null(ty: &Type) -> &Type {
    if let Type::Optional(inner) = ty { inner } else { ty }
}

fn dotted(path: &[FieldDescriptor]) -> String {
    path.iter().map(FieldDescriptor::json_name).collect::<Vec<_>>().join(".")
}
