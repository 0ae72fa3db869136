//! Generates the OpenAPI 3.1 document for a gateway's HTTP/JSON API.

mod routes;

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};
use xxhash_rust::xxh3::xxh3_64;

use self::routes::Routes;
use crate::{
    Contract, Method,
    json_schema::{Schemas, docs_with_rust_only, with_description},
    types::Type,
};

const SCHEMAS: &str = "#/components/schemas/";
/// OpenAPI 3.1 cannot describe the items of a stream. This extension replaces the `itemSchema` keyword of
/// OpenAPI 3.2.
const ITEM_SCHEMA: &str = "x-oai-itemSchema";

/// The document for all methods of the contracts.
pub fn openapi(contracts: &[&Contract]) -> Value {
    document(contracts, |_, _| true, true)
}

/// The document for one caller. It contains only the methods that `allows` accepts, and the types that they
/// use.
pub fn openapi_of(contracts: &[&Contract], allows: impl Fn(&Contract, &Method) -> bool) -> Value {
    document(contracts, allows, false)
}

fn document(
    contracts: &[&Contract],
    allows: impl Fn(&Contract, &Method) -> bool,
    marks_rust_only: bool,
) -> Value {
    // If `marks_rust_only` is set, each contract's description also lists the methods that only Rust can
    // call.
    let (mut paths, mut definitions, mut tags) = (Map::new(), Map::new(), Vec::new());
    let mut routes = Routes::default();
    for contract in contracts {
        let name = contract.name().replace(|c: char| !c.is_ascii_alphanumeric() && !".-".contains(c), "_");
        let schemas = Schemas { contract, prefix: format!("{SCHEMAS}{name}.") };
        for method in contract.methods().iter().filter(|method| allows(contract, method)) {
            let path = format!("/{}/{}", contract.name(), method.pascal_name);
            let mut call = operation(&schemas, method, &method.answer);
            call["requestBody"] = request(&schemas, method);
            paths.entry(path).or_insert(Value::Null)["post"] = call;
            routes.add(&mut paths, &schemas, method);
        }
        definitions.extend(schemas.definitions().map(|(ty, schema)| (format!("{name}.{ty}"), schema)));
        let docs = if marks_rust_only { docs_with_rust_only(contract) } else { contract.docs().to_owned() };
        tags.push(with_description(json!({ "name": contract.name() }), &docs));
    }
    let paths = Value::Object(paths);
    let mut schemas = reachable(&paths, definitions);
    schemas.insert("Problem".to_owned(), problem());
    let title = if let [only] = contracts { only.name() } else { "qmesh" };
    // Contracts have no versions, so use a hash that changes when a method or a type does.
    let version = format!("{:016x}", xxh3_64(json!([&paths, &schemas]).to_string().as_bytes()));
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": title,
            "version": version,
            "description": "Integers of 64 bits and more are strings in answers. A request may also give them as numbers. \
                            The header `qmesh-timeout-ms` limits the time of a call, `qmesh-key` names its key, and \
                            other headers are its metadata.",
        },
        "tags": tags,
        "paths": paths,
        // The empty entry makes the token optional, because a certificate or a rule can also identify a
        // caller.
        "security": [{ "bearer": [] }, {}],
        "components": {
            "schemas": schemas,
            "securitySchemes": { "bearer": { "type": "http", "scheme": "bearer" } },
        },
    })
}

/// An operation without its request. `answer` is the type of the response body, or of its items.
fn operation(schemas: &Schemas<'_>, method: &Method, answer: &Type) -> Value {
    let service = schemas.contract.name();
    let mut problem = json!({ "$ref": format!("{SCHEMAS}Problem") });
    if let Some(error) = &method.error {
        problem = json!({ "allOf": [problem, { "properties": { "error": schemas.ty(error) } }] });
    }
    let (status, success) = success(method, &schemas.ty(answer), &problem);
    let operation = json!({
        "operationId": format!("{service}.{}", method.pascal_name),
        "tags": [service],
        "responses": {
            status: success,
            "default": {
                "description": "The call has failed, or the service has answered with its own error.",
                "content": { "application/problem+json": { "schema": problem } },
            },
        },
    });
    with_description(operation, &method.docs)
}

fn request(schemas: &Schemas<'_>, method: &Method) -> Value {
    let arguments = schemas.arguments(method);
    let Some(item) = &method.upload_item else {
        let required = method.parameters.fields.iter().any(|field| field.required);
        return json!({ "required": required, "content": { "application/json": { "schema": arguments } } });
    };
    let (description, line) = if method.opens_with_arguments {
        (
            "The first line has the arguments, and each later line has an item.",
            json!({ "anyOf": [arguments, schemas.ty(item)] }),
        )
    } else {
        ("Each line has an item.", schemas.ty(item))
    };
    json!({
        "description": description,
        "required": method.opens_with_arguments,
        "content": { "application/jsonl": { "schema": { "type": "string" }, ITEM_SCHEMA: line } },
    })
}

/// The status and the response of a call that succeeds.
fn success(method: &Method, answer: &Value, problem: &Value) -> (&'static str, Value) {
    if method.one_way {
        return (
            "202",
            json!({ "description": "The call was sent. There is no confirmation that it runs." }),
        );
    }
    if !method.download {
        return (
            "200",
            json!({ "description": "The answer.", "content": { "application/json": { "schema": answer } } }),
        );
    }
    let only = |key: &str, schema: &Value| json!({ "type": "object", "properties": { key: schema }, "required": [key] });
    let end = only("end", &json!({ "const": true }));
    let line = json!({ "oneOf": [only("item", answer), end, only("error", problem)] });
    let data = json!({ "type": "string", "contentMediaType": "application/json", "contentSchema": answer });
    let event = json!({ "anyOf": [only("data", &data), only("event", &json!({ "enum": ["end", "error", "trailers"] }))] });
    let response = json!({
        "description": "A stream. Its last line or event is `end`, or `error` with a problem.",
        "content": {
            "application/jsonl": { "schema": { "type": "string" }, ITEM_SCHEMA: line },
            "text/event-stream": { "schema": { "type": "string" }, ITEM_SCHEMA: event },
        },
    });
    ("200", response)
}

fn problem() -> Value {
    json!({
        "type": "object",
        "description": "Problem details (RFC 9457).",
        "required": ["type", "title", "status", "detail", "code", "reason"],
        "properties": {
            "type": { "type": "string" },
            "title": { "type": "string" },
            "status": { "type": "integer" },
            "detail": { "type": "string" },
            "code": { "type": "string", "description": "The status code of gRPC, such as ABORTED." },
            "reason": { "type": "string" },
            "outcome": {
                "type": "string",
                "enum": ["not_sent", "not_executed", "unknown"],
                "description": "Whether the call may have run. The service's own error has no outcome.",
            },
            "error": { "description": "The service's own error." },
            "details": {
                "type": "array",
                "description": "The error details of a gRPC server, such as google.rpc.BadRequest.",
                "items": {
                    "type": "object",
                    "required": ["type", "value"],
                    "properties": {
                        "type": { "type": "string" },
                        "value": { "type": "string", "description": "The Protobuf message, in Base64." },
                        "debug": { "description": "The message as JSON, if it has a standard type." },
                    },
                },
            },
        },
    })
}

/// The definitions that the paths reference, directly or transitively.
fn reachable(paths: &Value, mut definitions: Map<String, Value>) -> Map<String, Value> {
    let (mut queue, mut referenced) = (vec![paths], BTreeSet::new());
    while let Some(value) = queue.pop() {
        if let Some(name) = value["$ref"].as_str().and_then(|reference| reference.strip_prefix(SCHEMAS))
            && referenced.insert(name.to_owned())
        {
            queue.extend(definitions.get(name));
        }
        queue.extend(value.as_array().into_iter().flatten());
        queue.extend(value.as_object().into_iter().flat_map(Map::values));
    }
    definitions.retain(|name, _| referenced.contains(name));
    definitions
}
