//! The gateway frames common unary calls itself, and must respond as `connectrpc` does.

use bytes::Bytes;
use http_body_util::Full;
use serde_json::json;

use super::{
    client::{frame, framed},
    probe::EventLog,
};
use crate::fixture::{Fixture, FullResponse, post};

const TRACE: (&str, &str) = ("traceparent", "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01");
const ACCEPTS_GZIP: (&str, &str) = ("grpc-accept-encoding", "identity, deflate, gzip");

/// Sends a request on both paths, asserts that the responses are equal, and returns one. A parameter in the
/// content type selects `connectrpc`.
async fn on_both_paths(
    fixture: &Fixture,
    method: &str,
    content_type: &str,
    headers: &[(&str, &str)],
    body: &Bytes,
) -> FullResponse {
    let send = async |content_type: &str| {
        let headers = [&[("content-type", content_type), ("te", "trailers"), TRACE], headers].concat();
        let request = post(&format!("/test.Probe/{method}"), &headers, Full::new(body.clone()));
        let mut response = FullResponse::read(Box::pin(fixture.http2(request)).await).await;
        response.headers.remove("date");
        response
    };
    let (own, general) = (send(content_type).await, send(&format!("{content_type}; a=b")).await);
    assert_eq!(
        (own.status, &own.headers, &own.body, &own.trailers),
        (general.status, &general.headers, &general.body, &general.trailers),
        "{method} {content_type} {headers:?}"
    );
    own
}

#[tokio::test]
async fn both_paths_give_the_same_responses() {
    let (fixture, _) = EventLog::start().await;
    let (json, empty) = ("application/grpc+json", frame(&json!({})));
    let requests = [
        ("Echo", "application/grpc", framed(0, b""), "0"),
        ("Echo", "application/grpc+proto", framed(0, b""), "0"),
        ("Echo", "application/grpc", framed(0, b"\xff"), "3"),
        ("Echo", json, frame(&json!({"text": "a".repeat(50_000)})), "0"),
        ("Look", json, empty.clone(), "0"),
        ("Fail", json, frame(&json!({"code": 5, "text": "50 % süß"})), "5"),
        ("Fail", json, frame(&json!({"code": 9, "text": "no", "hasHeader": true})), "9"),
        ("Echo", json, Bytes::new(), "12"),
        ("Echo", json, [&empty[..], &empty[..]].concat().into(), "12"),
        ("Echo", json, empty.slice(..6), "3"),
        ("Echo", json, framed(1, b"{}"), "13"),
    ];
    let header_sets: [&[_]; 5] = [
        &[],
        &[("tenant", "blue"), ("grpc-timeout", "30S"), ("grpc-encoding", "identity")],
        &[("grpc-timeout", "soon")],
        &[("grpc-accept-encoding", "deflate")],
        &[ACCEPTS_GZIP],
    ];
    for (method, content_type, body, status) in &requests {
        for headers in header_sets {
            let response = Box::pin(on_both_paths(&fixture, method, content_type, headers, body)).await;
            assert_eq!(response.header("grpc-status"), *status, "{method} {headers:?}: {response:?}");
        }
    }
}

#[tokio::test]
async fn both_paths_compress_if_the_handler_asks_and_the_client_accepts() {
    let (fixture, _) = EventLog::start().await;
    let (asks, body) = (("respond-with", "gzip"), frame(&json!({})));
    let prefers_zstd = ("grpc-accept-encoding", "zstd,gzip");
    let cases =
        [(&[asks, ACCEPTS_GZIP][..], 1), (&[asks, prefers_zstd], 1), (&[asks], 0), (&[ACCEPTS_GZIP], 0)];
    for (headers, flags) in cases {
        let response =
            Box::pin(on_both_paths(&fixture, "Look", "application/grpc+json", headers, &body)).await;
        assert_eq!(response.body[0], flags, "{headers:?}");
    }
}
