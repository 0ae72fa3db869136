//! Fuzz targets: one function for each decoder of this crate. The module exists only in tests and with the
//! feature `__fuzzing`, which is for `fuzz/` alone.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _};
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request,
    header::{CONTENT_LENGTH, COOKIE, TRANSFER_ENCODING, UPGRADE},
};

use crate::{
    body::{Body, Start},
    framing::Framing,
    headers,
    profile::Profile,
    routes::{Table, directory::Announced},
    sites::Sites,
    statuses::Statuses,
    sticky::{Origin, Sticky},
    url::ServerUrl,
    websocket::Position,
    wire,
};

/// A request or response from another node. What is accepted survives another hop unchanged.
pub fn http_message(bytes: &[u8]) {
    assert_eq!(websocket_position(bytes, usize::MAX), websocket_position(bytes, 3));
    let request = |bytes| {
        let (head, body) = wire::decode_request(bytes, None)?.into_parts();
        let (body, length) = (whole(body), headers::content_length(&head.headers));
        assert!(length.is_none_or(|length| length == body.data.len() as u64));
        let encoded = wire::encode_request(&head, &body);
        Some((encoded, (head.method, head.uri, head.headers, body.data, body.trailers)))
    };
    if let Some((encoded, parts)) = request(Bytes::copy_from_slice(bytes)) {
        assert_eq!(request(encoded).map(|(_, again)| again), Some(parts));
    }
    let response = |bytes| {
        let (mut head, body) = wire::decode_response(bytes, None)?.into_parts();
        let body = whole(body);
        let encoded = wire::encode_response(&head, &body);
        let wire::Interim(interim) = head.extensions.remove().unwrap_or_default();
        Some((encoded, (interim, head.status, head.headers, body.data, body.trailers)))
    };
    if let Some((encoded, parts)) = response(Bytes::copy_from_slice(bytes)) {
        assert_eq!(response(encoded).map(|(_, again)| again), Some(parts));
    }
}

/// The header lines of a client. No header of the mesh and no ambiguous framing passes.
pub fn http_headers(bytes: &[u8]) {
    let framing = |bytes: &[u8], piece_bytes| {
        let mut framing = Framing::default();
        bytes.chunks(piece_bytes).for_each(|piece| framing.read(piece));
        framing
    };
    assert_eq!(framing(bytes, usize::MAX), framing(bytes, 3));
    let (mut request, mut head) = (Request::new(()), b"POST / HTTP/1.1\r\n".to_vec());
    for line in bytes.split(|byte| *byte == b'\n').take(headers::HEADERS_MAX) {
        let Some(colon) = line.iter().position(|byte| *byte == b':') else { continue };
        if let Ok(name) = HeaderName::from_bytes(&line[..colon])
            && let Ok(value) = HeaderValue::from_bytes(line[colon + 1..].trim_ascii())
        {
            request.headers_mut().append(name, value);
            head.extend([line, b"\r\n"].concat());
        }
    }
    let has_both =
        [CONTENT_LENGTH, TRANSFER_ENCODING].iter().all(|name| request.headers().contains_key(name));
    assert!(!has_both || framing(&head, usize::MAX).is_ambiguous());

    let passes = |sites: Sites, is_default_port| sites.check(&request, is_default_port).is_ok();
    assert!(passes(Sites(vec!["*".to_owned()]), true));
    assert!(passes(Sites::default(), false) || !passes(Sites::default(), true));

    let fields = request.headers_mut();
    let (is_upgrade, has_coding) =
        (headers::asks_for_upgrade(fields), fields.contains_key(TRANSFER_ENCODING));
    assert!(has_coding || !headers::has_other_coding(fields));
    headers::keep_end_to_end(fields, is_upgrade);
    assert!(!fields.keys().any(|name| name.as_str().replace('_', "-").starts_with("qmesh-")));
    assert!(!fields.contains_key(TRANSFER_ENCODING));
    assert!(!(has_coding && fields.contains_key(CONTENT_LENGTH)));
    assert_eq!((fields.contains_key(UPGRADE), headers::asks_for_upgrade(fields)), (is_upgrade, is_upgrade));
}

/// The URL of a server. It reads back as it is printed.
pub fn http_url(bytes: &[u8]) {
    if let Ok(url) = String::from_utf8_lossy(bytes).parse::<ServerUrl>() {
        assert!(!url.host().contains(['/', '@']));
        assert_eq!(url.to_string().parse(), Ok(url));
    }
}

/// An OpenAPI document or an announced table. Or lines with routes and settings, and then a path.
pub fn http_routes(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let document = serde_json::from_str(&text).unwrap_or_default();
    let _invalid = (Announced::read(&text), Profile::new().openapi(&document, None).map(Table::new));
    let (lines, path) = text.rsplit_once('\n').unwrap_or(("", &text));
    let mut headers = HeaderMap::new();
    headers.extend(HeaderValue::from_bytes(path.as_bytes()).map(|cookies| (COOKIE, cookies)));
    for line in lines.lines() {
        let _invalid = line.parse::<Statuses>();
        if let Ok(sticky) = line.parse::<Sticky>() {
            sticky.read("web", &headers, Origin { node: "", peer: None });
            assert_eq!(sticky.to_string().parse(), Ok(sticky));
        }
    }
    let profile = lines.lines().filter_map(|line| line.parse().ok()).fold(Profile::new(), Profile::route);
    let Ok(table) = Table::new(profile) else { return };
    let reach =
        |path: &str| Some(BTreeSet::from_iter(table.reach(0, &Method::GET, path, &HeaderMap::new())?.all()));
    // Another spelling never hides a route.
    let Some(reached) = reach(path).filter(|_| path.starts_with('/') && !path.contains("/.")) else { return };
    for prefix in ["/.", "/a/.."] {
        assert!(
            reach(&format!("{prefix}{path}")).is_none_or(|it| it.is_superset(&reached)),
            "{prefix}{path}"
        );
    }
}

/// Reads the body of an upgraded connection in pieces.
fn websocket_position(bytes: &[u8], piece_bytes: usize) -> Position {
    let mut position = Position::default();
    for mut piece in bytes.chunks(piece_bytes) {
        while !piece.is_empty() {
            piece = &piece[position.advance(piece)..];
        }
    }
    position
}

fn whole(body: Body) -> Start {
    let frames = body.frames().collect::<Vec<_>>().now_or_never().expect("the body is in its message");
    let mut start = Start::default();
    for frame in frames {
        match frame.expect("a body in a message is never cut").into_data() {
            Ok(data) => start.data = data,
            Err(frame) => start.trailers = frame.into_trailers().ok(),
        }
    }
    start
}

#[cfg(test)]
qmesh_test_support::fuzz_test! {
    "http_";
    http_headers: 128 << 10,
    http_message: 128 << 10,
    http_routes: 8 << 20,
    http_url: 16 << 10,
}
