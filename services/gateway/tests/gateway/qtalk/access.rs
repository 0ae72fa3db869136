//! Authentication, visibility of services, and session shutdown.

use std::time::Duration;

use qmesh::Rules;
use qmesh_gateway::{Callers, Gateway, PortAddress};
use qmesh_qtalk::Dialer;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use super::harness::{Harness, TCP, call, proceed, rest, with_timeout};
use crate::{
    fixture::{eventually, open_gateway},
    graphql::harness::{expiring_token, gateway_without_rules},
};

const WS: &str = "ws://127.0.0.1:0";
const QUIC: &str = "quic://127.0.0.1:0";
const TOKEN: &str = "5f1c0e7a9b3d4e2f8a6c";

fn allow(caller: &str, calls: &[&str]) -> Rules {
    Rules::new().allow([caller], calls.iter().copied()).unwrap()
}

#[tokio::test]
async fn a_peer_gets_the_default_identity_and_cannot_discover_hidden_methods() {
    // `without_proof` admits clients that have no credentials, here as `client/tools`.
    let tools = || Gateway::new(Callers::new().without_proof("tools").unwrap());
    let harness = Harness::start(tools().authorize_by(allow("client/tools", &["*/whoami"])), &[TCP]).await;
    let peer = harness.peer().await;
    assert_eq!(call(&peer, "shop.Cart.Whoami", Value::Null).await.unwrap(), "client/tools");
    for (selector, denied_method) in [
        ("shop.Cart.Items", "shop.Cart/items"),
        ("shop.Cart.Other", "shop.Cart/other"),
        ("shop.Cart.Audit", "shop.Cart/audit"),
        ("shop.Till.Items", "shop.Till/items"),
    ] {
        let refused = call(&peer, selector, json!([1, 2])).await.unwrap_err();
        assert_eq!(
            refused,
            format!("not sent: no rule of the gateway lets client/tools call {denied_method}")
        );
    }

    let harness = Harness::start(tools(), &[TCP]).await;
    let refused = call(&harness.peer().await, "shop.Cart.Whoami", Value::Null).await.unwrap_err();
    assert!(refused.contains("no rule of the gateway"), "{refused}");
}

#[tokio::test]
async fn a_listeners_default_identity_does_not_apply_to_other_listeners() {
    let gateway = Gateway::new(Callers::new()).authorize_by(allow("*", &["*"]));
    let harness = Harness::start(gateway, &["tcp://127.0.0.1:0?as=tools&codec=cbor", QUIC]).await;
    assert!(harness.listener(0).to_string().ends_with("?codec=cbor&as=tools"));
    assert_eq!(call(&harness.peer().await, "shop.Cart.Whoami", Value::Null).await.unwrap(), "client/tools");
    let refused = call(&harness.peer_at(1, Dialer::new()).await, "shop.Cart.Whoami", Value::Null).await;
    assert_eq!(refused.unwrap_err(), "not sent: a certificate of the mesh is needed");
    assert!("tcp://127.0.0.1:0?as=No Name".parse::<qmesh_gateway::qtalk::ListenAddress>().is_err());
}

#[tokio::test]
async fn an_unauthenticated_peer_gets_an_error_and_loses_its_session() {
    let callers = Callers::new().tokens(&format!("billing {TOKEN}")).unwrap();
    let gateway = Gateway::new(callers).authorize_by(allow("*", &["*"]));
    let harness = Harness::start(gateway.clone(), &[WS, QUIC]).await;
    let billing = harness.peer_at(0, Dialer::new().token(TOKEN)).await;
    assert_eq!(call(&billing, "shop.Cart.Whoami", Value::Null).await.unwrap(), "client/billing");
    for (index, dialer, why) in [
        (0, Dialer::new(), "Authorization: Bearer"),
        (0, Dialer::new().token("5f1c0e7a9b3d4e2f8a6d"), "the token is unknown"),
        (1, Dialer::new(), "not sent: a certificate of the mesh is needed"),
    ] {
        let peer = harness.peer_at(index, dialer).await;
        let refused = call(&peer, "shop.Cart.Whoami", Value::Null).await.unwrap_err();
        assert!(refused.contains(why), "{refused}");
        with_timeout(peer.closed()).await;
    }

    for (gateway, address, why) in
        [(gateway, TCP, "Callers::without_proof"), (open_gateway(), "tcp://0.0.0.0:0", "tls")]
    {
        let opened = gateway.open(&harness.mesh.front, [PortAddress::Qtalk(address.parse().unwrap())]);
        let error = Box::pin(opened).await.unwrap_err().to_string();
        assert!(error.starts_with(address) && error.contains(why), "{error}");
    }
}

#[tokio::test]
async fn an_expired_token_ends_streams_and_then_the_session() {
    let gateway = gateway_without_rules().authorize_by(allow("client/writer", &["*"]));
    let harness = Harness::start(gateway, &[WS]).await;
    let peer = harness.peer_at(0, Dialer::new().token(expiring_token(Duration::from_secs(3)))).await;
    // `proceed` starts a streaming call, and `rest` reads its remaining items and its final error.
    let mut stream = proceed(&peer, "tests.Probe.Endless", Value::Null).await;
    let expired = "outcome unknown: the token has expired".to_owned();
    assert_eq!(rest(&mut stream.reader).await, (vec![], Some(expired)));
    with_timeout(peer.closed()).await;
}

#[tokio::test]
async fn pages_of_other_sites_get_no_websocket() {
    let harness = Harness::start(open_gateway().allow_origin("https://shop.example"), &[WS]).await;
    let own_host = harness.socket().to_string();
    for (host, origin, status) in [
        // Go's dialer appends a slash to the origin.
        (own_host.as_str(), format!("http://{own_host}/"), "101"),
        (&own_host, "https://shop.example".to_owned(), "101"),
        (&own_host, "https://other.example".to_owned(), "403"),
        (&own_host, "http://127.0.0.1:1".to_owned(), "403"),
        (&own_host, "null".to_owned(), "403"),
        // DNS rebinding: the site has pointed its name at 127.0.0.1.
        ("other.example", "http://other.example".to_owned(), "403"),
    ] {
        let request = format!(
            "GET / HTTP/1.1\r\nHost: {host}\r\nOrigin: {origin}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
             Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
        );
        let (mut socket, mut head) = (TcpStream::connect(harness.socket()).await.unwrap(), [0; 12]);
        socket.write_all(request.as_bytes()).await.unwrap();
        with_timeout(socket.read_exact(&mut head)).await.unwrap();
        assert_eq!(&head[9..], status.as_bytes(), "{origin}");
    }
}

#[tokio::test]
async fn a_drain_finishes_calls_rejects_new_ones_and_fails_streams() {
    let harness = Harness::open(&[TCP, QUIC]).await;
    let (idle, streaming) = (harness.peer().await, harness.peer().await);
    call(&idle, "shop.Cart.Total", Value::Null).await.unwrap();
    let mut stream = proceed(&streaming, "tests.Probe.Endless", Value::Null).await;
    let waiting = [harness.peer().await, harness.peer_at(1, Dialer::new()).await];
    let calls = futures_util::future::join_all(
        waiting.iter().map(|peer| call(peer, "tests.Probe.Wait", Value::Null)),
    );
    let during_drain = async {
        with_timeout(idle.closed()).await;
        for peer in &waiting {
            let refused = call(peer, "shop.Cart.Total", Value::Null).await;
            assert_eq!(refused.unwrap_err(), "not sent: the gateway is stopping");
        }
        waiting.iter().for_each(|_| harness.signals.allow());
    };
    let drain = async {
        for _ in &waiting {
            harness.signals.begun().await;
        }
        tokio::join!(harness.mesh.front.shutdown(), during_drain)
    };
    assert_eq!(tokio::join!(calls, drain).0, [Ok(json!(true)), Ok(json!(true))]);
    let failure = rest(&mut stream.reader).await.1.unwrap();
    assert!(failure.starts_with("outcome unknown: "), "{failure}");
}

#[tokio::test]
async fn dropping_the_ports_ends_sessions_and_their_calls() {
    let harness = Harness::open(&[TCP]).await;
    let (peer, socket) = (harness.peer().await, harness.socket());
    let _stream = proceed(&peer, "tests.Probe.Endless", Value::Null).await;
    drop(harness.ports);
    harness.signals.dropped().await;
    with_timeout(peer.closed()).await;
    eventually("the port is free", async || tokio::net::TcpListener::bind(socket).await.is_ok()).await;
}
