//! The contract that all HTTP services share: one method per verb. Routes are its submethods.

use std::sync::LazyLock;

use http::{HeaderMap, Method};
use qmesh::{
    NodeRef,
    description::{Description, MethodDescription},
};
use xxhash_rust::xxh3::xxh3_64;

/// The methods. Nodes recognize an HTTP service by their fingerprint, so the list must not change.
pub(crate) const VERBS: [&str; 8] = ["get", "head", "options", "post", "put", "patch", "delete", "other"];
/// The number of safe methods, which come first in [`VERBS`].
pub(crate) const SAFE_VERBS: usize = 3;
pub(crate) const OTHER: usize = VERBS.len() - 1;

static FINGERPRINT: LazyLock<u64> = LazyLock::new(|| {
    let mut signatures = VERBS.map(signature);
    signatures.sort_unstable();
    xxh3_64(signatures.join("\n").as_bytes())
});

/// Whether the directory lists an HTTP service with this name.
#[must_use]
pub fn is_http_service(node: &NodeRef, name: &str) -> bool {
    let snapshot = node.directory().snapshot();
    let mut offers = snapshot.endpoints(name).iter().filter_map(|record| record.service(name));
    offers.any(|offer| offer.fingerprint == *FINGERPRINT)
}

/// The name of a request's method in rules, traces and metrics: `get`, `head`, `options`, `post`, `put`, `patch`,
/// `delete`, or `other` for all the rest.
#[must_use]
pub fn method_name(method: &Method) -> &'static str {
    VERBS[verb(method)]
}

/// The [names](method_name) of the methods that a request asks for in headers such as `X-HTTP-Method-Override`.
/// Some servers obey those, so rules must allow them too.
pub fn method_overrides(headers: &HeaderMap) -> impl Iterator<Item = &'static str> {
    overrides(headers).map(|method| method_name(&method))
}

/// The verb that a request calls. An unsafe override replaces a safe method, which would be retried and hedged.
pub(crate) fn called_verb(method: &Method, headers: &HeaderMap) -> usize {
    let own = verb(method);
    let mut verbs = overrides(headers).map(|method| verb(&method));
    if own < SAFE_VERBS { verbs.find(|verb| *verb >= SAFE_VERBS).unwrap_or(own) } else { own }
}

pub(crate) fn overrides(headers: &HeaderMap) -> impl Iterator<Item = Method> {
    let values = headers.iter().filter(|(name, _)| is_override(name.as_str()));
    let methods = values.flat_map(|(_, value)| value.as_bytes().split(|byte| *byte == b','));
    methods.filter_map(|method| Method::from_bytes(method.trim_ascii()).ok())
}

pub(crate) fn is_override(name: &str) -> bool {
    name.contains("method")
        && matches!(
            &*name.replace('_', "-"),
            "x-http-method-override" | "x-http-method" | "x-method-override"
        )
}

/// The index in [`VERBS`]. Case is ignored, because some servers take `delete` for `DELETE`.
pub(crate) fn verb(method: &Method) -> usize {
    VERBS.iter().position(|verb| verb.eq_ignore_ascii_case(method.as_str())).unwrap_or(OTHER)
}

pub(crate) fn signature(verb: &str) -> String {
    format!("{verb}(request: HttpRequest) -> HttpResponse")
}

/// `methods` has the name, the documentation and the idempotence of each.
pub(crate) fn description<'a>(
    name: &str,
    methods: impl Iterator<Item = (&'a str, String, bool)>,
) -> Description {
    let method = |(name, docs, idempotent): (&str, _, _)| MethodDescription {
        name: name.to_owned(),
        signature: signature(name),
        docs,
        idempotent,
        ..MethodDescription::default()
    };
    let advice = format!("it is an HTTP service: use `qmesh forward {name}`, or publish it on a gateway");
    let methods = methods.map(method).collect();
    Description {
        service: name.to_owned(),
        docs: "An HTTP service.".to_owned(),
        methods,
        ..Description::default()
    }
    .with_marks(&[("internal", ""), ("advice", &advice)])
}
