//! Reads routes from an OpenAPI 3 or Swagger 2 document.

use std::collections::BTreeSet;

use heck::ToSnakeCase as _;
use serde_json::Value;

use super::{NAME_BYTES_MAX, Route, check_name};

/// The keys of a path item that hold operations.
const METHODS: [&str; 9] = ["get", "head", "options", "post", "put", "patch", "delete", "trace", "query"];
/// The part of a name's length that is left for the number of a duplicate.
const SUFFIX_BYTES: usize = 8;

/// `base` replaces the paths of the document's servers.
pub(super) fn add_operations(
    routes: &mut Vec<Route>,
    document: &Value,
    base: Option<&str>,
) -> Result<(), String> {
    let (mut names, before) = (BTreeSet::from_iter(routes.iter().map(|it| it.name.clone())), routes.len());
    let items = document["paths"].as_object().into_iter().flatten();
    for (path, item) in items.filter(|(path, _)| path.starts_with('/')) {
        let item = resolve(document, item)?;
        for (method, operation) in METHODS.iter().filter_map(|method| Some((*method, item.get(method)?))) {
            let bases =
                base.map_or_else(|| bases(document, [operation, item]), |base| [base.to_owned()].into());
            // Some documents tell operations apart by a query or a fragment.
            let path = path.split(['?', '#']).next().unwrap_or_default();
            let paths = bases.iter().map(|base| pattern(&format!("{base}/{path}")));
            let route = Route::new(unique(&mut names, &name(operation, method, path))).method(method);
            routes.push(paths.fold(route, Route::path));
        }
    }
    if routes.len() == before {
        return Err("the OpenAPI document has no operations under `paths`".to_owned());
    }
    Ok(())
}

fn resolve<'a>(document: &'a Value, item: &'a Value) -> Result<&'a Value, String> {
    let Some(reference) = item["$ref"].as_str() else { return Ok(item) };
    let pointer =
        reference.strip_prefix('#').map(|it| percent_encoding::percent_decode_str(it).decode_utf8_lossy());
    let found = pointer.and_then(|it| document.pointer(&it)).filter(|it| it.get("$ref").is_none());
    found.ok_or_else(|| {
        format!("the OpenAPI document does not contain {reference:?}; bundle it into one file")
    })
}

/// The paths of the nearest list of servers.
fn bases(document: &Value, nearer: [&Value; 2]) -> BTreeSet<String> {
    let mut lists = nearer.into_iter().chain([document]).filter_map(|it| it["servers"].as_array());
    match lists.find(|servers| !servers.is_empty()) {
        Some(servers) => servers.iter().map(base_of).collect(),
        None => [document["basePath"].as_str().unwrap_or_default().to_owned()].into(),
    }
}

fn base_of(server: &Value) -> String {
    let url = server["url"].as_str().unwrap_or_default();
    let mut filled = String::new();
    for (index, part) in url.split(['{', '}']).enumerate() {
        let is_variable = index % 2 == 1;
        filled.push_str(if is_variable {
            server["variables"][part]["default"].as_str().unwrap_or("*")
        } else {
            part
        });
    }
    match filled.split_once("//").filter(|(scheme, _)| !scheme.contains('/')) {
        Some((_, rest)) => rest.split_once('/').map_or("", |(_host, path)| path).to_owned(),
        None => filled,
    }
}

/// Drops empty and dot segments, and escapes what a route would take for its own syntax.
fn pattern(path: &str) -> String {
    let mut pattern = String::new();
    for segment in path.split('/').filter(|segment| !matches!(*segment, "" | ".")) {
        let (escape, rest) = match segment.split_at_checked(1) {
            Some((":", rest)) => ("%3A", rest),
            Some(("<", rest)) => ("%3C", rest),
            _ => ("", segment),
        };
        pattern.extend(["/", escape, rest]);
    }
    pattern + if path.ends_with('/') { "/" } else { "" }
}

fn name(operation: &Value, method: &str, path: &str) -> String {
    let snake = |text: &str| {
        let mut name = text.replace(|it: char| !it.is_ascii(), " ").to_snake_case();
        name.truncate(NAME_BYTES_MAX - SUFFIX_BYTES);
        name
    };
    let by_id = operation["operationId"].as_str().map(snake).filter(|name| check_name(name).is_ok());
    let by_path = || Some(snake(&format!("{method} {path}"))).filter(|name| name != method);
    by_id.or_else(by_path).unwrap_or_else(|| format!("{method}_root"))
}

/// Two operations must not share a name, since a rule for one would allow both.
fn unique(names: &mut BTreeSet<String>, name: &str) -> String {
    let numbered = (2..).map(|number: usize| format!("{name}_{number}"));
    let free = std::iter::once(name.to_owned()).chain(numbered).find(|name| !names.contains(name));
    let free = free.expect("the numbers do not end");
    names.insert(free.clone());
    free
}
