//! The changes to a request's head on its way to a published HTTP service.

use std::{net::IpAddr, time::Duration};

use http::{
    HeaderMap, HeaderValue, Request, Uri,
    header::{AUTHORIZATION, CONNECTION, Entry},
};
use qmesh_http::is_forwarding_header;
use qmesh_ingress::headers::{
    GRPC_TIMEOUT, SERVER_AUTHORIZATION, TIMEOUT, parse_grpc_timeout, parse_timeout,
};

use crate::{dispatch::access::bearer, http::origins};

/// Leaves only the credentials that are meant for the server. `owns_tokens` says whether bearer tokens are the
/// gateway's.
pub(super) fn set_authorization(headers: &mut HeaderMap, owns_tokens: bool) {
    if let Some(credentials) = headers.remove(SERVER_AUTHORIZATION) {
        headers.insert(AUTHORIZATION, credentials);
    } else if owns_tokens && headers.get_all(AUTHORIZATION).iter().any(|value| bearer(value).is_some()) {
        headers.remove(AUTHORIZATION);
    }
}

pub(super) fn limit_timeout(headers: &mut HeaderMap, limit: Duration) {
    let timeout = match headers.get(TIMEOUT) {
        Some(own) => own.to_str().ok().and_then(parse_timeout),
        None => headers.get(GRPC_TIMEOUT).and_then(|it| parse_grpc_timeout(it.as_bytes())),
    };
    if timeout.is_some_and(|timeout| timeout > limit) {
        headers.insert(TIMEOUT, u64::try_from(limit.as_millis()).unwrap_or(u64::MAX).into());
    }
}

/// How a request has reached the gateway.
#[derive(Clone, Copy)]
pub(super) struct Arrival {
    pub(super) client: IpAddr,
    pub(super) is_plaintext: bool,
    pub(super) is_from_trusted_proxy: bool,
}

/// Replaces what the client claims about the request's way with what the gateway or a trusted proxy has seen.
pub(super) fn set_forwarded<B>(request: &mut Request<B>, arrival: Arrival, prefix: Option<&str>) {
    // A proxy that appends leaves the client's own claims at the front.
    let told = |name| {
        let last =
            request.headers().get_all(name).iter().next_back().filter(|_| arrival.is_from_trusted_proxy)?;
        last.to_str().ok()?.rsplit(',').next().map(str::trim).filter(|it| !it.is_empty())
    };
    let own_scheme = if arrival.is_plaintext { "http" } else { "https" };
    let outer_prefix = told("x-forwarded-prefix").unwrap_or_default().trim_end_matches('/');
    let seen = [
        ("x-forwarded-for", &*arrival.client.to_string()),
        ("x-forwarded-proto", told("x-forwarded-proto").unwrap_or(own_scheme)),
        ("x-forwarded-host", told("x-forwarded-host").unwrap_or_else(|| origins::authority(request))),
        ("x-forwarded-port", told("x-forwarded-port").unwrap_or_default()),
        ("x-forwarded-prefix", &[outer_prefix, prefix.unwrap_or_default()].concat()),
    ]
    .map(|(name, value)| {
        HeaderValue::from_bytes(value.as_bytes()).ok().filter(|it| !it.is_empty()).map(|it| (name, it))
    });
    let headers = request.headers_mut();
    let forged: Vec<_> = headers.keys().filter(|name| is_forwarding_header(name.as_str())).cloned().collect();
    for name in forged {
        headers.remove(name);
    }
    // The headers that `Connection` lists are removed later, so it must not list the gateway's.
    if let Entry::Occupied(values) = headers.entry(CONNECTION) {
        for value in values {
            let names = value.to_str().unwrap_or_default().split(',');
            let kept: Vec<_> = names.filter(|name| !is_forwarding_header(name.trim())).collect();
            *value = kept.join(",").try_into().expect("parts of a header value are valid");
        }
    }
    for (name, value) in seen.into_iter().flatten() {
        headers.insert(name, value);
    }
}

/// Removes the prefix that the path starts with.
pub(super) fn strip_prefix(uri: &mut Uri, prefix: &str) {
    let mut parts = std::mem::take(uri).into_parts();
    let rest =
        parts.path_and_query.as_ref().and_then(|it| it.as_str().strip_prefix(prefix)).unwrap_or_default();
    let target = ["/", rest.strip_prefix('/').unwrap_or(rest)].concat();
    parts.path_and_query = Some(target.try_into().expect("the end of a path is a valid path"));
    *uri = Uri::from_parts(parts).expect("only the path has changed");
}
