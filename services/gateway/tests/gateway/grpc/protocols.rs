//! Metadata, compression, and behaviour specific to gRPC-Web and Connect.

use bytes::Bytes;
use connectrpc::CompressionRegistry;
use data_encoding::BASE64;
use http_body_util::Full;
use qmesh::{Code, Receiver};
use qmesh_gateway::Limits;
use serde_json::json;

use super::{
    client::{Call, frame, framed, gzipped},
    probe::EventLog,
};
use crate::fixture::{Fixture, open_gateway, post};

const ECHO: &str = "/test.Probe/Echo";
const CONNECT: (&str, &str) = ("connect-protocol-version", "1");

#[tokio::test]
async fn metadata_propagates_in_both_directions_and_the_trace_continues() {
    let (fixture, _) = EventLog::start().await;
    let headers = [
        ("tenant", "blue"),
        ("key-bin", "AAEC"),
        ("cookie", "secret"),
        ("traceparent", "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"),
    ];
    let mut call = Call::with(&fixture, "/test.Probe/Look", &headers, json!({})).await;
    let seen = json!({"tenant": "blue", "key-bin": "AAEC", "trace": "4bf92f3577b34da6a3ce929d0e0e4736"});
    assert_eq!(call.rest().await, [json!({"value": seen})]);
    assert!(call.headers["shelf"] == "high" && call.trailers["sum-bin"] == "q6ur");
    assert_eq!(call.headers.get_all("content-type").iter().collect::<Vec<_>>(), ["application/grpc+json"]);
}

#[tokio::test]
async fn a_grpc_response_is_compressed_only_if_its_request_was() {
    let (fixture, _) = EventLog::start().await;
    let (text, accepts_gzip) = ("a".repeat(5000), ("grpc-accept-encoding", "gzip"));
    let request = json!({"text": text});
    let calls = [
        (vec![accepts_gzip], frame(&request), false),
        (vec![accepts_gzip, ("grpc-encoding", "gzip")], gzipped(&request), true),
    ];
    for (headers, body, is_compressed) in calls {
        let mut call = Call::open(&fixture, ECHO, &headers, Receiver::of([body])).await;
        assert_eq!(call.rest().await, [json!({"value": text})]);
        assert_eq!(call.compressed, [is_compressed]);
    }
}

#[tokio::test]
async fn an_upload_may_use_every_advertised_encoding() {
    let (fixture, _) = EventLog::start().await;
    let (registry, item) = (CompressionRegistry::default(), json!({"value": "a"}).to_string());
    for encoding in registry.supported_encodings() {
        let item = framed(1, &registry.compress(encoding, item.as_bytes()).unwrap());
        let (headers, items) = ([("grpc-encoding", encoding)], Receiver::of([item.clone(), item]));
        let mut call = Call::open(&fixture, "/test.Probe/Tally", &headers, items).await;
        assert_eq!(call.rest().await, [json!({"value": 2})], "{encoding}");
    }
}

#[tokio::test]
async fn the_message_size_limit_applies_after_decompression() {
    let mut limits = Limits::default();
    limits.message_bytes_max = 1000;
    let (fixture, events) = EventLog::with_gateway(open_gateway().limits(limits)).await;
    let long = json!({"text": "a".repeat(50_000)});
    assert!(gzipped(&long).len() < 1000);
    for body in [gzipped(&long), frame(&long)] {
        let mut call = Call::open(&fixture, ECHO, &[("grpc-encoding", "gzip")], Receiver::of([body])).await;
        assert_eq!(call.error().await.code, Code::ResourceExhausted);
    }
    assert!(events.all().is_empty());
}

#[tokio::test]
async fn a_malformed_request_is_refused_and_reaches_no_handler() {
    let (fixture, events) = EventLog::start().await;
    let good = frame(&json!({}));
    let requests = [
        ("identity", vec![], Code::Unimplemented),
        ("identity", vec![good.clone(), good.clone()], Code::Unimplemented),
        ("brotli", vec![good.clone()], Code::Unimplemented),
        ("identity", vec![good.slice(..6)], Code::InvalidArgument),
        ("identity", vec![framed(0, b"{")], Code::InvalidArgument),
        ("gzip", vec![framed(1, b"{}")], Code::InvalidArgument),
    ];
    for (encoding, body, code) in requests {
        let refused = Call::open(&fixture, ECHO, &[("grpc-encoding", encoding)], Receiver::of(body))
            .await
            .error()
            .await;
        assert_eq!(refused.code, code, "{refused:?}");
    }
    assert!(events.all().is_empty());
}

#[tokio::test]
async fn grpc_web_as_text_is_the_same_in_base64() {
    let fixture = Fixture::cart().await;
    let (path, request) = ("/shop.Cart/Whoami", framed(0, b""));
    let binary = fixture
        .send(post(path, &[("content-type", "application/grpc-web")], Full::new(request.clone())))
        .await;
    let contains = |body: &[u8], part: &str| String::from_utf8_lossy(body).contains(part);
    assert!(
        contains(&binary.body, "client/anonymous") && contains(&binary.body, "grpc-status: 0"),
        "{binary:?}"
    );

    let as_text = [("content-type", "application/grpc-web-text")];
    let text = fixture.post_with(path, &as_text, &BASE64.encode(&request)).await;
    assert_eq!(text.header("content-type"), "application/grpc-web-text+proto");
    assert_eq!(Bytes::from(BASE64.decode(&text.body).unwrap()), binary.body);

    for (path, body, status) in
        [(path, "AAA", "grpc-status: 3"), ("/shop.Cart/AddMany", "", "grpc-status: 12")]
    {
        let refused = fixture.post_with(path, &as_text, body).await;
        assert!(contains(&BASE64.decode(&refused.body).unwrap(), status), "{refused:?}");
    }
}

#[tokio::test]
async fn connect_allows_get_only_for_read_only_idempotent_methods() {
    let (fixture, _) = EventLog::start().await;
    let query = "?connect=v1&encoding=json&message=%7B%22text%22%3A%22hi%22%7D";
    let response = fixture.get(&format!("{ECHO}{query}"), &[]).await;
    assert_eq!((response.json(), response.header("cache-control")), (json!({"value": "hi"}), "no-store"));
    for path in ["/shop.Cart/Clear", "/shop.Cart/Whoami", "/shop.Cart/List"] {
        assert_eq!(fixture.get(&format!("{path}{query}"), &[]).await.status, 405, "{path}");
    }
}

#[tokio::test]
async fn connect_reports_errors_as_json_and_rejects_unary_calls_of_streaming_methods() {
    let fixture = Fixture::cart().await;
    let missing = fixture.post_with("/shop.Cart/RemoveItem", &[CONNECT], r#"{"id":"7"}"#).await;
    assert_eq!((missing.status.as_u16(), &missing.json()["code"]), (404, &json!("not_found")));
    assert_eq!(missing.json()["details"][0]["type"], "google.rpc.ErrorInfo");
    for path in ["/shop.Cart/List", "/shop.Cart/AddMany"] {
        assert_eq!(fixture.post_with(path, &[CONNECT], "{}").await.json()["code"], "unimplemented", "{path}");
    }
}
