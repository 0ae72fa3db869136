//! HTTP with JSON: values, errors, streams and the OpenAPI document.

use bytes::Bytes;
use http::StatusCode;
use http_body::Frame;
use http_body_util::{BodyExt as _, Full, StreamBody};
use serde_json::{Value, json};

use crate::fixture::{Fixture, FullResponse, eventually, post};

const LINES: [(&str, &str); 1] = [("content-type", "application/jsonl")];

fn item(id: u64, name: &str) -> Value {
    json!({ "id": id.to_string(), "name": name, "cents": "120" })
}

/// Parses the body of an HTTP response as JSON Lines.
fn lines(response: &FullResponse) -> Vec<Value> {
    response.text().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[tokio::test]
async fn values_round_trip() {
    let mesh = Fixture::cart().await;
    let sent = json!({
        "id": "18446744073709551615", "name": "a \"pear\"\n", "cents": "-9007199254740993", "size": "Large",
        "delivery": { "Post": { "address": "here" } }, "labels": { "colour": "green" }, "picture": "AP8=",
    });
    let added = mesh.post("/shop.Cart/AddItem", &json!({ "item": sent }).to_string()).await;
    assert_eq!(
        (added.status, added.text(), added.header("content-type")),
        (StatusCode::OK, "1", "application/json")
    );
    // A 64-bit integer is also accepted as a JSON number.
    assert_eq!(mesh.post("/shop.Cart/Item", r#"{"id":18446744073709551615}"#).await.json(), sent);
    let total =
        FullResponse::read(mesh.http2(post("/shop.Cart/Total", &[], Full::<Bytes>::default())).await).await;
    assert_eq!(total.text(), r#""-9007199254740993""#);

    assert_eq!(mesh.post("/shop.Cart/Clear", "{}").await.status, StatusCode::ACCEPTED);
    eventually("the cart is empty", async || mesh.post("/shop.Cart/Items", "{}").await.json() == json!([]))
        .await;
}

#[tokio::test]
async fn a_service_error_has_a_message_and_a_value_but_no_outcome() {
    let mesh = Fixture::cart().await;
    let aborted = mesh.post("/shop.Cart/AddItem", &json!({ "item": item(1, "") }).to_string()).await;
    assert_eq!(aborted.header("content-type"), "application/problem+json");
    let expected = json!({
        "type": "about:blank", "title": "Conflict", "status": 409, "detail": "an item needs a name",
        "code": "ABORTED", "reason": "service_error", "error": "Nameless",
    });
    assert_eq!((aborted.status, aborted.json()), (StatusCode::CONFLICT, expected));
    let missing = mesh.post("/shop.Cart/RemoveItem", r#"{"id":"7"}"#).await;
    assert_eq!(missing.status, StatusCode::NOT_FOUND);
    assert_eq!(
        (&missing.json()["code"], &missing.json()["error"]),
        (&json!("NOT_FOUND"), &json!({ "id": "7" }))
    );
}

#[tokio::test]
async fn an_invalid_request_gets_a_hint() {
    let mesh = Fixture::cart().await;
    let form = [("content-type", "application/x-www-form-urlencoded")];
    for (response, status, hint) in [
        (
            mesh.post("/shop.Cart/AddItem", r#"{"item":{"id":"x","name":"a","cents":1}}"#).await,
            400,
            "item.id",
        ),
        (mesh.post("/shop.Cart/AddItem", "{").await, 400, ""),
        (mesh.post("/shop.Cart/Item?id=1", "{}").await, 400, "in the body"),
        (mesh.post_with("/shop.Cart/Total", &[("qmesh-timeout-ms", "5s")], "{}").await, 400, "milliseconds"),
        (mesh.post("/shop.Cart/Add", "{}").await, 404, "AddItem, RemoveItem"),
        (mesh.post("/shop.Cart/Audit", "{}").await, 404, "derive `Describe` for Audit"),
        (mesh.get("/", &[]).await, 404, "/openapi.json"),
        (mesh.get("/shop.Cart/Total", &[]).await, 405, "POST"),
        (mesh.post_with("/shop.Cart/Total", &form, "{}").await, 415, "application/json"),
        (mesh.post("/shop.Cart/AddMany", "{}").await, 415, "application/jsonl"),
    ] {
        let problem = response.json();
        assert_eq!(
            (response.status.as_u16(), &problem["outcome"]),
            (status, &json!("not_sent")),
            "{problem}"
        );
        assert!(problem["detail"].as_str().unwrap().contains(hint), "{problem}");
    }
}

#[tokio::test]
async fn a_stream_is_sent_as_json_lines_or_server_sent_events() {
    let mesh = Fixture::cart().await;
    let arguments = r#"{"to":2,"every_ms":0}"#;
    let as_lines = mesh.post("/shop.Cart/Count", arguments).await;
    assert_eq!(as_lines.header("content-type"), "application/jsonl");
    assert_eq!(as_lines.text(), "{\"item\":1}\n{\"item\":2}\n{\"end\":true}\n");
    let as_events = mesh.post_with("/shop.Cart/Count", &[("accept", "text/event-stream")], arguments).await;
    assert_eq!(as_events.header("content-type"), "text/event-stream");
    assert_eq!(as_events.text(), "data: 1\n\ndata: 2\n\nevent: end\ndata: true\n\n");
}

#[tokio::test]
async fn an_upload_is_json_lines_and_an_error_names_the_invalid_line() {
    let mesh = Fixture::cart().await;
    let two = format!("{}\r\n\n{}", item(1, "pear"), item(2, "plum"));
    assert_eq!(mesh.post_with("/shop.Cart/AddMany", &LINES, &two).await.text(), "2");

    let wrong =
        mesh.post_with("/shop.Cart/AddMany", &LINES, &format!("{}\n[]\n", item(3, "fig"))).await.json();
    assert_eq!((&wrong["status"], &wrong["outcome"]), (&json!(400), &json!("unknown")), "{wrong}");
    assert!(wrong["detail"].as_str().unwrap().contains("item 2"), "{wrong}");

    let both = lines(&mesh.post_with("/shop.Cart/Discount", &LINES, "{\"percent\":10}\ntrue\n").await);
    assert_eq!(both.last().unwrap()["error"]["code"], "INVALID_ARGUMENT", "{both:?}");
}

#[tokio::test]
async fn both_directions_stream_at_once() {
    let mesh = Fixture::cart().await;
    let (sender, sent) = qmesh::stream::<Frame<Bytes>>(1);
    let line = |text: &'static str| sender.send(Frame::data(text.into()));
    line("{\"percent\":10}\n").await.unwrap();
    let mut body = mesh.http2(post("/shop.Cart/Discount", &LINES, StreamBody::new(sent))).await.into_body();
    for (price, reduced) in [("100\n", "{\"item\":\"90\"}\n"), ("\"200\"\n", "{\"item\":\"180\"}\n")] {
        line(price).await.unwrap();
        assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), reduced);
    }
    sender.finish();
    assert_eq!(body.collect().await.unwrap().to_bytes(), "{\"end\":true}\n");
}

#[tokio::test]
async fn the_last_line_of_a_stream_reports_a_node_failure() {
    let mesh = Fixture::cart().await;
    let response =
        mesh.http1(post("/shop.Cart/Count", &[], Full::from(r#"{"to":100000,"every_ms":10}"#))).await;
    drop(mesh.back);
    let last = lines(&FullResponse::read(response).await).pop().unwrap();
    assert_eq!(
        (&last["error"]["code"], &last["error"]["outcome"]),
        (&json!("UNKNOWN"), &json!("unknown")),
        "{last}"
    );
}

#[tokio::test]
async fn an_idle_stream_sends_keepalives() {
    qmesh_test_support::clock::run_while_idle(20);
    let mesh = Fixture::cart().await;
    let open = async |accept| {
        let request =
            post("/shop.Cart/Count", &[("accept", accept)], Full::from(r#"{"to":1,"every_ms":60000}"#));
        mesh.http1(request).await.into_body()
    };
    for (mut body, keepalive) in [(open("text/event-stream").await, ":\n\n"), (open("*/*").await, " ")] {
        assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap(), keepalive);
    }
}
