//! Published HTTP services: their places, their callers, and what their servers see.

mod app;
mod streams;

use qmesh::Rules;
use qmesh_gateway::{Callers, Gateway};
use serde_json::json;

use self::app::{get, start};
use crate::fixture::{FullResponse, open_gateway};

const TOKENS: &str = "billing 5f1c0e7a9b3d4e2f8a6c";
const BILLING: (&str, &str) = ("authorization", "Bearer 5f1c0e7a9b3d4e2f8a6c");

fn allowing(calls: &str) -> Rules {
    Rules::new().allow(["*"], [calls]).unwrap()
}

fn outcome(response: &FullResponse) -> (u16, &str) {
    (response.status.as_u16(), response.header("qmesh-outcome"))
}

#[tokio::test]
async fn a_service_is_reached_at_its_prefixes_and_its_host() {
    let gateway = open_gateway().publish_http("orders", "/orders/v2/").publish_http("orders", "Shop.example");
    let (mesh, _) = start(gateway.file("/orders/own", "text/plain", "a file")).await;
    for (host, path, target, prefix) in [
        ("localhost", "/orders", "/", Some("/orders")),
        ("localhost", "/orders?x", "/?x", Some("/orders")),
        ("localhost", "/orders//a%2Fb/?token=1", "//a%2Fb/?token=1", Some("/orders")),
        ("localhost", "/orders/v2/7", "/7", Some("/orders/v2")),
        ("localhost", "/orders/v22", "/v22", Some("/orders")),
        ("shop.EXAMPLE:8080", "/orders/own", "/orders/own", None),
        ("shop.example", "/graphql", "/graphql", None),
    ] {
        let seen = mesh.get(path, &[("host", host)]).await.json();
        let found = ["target", "x-forwarded-prefix", "host", "x-forwarded-host"].map(|name| &seen[name]);
        assert_eq!(json!(found), json!([target, prefix, host, host]), "{seen}");
    }
    assert_eq!(mesh.get("/orders/own", &[]).await.text(), "a file");
    assert_eq!(mesh.get("/qmesh/health", &[("host", "shop.example")]).await.text(), "SERVING\n");
}

#[tokio::test]
async fn an_unpublished_service_is_neither_reached_nor_listed() {
    let (mesh, _) = start(open_gateway()).await;
    for refused in [mesh.get("/hidden/7", &[]).await, mesh.post("/hidden/post", "{}").await] {
        assert!(refused.status == 404 && refused.text().contains("--gateway-http"), "{refused:?}");
    }
    let fields = r#"{"query":"{ __schema { types { name fields { name } } } }"}"#;
    for listing in [mesh.get("/openapi.json", &[]).await, mesh.post("/graphql", fields).await] {
        let text = listing.text().to_lowercase();
        assert!(listing.status == 200 && !text.contains("hidden") && !text.contains("orders"), "{text}");
    }
}

#[tokio::test]
async fn an_invalid_publication_is_refused_with_its_reason() {
    let (mesh, _) = start(open_gateway()).await;
    let own = ["/", "/qmesh/socket", "/graphql", "/openapi.json", "/grpc.health.v1.Health", "/shop.Cart"];
    for (service, places, reason) in [
        ("orders", &own[..], "own paths"),
        ("orders", &["/a b", "/a?b", "/a//b", "/a/..", "/*"], "a prefix is made of"),
        ("orders", &["", "shop.example:80", "https://shop.example", "*.example"], "a host without a port"),
        ("orders", &["/taken/"], "another service"),
        ("orders/*", &["/api"], "a service's name"),
    ] {
        for place in places {
            let gateway = open_gateway().publish_http("other", "/taken").publish_http(service, *place);
            let error = gateway.listen(&mesh.front, ([127, 0, 0, 1], 0).into()).await.unwrap_err();
            assert!(error.to_string().contains(reason), "{place}: {error}");
        }
    }
    let error = open_gateway().publish_http("orders", "/api").open(&mesh.front, []).await.unwrap_err();
    assert!(error.to_string().contains("needs an HTTP port"), "{error}");
}

#[tokio::test]
async fn a_request_needs_a_name_and_a_rule_for_its_verb() {
    let gateway = Gateway::new(Callers::new().tokens(TOKENS).unwrap());
    let (mesh, _) = start(gateway.authorize_by(allowing("orders/get"))).await;
    assert_eq!(outcome(&mesh.get("/orders", &[]).await), (401, "not_sent"));
    assert_eq!(outcome(&mesh.post_with("/orders", &[BILLING], "{}").await), (403, "not_sent"));
    assert_eq!(outcome(&mesh.get("/orders", &[BILLING]).await), (200, ""));
    let disguised = mesh.get("/orders", &[BILLING, ("x-http-method-override", "DELETE")]).await;
    assert_eq!(outcome(&disguised), (403, "not_sent"));
}

#[tokio::test]
async fn the_server_gets_its_own_credentials_and_never_the_gateways() {
    let callers = Callers::new().tokens(TOKENS).unwrap().without_proof("anonymous").unwrap();
    let (mesh, _) = start(Gateway::new(callers).authorize_by(allowing("*"))).await;
    let (basic, own) = (("authorization", "Basic YTpi"), ("authorization", "Bearer own"));
    for (headers, caller, authorization) in [
        (&[BILLING][..], "client/billing", None),
        (&[BILLING, ("qmesh-server-authorization", own.1)], "client/billing", Some(own.1)),
        (&[basic], "client/anonymous", Some(basic.1)),
        (&[basic, BILLING], "client/anonymous", None),
    ] {
        let seen = mesh.get("/orders", headers).await.json();
        assert_eq!(
            json!([seen["qmesh-on-behalf-of"], seen["authorization"]]),
            json!([caller, authorization])
        );
    }
    assert_eq!(mesh.get("/orders", &[own]).await.status, 401);
    assert_eq!(mesh.get("/orders?token=own", &[]).await.status, 200);
    assert_eq!(mesh.get("/orders?token=5f1c0e7a9b3d4e2f8a6c", &[]).await.status, 400);

    let (without_tokens, _) = start(open_gateway()).await;
    assert_eq!(without_tokens.get("/orders", &[own]).await.json()["authorization"], own.1);
}

#[tokio::test]
async fn a_client_can_neither_forge_nor_remove_the_gateways_headers() {
    let (mesh, _) = start(open_gateway()).await;
    let names = "forwarded x-forwarded-for x_forwarded_for x-forwarded_host x-forwarded-port x-real-ip qmesh_caller hop";
    let mut headers: Vec<_> = names.split(' ').map(|name| (name, "forged")).collect();
    headers.extend([("connection", "hop, X-Forwarded-For"), ("qmesh-timeout-ms", "86400000")]);
    let seen = mesh.get("/orders", &headers).await.json();
    assert!(!seen.to_string().contains("forged"), "{seen}");
    assert_eq!([&seen["x-forwarded-for"], &seen["x-forwarded-proto"]], ["127.0.0.1", "http"]);
    assert!(seen["qmesh-timeout-ms"].as_str().unwrap().parse::<u32>().unwrap() < 700_000, "{seen}");
    let two_hosts = [("host", "localhost"), ("host", "other.example")];
    assert_eq!(outcome(&mesh.get("/orders", &two_hosts).await), (400, "not_sent"));
}

#[tokio::test]
async fn the_requests_of_other_sites_reach_the_service_unless_they_rebind_its_host() {
    let (mesh, _) = start(open_gateway().allow_origin("https://app.example")).await;
    let (foreign, page) = (("sec-fetch-site", "cross-site"), ("sec-fetch-dest", "document"));
    for (method, headers, status) in [
        ("GET", &[foreign, page][..], 200),
        ("GET", &[foreign, page, ("host", "other.example")], 403),
        ("GET", &[foreign, ("sec-fetch-dest", "script")], 200),
        ("POST", &[foreign, page, ("origin", "https://other.example")], 200),
        ("POST", &[foreign, page, ("origin", "null")], 200),
        ("POST", &[("sec-fetch-site", "same-origin"), page, ("origin", "null")], 200),
        ("POST", &[foreign, ("origin", "https://app.example")], 200),
    ] {
        let mut request = get("/orders/7", headers);
        *request.method_mut() = method.parse().unwrap();
        assert_eq!(mesh.send(request).await.status, status, "{method} {headers:?}");
    }
}

#[tokio::test]
async fn a_failure_has_its_outcome_but_not_its_cause() {
    let (mesh, _) = start(open_gateway().publish_http("absent", "/absent")).await;
    let failed = mesh.post("/orders/fail", "{}").await;
    assert_eq!(outcome(&failed), (502, "unknown"));
    assert!(failed.text().contains("(error id ") && !failed.text().contains("secret"), "{failed:?}");
    assert_eq!(outcome(&mesh.get("/absent", &[]).await), (503, "not_sent"));
}
