//! Authorizes console requests from their headers alone. Sans-I/O.
//!
//! A console on a loopback address needs no token, but pages from other sites in the same browser can send
//! requests to it. Three checks block them. `Host` must name this host, which defeats DNS rebinding. `Origin`
//! and `Sec-Fetch-Site`, if present, must indicate the console's own pages. API requests must be
//! `application/json`, which a browser sends cross-site only after a CORS preflight, and the console never
//! grants one.

use std::net::{IpAddr, SocketAddr};

use hyper::{
    HeaderMap, StatusCode,
    header::{AUTHORIZATION, CONTENT_TYPE, HOST, HeaderName, ORIGIN},
};
use subtle::ConstantTimeEq as _;

use crate::console::Token;

/// The settings that requests are checked against.
#[derive(Clone, Debug)]
pub(super) struct Guard {
    /// The console's listen address.
    pub(super) address: SocketAddr,
    /// Without a token, any user on this host has access.
    pub(super) token: Option<Token>,
}

/// A rejected request: the status code and message to respond with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Refused(pub(super) StatusCode, pub(super) &'static str);

/// The rejection message for an unknown `Host`. Without a token, only the host name distinguishes the
/// console's pages from other sites.
const UNKNOWN_HOST: &str = "this is not a name of the console's host; a console that is reached by another name, as behind a \
                           proxy, needs a token: --console-token-file FILE";
/// The rejection message for a cross-origin request. The usual cause is not an attack but a proxy that puts
/// its own name in `Host`.
const CROSS_ORIGIN: &str = "only the console's own pages may send requests; a proxy in front of the console must forward the \
                       Host header unchanged; in nginx: proxy_set_header Host $http_host;";
const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
/// Names of this host that need no DNS lookup.
const LOOPBACK: [&str; 3] = ["127.0.0.1", "localhost", "[::1]"];

impl Guard {
    /// Checks a request for a static file. Static files hold no secrets, so they need no token.
    pub(super) fn check_page_request(&self, headers: &HeaderMap) -> Result<(), Refused> {
        let host = header_str(headers, &HOST).unwrap_or_default();
        // With a token, any host name is safe, because another site's page does not know the token.
        let is_allowed = self.token.is_some() || self.is_own_host(host);
        if is_allowed { Ok(()) } else { Err(Refused(StatusCode::FORBIDDEN, UNKNOWN_HOST)) }
    }

    /// Checks an API request.
    pub(super) fn check_api_request(&self, headers: &HeaderMap) -> Result<(), Refused> {
        self.check_page_request(headers)?;
        let cross_origin = Refused(StatusCode::FORBIDDEN, CROSS_ORIGIN);
        let host = header_str(headers, &HOST).unwrap_or_default();
        if let Some(origin) = headers.get(ORIGIN) {
            let origin = origin.to_str().unwrap_or_default();
            let origin = origin.strip_prefix("http://").or_else(|| origin.strip_prefix("https://"));
            if origin != Some(host) {
                return Err(cross_origin);
            }
        }
        if headers.get(FETCH_SITE).is_some_and(|site| site != "same-origin") {
            return Err(cross_origin);
        }
        if !header_str(headers, &CONTENT_TYPE).is_some_and(is_json) {
            return Err(Refused(
                StatusCode::UNSUPPORTED_MEDIA_TYPE,
                "the content type must be application/json",
            ));
        }
        self.check_token(headers)
    }

    fn check_token(&self, headers: &HeaderMap) -> Result<(), Refused> {
        let Some(Token(token)) = &self.token else { return Ok(()) };
        let given = header_str(headers, &AUTHORIZATION).and_then(|given| given.split_once(' '));
        let given = given.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("Bearer"));
        let given = given.map(|(_, token)| token.trim_start_matches(' '));
        let given = given.ok_or(Refused(StatusCode::UNAUTHORIZED, "a token is required"))?;
        if bool::from(given.as_bytes().ct_eq(token.as_bytes())) {
            Ok(())
        } else {
            Err(Refused(StatusCode::UNAUTHORIZED, "the token is incorrect"))
        }
    }

    /// Whether `host` is a loopback name or the listen address itself. Any port is accepted, because a
    /// tunnel such as `ssh -L` changes it, and DNS rebinding needs another name.
    fn is_own_host(&self, host: &str) -> bool {
        let listen_ip = match self.address.ip() {
            IpAddr::V4(ip) => ip.to_string(),
            IpAddr::V6(ip) => format!("[{ip}]"),
        };
        let name = host.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
        let name = name.map_or(host, |(name, _port)| name);
        LOOPBACK.into_iter().chain([&*listen_ip]).any(|own| own.eq_ignore_ascii_case(name))
    }
}

fn header_str<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

fn is_json(content_type: &str) -> bool {
    let essence = content_type.split(';').next().unwrap_or_default().trim();
    essence.eq_ignore_ascii_case("application/json")
}

/// Checks lines as the headers of an API request, with and without a token.
#[cfg(any(test, feature = "__fuzzing"))]
pub(crate) fn fuzz(bytes: &[u8]) {
    let lines = [HOST, CONTENT_TYPE, AUTHORIZATION, ORIGIN, FETCH_SITE]
        .into_iter()
        .zip(bytes.split(|it| *it == b'\n'));
    let headers: HeaderMap = lines.filter_map(|(name, line)| Some((name, line.try_into().ok()?))).collect();
    let admits =
        |token| Guard { address: ([127, 0, 0, 1], 1).into(), token }.check_api_request(&headers).is_ok();
    if admits(None) {
        let host = headers[HOST].to_str().expect("an admitted host is text").to_ascii_lowercase();
        let port = LOOPBACK.into_iter().find_map(|own| host.strip_prefix(own));
        assert!(port.is_some_and(|port| port.is_empty() || port.starts_with(':')), "{host}");
    }
    if admits(Some(Token("secret".into()))) {
        assert!(headers[AUTHORIZATION].as_bytes().ends_with(b" secret"));
    }
}

#[cfg(test)]
mod tests {
    use hyper::header::HeaderValue;

    use super::*;

    const SECRET: &str = "a-token-of-some-length";

    fn guard(token: Option<&str>) -> Guard {
        Guard { address: ([127, 0, 0, 1], 4242).into(), token: token.map(|token| Token(token.into())) }
    }

    fn header_map(fields: &[(&'static str, &str)]) -> HeaderMap {
        let field = |(name, value): &(&'static str, &str)| {
            (HeaderName::from_static(name), HeaderValue::from_bytes(value.as_bytes()).unwrap())
        };
        fields.iter().map(field).collect()
    }

    fn status(verdict: Result<(), Refused>) -> u16 {
        verdict.map_or_else(|refused| refused.0.as_u16(), |()| 200)
    }

    #[test]
    fn pages_are_served_only_for_local_host_names() {
        for (host, expected) in [
            ("127.0.0.1:4242", 200),
            ("localhost:4242", 200),
            ("LOCALHOST:4242", 200),
            ("[::1]:4242", 200),
            ("127.0.0.1", 200),
            ("localhost:9000", 200),
            ("[::1]", 200),
            ("localhost:evil.example", 403),
            ("127.0.0.2:4242", 403),
            ("127.0.0.1.evil.example:4242", 403),
            ("localhost.evil.example:4242", 403),
            ("evil.example:4242", 403),
            ("é:4242", 403),
            ("", 403),
        ] {
            assert_eq!(
                status(guard(None).check_page_request(&header_map(&[("host", host)]))),
                expected,
                "{host}"
            );
        }
        assert_eq!(
            status(guard(None).check_page_request(&header_map(&[]))),
            403,
            "the Host header is missing"
        );
        assert_eq!(
            status(guard(Some(SECRET)).check_page_request(&header_map(&[("host", "mesh.example")]))),
            200
        );
    }

    #[test]
    fn the_listen_address_is_accepted_as_host() {
        for (address, host, expected) in [
            ("127.0.0.2:4242", "127.0.0.2:4242", 200),
            ("127.0.0.2:4242", "localhost:4242", 200),
            ("127.0.0.2:4242", "127.0.0.3:4242", 403),
            ("127.0.0.2:4242", "127.0.0.2:4243", 200),
            ("127.0.0.2:80", "127.0.0.2", 200),
            ("[::1]:4242", "[::1]:4242", 200),
        ] {
            let guard = Guard { address: address.parse().unwrap(), token: None };
            assert_eq!(
                status(guard.check_page_request(&header_map(&[("host", host)]))),
                expected,
                "{host} on {address}"
            );
        }
    }

    #[test]
    fn a_query_must_be_same_origin_json() {
        let host = ("host", "127.0.0.1:4242");
        let json = ("content-type", "application/json; charset=utf-8");
        let verdict = |more: &[(&'static str, &str)]| {
            status(guard(None).check_api_request(&header_map(&[&[host], more].concat())))
        };
        assert_eq!(verdict(&[json]), 200, "non-browser clients send no Origin");
        assert_eq!(
            verdict(&[json, ("origin", "http://127.0.0.1:4242"), ("sec-fetch-site", "same-origin")]),
            200
        );
        for origin in ["null", "http://evil.example", "http://127.0.0.1:4243", "http://localhost:4242", ""] {
            assert_eq!(verdict(&[json, ("origin", origin)]), 403, "{origin}");
        }
        for site in ["cross-site", "same-site", "none"] {
            assert_eq!(verdict(&[json, ("sec-fetch-site", site)]), 403, "{site}");
        }
        for content_type in ["text/plain", "application/x-www-form-urlencoded", "application/jsonx", ""] {
            assert_eq!(verdict(&[("content-type", content_type)]), 415, "{content_type}");
        }
        assert_eq!(verdict(&[]), 415, "the Content-Type header is missing");
    }

    /// The proxy here is nginx, which by default replaces `Host` with the address in `proxy_pass`.
    #[test]
    fn a_rejection_behind_a_proxy_explains_the_host_header() {
        let request_headers = |host| {
            let origin = ("origin", "https://mesh.example");
            header_map(&[
                ("host", host),
                origin,
                ("content-type", "application/json"),
                ("authorization", "Bearer a-token-of-some-length"),
            ])
        };
        let Refused(status, why) =
            guard(Some(SECRET)).check_api_request(&request_headers("10.0.0.5:8080")).unwrap_err();
        assert!(status == 403 && why.contains("proxy_set_header Host $http_host;"), "{why}");
        assert_eq!(guard(Some(SECRET)).check_api_request(&request_headers("mesh.example")), Ok(()));
        let Refused(status, why) =
            guard(None).check_page_request(&request_headers("mesh.example")).unwrap_err();
        assert!(status == 403 && why.contains("--console-token-file"), "{why}");
    }

    #[test]
    fn the_whole_token_must_match() {
        let verdict = |authorization: Option<&str>| {
            let mut fields = vec![("host", "mesh.example"), ("content-type", "application/json")];
            fields.extend(authorization.map(|given| ("authorization", given)));
            status(guard(Some(SECRET)).check_api_request(&header_map(&fields)))
        };
        for right in ["Bearer", "bearer", "BEARER", "Bearer "] {
            assert_eq!(verdict(Some(&format!("{right} {SECRET}"))), 200, "{right}");
        }
        for wrong in [
            "Bearer a-token-of-some-lengt",
            "Bearer a-token-of-some-length2",
            "Bearer ",
            "Bearer",
            "Basic eA==",
            "Basic a-token-of-some-length",
            "Bearera-token-of-some-length",
            SECRET,
        ] {
            assert_eq!(verdict(Some(wrong)), 401, "{wrong}");
        }
        assert_eq!(verdict(None), 401);
    }
}
