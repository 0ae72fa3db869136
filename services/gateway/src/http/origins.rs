//! Blocks cross-site requests by `Host` and `Origin`, and implements CORS for allowed origins.

use std::net::IpAddr;

use http::{
    HeaderMap, HeaderValue, Method, Request, Response, StatusCode, Uri,
    header::{
        ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
        ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_HEADERS,
        ACCESS_CONTROL_REQUEST_METHOD, HOST, HeaderName, ORIGIN, REFERER, VARY,
    },
    uri::Authority,
};
use qmesh::Code;

use crate::{
    dispatch::{access::Peer, status::Status},
    http::body::{self, Body},
};

/// The path of the OpenAPI document. Pages of other sites may link to it.
pub(crate) const OPENAPI_PATH: &str = "/openapi.json";
const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
const SEC_FETCH_DEST: HeaderName = HeaderName::from_static("sec-fetch-dest");
/// The response headers that cross-origin pages may read. The wildcard covers service metadata.
const EXPOSED_HEADERS: &str = "grpc-status, grpc-message, grpc-status-details-bin, \
                       grpc-retry-pushback-ms, grpc-encoding, \
                       connect-content-encoding, content-encoding, retry-after, *";

/// The origins whose pages may use the port, and the hosts that plaintext requests may name.
#[derive(Debug)]
pub(crate) struct Origins {
    /// The allowed origins, normalized to the form that browsers send.
    origins: Vec<String>,
    hosts: Vec<String>,
}

impl Origins {
    /// Parses the allowed origins and hosts.
    ///
    /// # Errors
    /// An origin or host name is invalid.
    pub(crate) fn new(origins: &[String], hosts: &[String]) -> Result<Self, String> {
        let mut allowed = Self { origins: Vec::new(), hosts: Vec::new() };
        for text in origins {
            let invalid = || {
                format!("`{text}` is not an origin: write a scheme and one host, as in https://shop.example")
            };
            let uri = text.to_ascii_lowercase().parse::<Uri>().map_err(|_no_uri| invalid())?;
            let (Some(scheme), Some(authority)) = (uri.scheme_str(), uri.authority()) else {
                return Err(invalid());
            };
            if uri.path() != "/" || uri.query().is_some() || text.contains(['*', '@', '#']) {
                return Err(invalid());
            }
            allowed.origins.push(format!("{scheme}://{}", without_default_port(scheme, authority.as_str())));
            allowed.hosts.push(authority.host().to_owned());
        }
        for text in hosts {
            let host = text.parse::<Authority>().ok().filter(|_| !text.contains(['*', '@']));
            let host = host
                .ok_or_else(|| format!("`{text}` is not a host name: write one, as in api.shop.example"))?;
            allowed.hosts.push(host.host().to_owned());
        }
        Ok(allowed)
    }

    /// Checks a request's host and origin. Returns the origin of an allowed cross-origin request.
    ///
    /// # Errors
    /// The request may be a cross-site request.
    pub(crate) fn check<B>(
        &self,
        request: &Request<B>,
        is_plaintext: bool,
    ) -> Result<Option<HeaderValue>, Status> {
        let (headers, authority) = (request.headers(), authority(request));
        self.check_host(authority, is_plaintext)?;
        let Some(origin) = headers.get(ORIGIN) else { return check_without_origin(request).map(|()| None) };
        if self.origins.iter().any(|allowed| origin == allowed) {
            return Ok(Some(origin.clone()));
        }
        // Go's WebSocket dialer appends a slash to the origin.
        let origin = origin.to_str().unwrap_or_default().trim_end_matches('/');
        // Accept `https` even on a plaintext connection, because a proxy on this host may have terminated
        // TLS.
        let is_same_origin = origin.split_once("://").is_some_and(|(scheme, host)| {
            (scheme == "https" || (scheme == "http" && is_plaintext))
                && host.eq_ignore_ascii_case(without_default_port(scheme, authority))
        });
        // A proxy may replace `Host`, as nginx does by default. The browser's own verdict then decides. Pages
        // cannot set that header, and a page with TLS cannot result from DNS rebinding.
        let is_proxied_page = origin.starts_with("https://")
            && headers.get(SEC_FETCH_SITE).is_some_and(|site| site == "same-origin");
        if is_same_origin || is_proxied_page {
            return Ok(None);
        }
        Err(refused(format!(
            "pages of `{origin}` may not use this port; allow the origin with --gateway-origin"
        )))
    }

    /// Like [`check`](Self::check), for a published HTTP service, which has its own rules for other sites. A browser
    /// presents a client certificate whatever page asks, and the application does not expect that. With one, other
    /// sites may therefore only link to its pages.
    pub(crate) fn check_published<B>(
        &self,
        request: &Request<B>,
        peer: &Peer,
    ) -> Result<Option<HeaderValue>, Status> {
        let headers = request.headers();
        let has = |name, value| headers.get::<HeaderName>(name).is_some_and(|found| found == value);
        let is_link = request.method() == Method::GET && has(SEC_FETCH_DEST, "document");
        // A referrer policy hides the origin of a page's own forms.
        let is_own_form = has(ORIGIN, "null") && has(SEC_FETCH_SITE, "same-origin");
        if peer.certificate.is_some()
            && !is_link
            && !is_own_form
            && !self.is_embedded_by_allowed_page(headers)
        {
            return self.check(request, peer.is_plaintext);
        }
        self.check_host(authority(request), peer.is_plaintext)?;
        Ok(headers
            .get(ORIGIN)
            .filter(|origin| self.origins.iter().any(|allowed| *origin == allowed))
            .cloned())
    }

    /// Images, scripts and frames have no `Origin`.
    fn is_embedded_by_allowed_page(&self, headers: &HeaderMap) -> bool {
        let page = headers.get(REFERER).filter(|_| !headers.contains_key(ORIGIN));
        let is_below = |origin: &String| page?.as_bytes().strip_prefix(origin.as_bytes())?.strip_prefix(b"/");
        self.origins.iter().any(|origin| is_below(origin).is_some())
    }

    fn check_host(&self, authority: &str, is_plaintext: bool) -> Result<(), Status> {
        // Check the host of plaintext requests to prevent DNS rebinding, in which a site points its own name
        // at 127.0.0.1. TLS requests need no check, because the browser would reject the certificate.
        if is_plaintext && !self.is_allowed_host(authority) {
            return Err(refused(format!(
                "this port accepts plaintext only for localhost and IP addresses, not for `{authority}`; \
                 behind a proxy, allow the name with --gateway-host"
            )));
        }
        Ok(())
    }

    fn is_allowed_host(&self, authority: &str) -> bool {
        let host = host(authority);
        let last_label = host.rsplit_once('.').map_or(host, |(_, last)| last);
        host.parse::<IpAddr>().is_ok()
            || last_label.eq_ignore_ascii_case("localhost")
            || self.hosts.iter().any(|allowed| allowed.eq_ignore_ascii_case(host))
    }
}

/// The host and port that a request names.
pub(crate) fn authority<B>(request: &Request<B>) -> &str {
    let in_header = || request.headers().get(HOST)?.to_str().ok();
    let in_uri = request.uri().authority().and_then(|authority| authority.as_str().rsplit('@').next());
    in_uri.or_else(in_header).unwrap_or_default()
}

/// The host of an authority, without brackets.
pub(crate) fn host(authority: &str) -> &str {
    match authority.strip_prefix('[') {
        Some(bracketed) => bracketed.split_once(']').map_or("", |(address, _port)| address),
        None => authority.split_once(':').map_or(authority, |(host, _port)| host),
    }
}

/// Rejects requests that another site's page triggers through an image, a script or a link. Browsers send no
/// `Origin` with these. A link to the OpenAPI document is harmless, and is allowed.
fn check_without_origin<B>(request: &Request<B>) -> Result<(), Status> {
    let headers = request.headers();
    let Some(site) = headers.get(SEC_FETCH_SITE) else { return Ok(()) };
    let is_link = || headers.get(SEC_FETCH_DEST).is_some_and(|target| target == "document");
    if site == "same-origin" || site == "none" || (is_link() && request.uri().path() == OPENAPI_PATH) {
        return Ok(());
    }
    Err(refused("a page of another site has made this request, and does not name its origin".to_owned()))
}

fn without_default_port<'a>(scheme: &str, authority: &'a str) -> &'a str {
    match scheme {
        "http" => authority.strip_suffix(":80"),
        "https" => authority.strip_suffix(":443"),
        _ => None,
    }
    .unwrap_or(authority)
}

fn refused(text: String) -> Status {
    Status::refusal(Code::PermissionDenied, text)
}

/// Returns the response to a CORS preflight request, or `None` for other requests.
pub(crate) fn preflight<B>(request: &Request<B>) -> Option<Response<Body>> {
    if request.method() != Method::OPTIONS || !request.headers().contains_key(ACCESS_CONTROL_REQUEST_METHOD) {
        return None;
    }
    let mut response = body::empty(StatusCode::NO_CONTENT);
    let headers = response.headers_mut();
    headers.insert(ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static("GET, POST, PUT, PATCH, DELETE"));
    // Allow all requested headers, because any header may be metadata. This includes the gRPC-Web and Connect
    // headers.
    if let Some(wanted) = request.headers().get(ACCESS_CONTROL_REQUEST_HEADERS) {
        headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, wanted.clone());
    }
    headers.insert(ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static("7200"));
    headers.append(VARY, HeaderValue::from_static("access-control-request-headers"));
    Some(response)
}

/// Whether a published service has answered with its own CORS rules.
pub(crate) fn has_own_rules<B>(response: &Response<B>, is_preflight: bool) -> bool {
    let has = |name| response.headers().contains_key::<HeaderName>(name);
    let allows_more = has(ACCESS_CONTROL_ALLOW_METHODS) || has(ACCESS_CONTROL_ALLOW_HEADERS);
    has(ACCESS_CONTROL_ALLOW_ORIGIN) && (!is_preflight || (response.status().is_success() && allows_more))
}

/// Lets the pages of an allowed origin read a response.
pub(crate) fn add_cors_headers(origin: HeaderValue, headers: &mut HeaderMap) {
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.append(ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static(EXPOSED_HEADERS));
    headers.append(VARY, HeaderValue::from_static("origin"));
}

/// Reads three words: an origin to allow, and the `Host` and `Origin` of a plaintext request.
///
/// # Panics
/// If the request is admitted with an origin that is neither allowed nor its own.
#[cfg(any(test, feature = "__fuzzing"))]
pub fn gateway_origins(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let mut words = text.split(' ');
    let [allowed, host, origin] = [(); 3].map(|()| words.next().unwrap_or_default());
    let origins =
        Origins::new(&[allowed.to_owned()], &[]).or_else(|_| Origins::new(&[], &[allowed.to_owned()]));
    let request = Request::get("/").header(HOST, host.as_bytes()).header(ORIGIN, origin.as_bytes()).body(());
    let (Ok(origins), Ok(request)) = (origins, request) else { return };
    let Ok(cross_origin) = origins.check(&request, true) else { return };
    let (scheme, _) = origin.split_once("://").expect("an admitted origin has a scheme");
    let expected = if cross_origin.is_some() { allowed.to_owned() } else { format!("{scheme}://{host}") };
    let (expected, origin) = (expected.to_ascii_lowercase(), origin.to_ascii_lowercase());
    let rest = expected.strip_prefix(origin.trim_end_matches('/')).map(|rest| rest.trim_matches('/'));
    assert!(matches!(rest, Some("" | ":80" | ":443")), "{text}");
}
