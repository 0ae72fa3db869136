//! Authentication, and the rules that limit what a caller can see and call.

use http::StatusCode;
use http_body_util::Full;
use qmesh::{Rules, server::Decision};
use qmesh_gateway::{Callers, Gateway};
use serde_json::Value;

use crate::{
    basket::Basket,
    contract::CartServer,
    fixture::{Fixture, FullResponse, open_gateway, post, with_cart},
};

const BILLING: [(&str, &str); 1] = [("authorization", "Bearer 5f1c0e7a9b3d4e2f8a6c")];

fn callers() -> Callers {
    Callers::new().tokens("billing 5f1c0e7a9b3d4e2f8a6c").unwrap()
}

fn allow(caller: &str, calls: &[&str]) -> Rules {
    Rules::new().allow([caller], calls.iter().copied()).unwrap()
}

async fn paths(mesh: &Fixture, headers: &[(&str, &str)]) -> Vec<String> {
    let document = mesh.get("/openapi.json", headers).await.json();
    let mut paths: Vec<_> = document["paths"].as_object().unwrap().keys().cloned().collect();
    paths.sort();
    paths
}

#[tokio::test]
async fn a_token_identifies_its_caller_and_an_invalid_token_is_not_anonymous() {
    let gateway =
        Gateway::new(callers().without_proof("anonymous").unwrap()).authorize_by(allow("*", &["*"]));
    let mesh = Fixture::start(gateway, with_cart).await;
    assert_eq!(mesh.post_with("/shop.Cart/Whoami", &BILLING, "{}").await.json(), "client/billing");
    assert_eq!(mesh.post("/shop.Cart/Whoami", "{}").await.json(), "client/anonymous");
    for wrong in ["Bearer 5f1c0e7a9b3d4e2f8a6d", "Bearer"] {
        let refused = mesh.post_with("/shop.Cart/Whoami", &[("authorization", wrong)], "{}").await;
        assert_eq!(
            (refused.status, refused.header("www-authenticate")),
            (StatusCode::UNAUTHORIZED, "Bearer")
        );
    }
    let in_url = mesh.get("/openapi.json?access_token=5f1c0e7a9b3d4e2f8a6c", &[]).await;
    assert_eq!(in_url.status, StatusCode::BAD_REQUEST);
    assert!(!in_url.text().contains("5f1c"), "{in_url:?}");
}

#[tokio::test]
async fn without_a_rule_nothing_can_be_called_or_seen() {
    // The node's `authorize` function does not count as a rule that admits external callers, because it may
    // only be meant to exclude individual mesh members.
    let front = |node: qmesh::NodeBuilder| node.authorize(|_, _, _| Decision::Allow);
    let mesh = Fixture::start_with(Gateway::new(callers()), front, with_cart).await;
    assert_eq!(mesh.post("/shop.Cart/Total", "{}").await.status, StatusCode::UNAUTHORIZED);
    assert_eq!(mesh.get("/openapi.json", &[]).await.status, StatusCode::UNAUTHORIZED);
    assert_eq!(mesh.post_with("/shop.Cart/Total", &BILLING, "{}").await.status, StatusCode::FORBIDDEN);
    assert!(!mesh.get("/openapi.json", &BILLING).await.text().contains("Cart"));
    assert!(!mesh.post_with("/shop.Cart/Nothing", &BILLING, "{}").await.text().contains("Total"));
}

#[tokio::test]
async fn a_call_must_pass_the_gateway_node_and_service_rules() {
    let gateway =
        Gateway::new(callers()).authorize_by(allow("client/billing", &["*/total", "*/item", "*/whoami"]));
    let node_rules = allow("*", &["*"]).deny(["client/*"], ["*/item"]).unwrap();
    let service_rules = allow("*", &["*"]).deny(["client/billing"], ["*/whoami"]).unwrap();
    let cart = CartServer::new(Basket::default).authorize_by(service_rules);
    let mesh =
        Fixture::start_with(gateway, |node| node.authorize_by(node_rules), |node| node.serve(cart)).await;
    assert_eq!(paths(&mesh, &BILLING).await, ["/shop.Cart/Total", "/shop.Cart/Whoami"]);
    assert_eq!(mesh.post_with("/shop.Cart/Total", &BILLING, "{}").await.status, StatusCode::OK);
    for method in ["Items", "Item", "Whoami"] {
        let refused = mesh.post_with(&format!("/shop.Cart/{method}"), &BILLING, "{}").await;
        assert_eq!(refused.json()["code"], "PERMISSION_DENIED", "{method}");
    }
}

#[tokio::test]
async fn a_call_must_pass_each_set_of_the_gateways_rules() {
    let gateway = Gateway::new(callers()).authorize_by(allow("*", &["*/total", "*/item"]));
    let mesh = Fixture::start(gateway.authorize_by(allow("*", &["*/total", "*/whoami"])), with_cart).await;
    assert_eq!(paths(&mesh, &BILLING).await, ["/shop.Cart/Total"]);
}

#[tokio::test]
async fn a_rejection_does_not_reveal_whether_a_hidden_service_or_method_exists() {
    let gateway = Gateway::new(callers()).authorize_by(allow("client/billing", &["*/total", "*/new_total"]));
    let mesh = Fixture::start(gateway, with_cart).await;
    for protocol in [("accept", "*/*"), ("connect-protocol-version", "1")] {
        let send_request = async |path| mesh.post_with(path, &[BILLING[0], protocol], "{}").await;
        let hidden = send_request("/shop.Cart/Items").await;
        assert_eq!(hidden.status, StatusCode::FORBIDDEN);
        for (path, call_name) in [
            ("/shop.Cart/Other", "shop.Cart/other"),
            ("/shop.Cart/Audit", "shop.Cart/audit"),
            ("/shop.Till/Items", "shop.Till/items"),
        ] {
            let refused = send_request(path).await;
            assert_eq!(refused.status, hidden.status, "{path}");
            assert_eq!(refused.text(), hidden.text().replace("shop.Cart/items", call_name));
        }
        let allowed = send_request("/shop.Cart/NewTotal").await;
        assert!(allowed.text().to_lowercase().contains("unimplemented"), "{allowed:?}");
    }
}

#[tokio::test]
async fn changed_node_rules_apply_immediately_and_abort_streams() {
    let front = |node: qmesh::NodeBuilder| node.authorize_by(allow("*", &["*/count"]));
    let mesh = Fixture::start_with(Gateway::new(callers()), front, with_cart).await;
    let stream =
        mesh.http1(post("/shop.Cart/Count", &BILLING, Full::from(r#"{"to":9,"every_ms":60000}"#))).await;
    assert_eq!(stream.status(), StatusCode::OK);
    mesh.front.authorize_by(allow("*", &["*/total"]));
    assert_eq!(paths(&mesh, &BILLING).await, ["/shop.Cart/Total"]);
    let last: Value = FullResponse::read(stream).await.json();
    assert_eq!([&last["error"]["code"], &last["error"]["outcome"]], ["PERMISSION_DENIED", "unknown"]);
}

#[tokio::test]
async fn trust_loopback_grants_no_rights_to_callers_with_a_token() {
    let mesh = Fixture::start(Gateway::new(callers()).trust_loopback(), with_cart).await;
    assert_eq!(mesh.post("/shop.Cart/Whoami", "{}").await.json(), "client/anonymous");
    assert_eq!(mesh.post_with("/shop.Cart/Whoami", &BILLING, "{}").await.status, StatusCode::FORBIDDEN);
}

#[tokio::test]
async fn cross_site_requests_are_rejected() {
    let mesh = Fixture::start(open_gateway().allow_host("api.shop.example"), with_cart).await;
    let own_origin = format!("http://{}", mesh.address());
    let cases: [(&[(&str, &str)], u16); 15] = [
        (&[("origin", &own_origin), ("sec-fetch-site", "same-origin")], 200),
        (&[("host", "localhost:1"), ("origin", "http://localhost:1")], 200),
        (&[("host", "[::1]:1")], 200),
        (&[("host", "api.shop.example"), ("origin", "https://api.shop.example")], 200),
        // A proxy has replaced `Host`.
        (&[("origin", "https://shop.example"), ("sec-fetch-site", "same-origin")], 200),
        (&[("origin", "http://shop.example"), ("sec-fetch-site", "same-origin")], 403),
        (&[("origin", "https://other.example")], 403),
        (&[("origin", "null")], 403),
        (&[("origin", "http://127.0.0.1:1")], 403),
        // DNS rebinding: the site has pointed its name at 127.0.0.1.
        (&[("host", "other.example"), ("origin", "http://other.example")], 403),
        (&[("host", "localhost.other.example")], 403),
        (&[("host", "127.0.0.1.other.example")], 403),
        (&[("host", "")], 403),
        (&[("sec-fetch-site", "cross-site")], 403),
        (&[("sec-fetch-site", "same-site"), ("sec-fetch-dest", "document")], 403),
    ];
    for (headers, status) in cases {
        let response = mesh.post_with("/shop.Cart/Total", headers, "{}").await;
        assert_eq!(
            (response.status.as_u16(), response.header("access-control-allow-origin")),
            (status, ""),
            "{headers:?}"
        );
    }
}

#[tokio::test]
async fn cors_is_enabled_only_for_allowed_origins() {
    let mesh = Fixture::start(open_gateway().allow_origin("HTTPS://Shop.example:443/"), with_cart).await;
    let wanted = "content-type,authorization,x-grpc-web,grpc-timeout,connect-timeout-ms";
    let send_request = async |origin| {
        let request = http::Request::options("/shop.Cart/Total").header("origin", origin);
        let request = request.header("access-control-request-method", "POST");
        mesh.send(request.header("access-control-request-headers", wanted).body(Full::default()).unwrap())
            .await
    };
    let allowed = send_request("https://shop.example").await;
    assert_eq!(
        (allowed.status, allowed.header("access-control-allow-headers")),
        (StatusCode::NO_CONTENT, wanted)
    );
    assert_eq!(allowed.header("access-control-allow-origin"), "https://shop.example");
    for other in ["http://shop.example", "https://shop.example.other.example"] {
        assert_eq!(send_request(other).await.status, StatusCode::FORBIDDEN);
    }
    let failed =
        mesh.post_with("/shop.Cart/RemoveItem", &[("origin", "https://shop.example")], r#"{"id":1}"#).await;
    assert_eq!(failed.header("access-control-allow-origin"), "https://shop.example");
    assert!(failed.header("access-control-expose-headers").contains("grpc-status"));

    for wrong in ["*", "shop.example", "https://*.shop.example", "https://shop.example/cart"] {
        let opened = open_gateway().allow_origin(wrong).listen(&mesh.front, ([127, 0, 0, 1], 0).into()).await;
        assert!(opened.unwrap_err().to_string().contains("is not an origin"), "{wrong}");
    }
}

#[tokio::test]
async fn a_denial_by_the_policy_is_not_blamed_on_the_gateway() {
    use qmesh::policy::{Change, Policy};

    let mesh = Fixture::cart().await;
    let policy = Policy::parse("[[deny]]\ncallers = ['client/*']\ncalls = ['shop.Cart/total']").unwrap();
    mesh.front.change_policy(&mesh.authority, &Change::Apply(policy)).await.unwrap();
    let denied = mesh.post("/shop.Cart/Total", "{}").await;
    assert!(denied.status == 403 && denied.text().contains("policy"), "{denied:?}");
}
