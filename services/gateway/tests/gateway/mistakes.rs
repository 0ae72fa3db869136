//! Errors that name the caller's mistake: a wrong port, a misspelled name, or the wrong kind of operation.

use std::net::SocketAddr;

use bytes::Bytes;
use http_body_util::Full;
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use qmesh::{Address, Authority, Identity, Node, Rules};
use qmesh_gateway::{Callers, Gateway, PortAddress};
use qmesh_qtalk::{Codec, Dialect, Dialer, Handlers, Peer, PeerConfig};
use qmesh_services::{nats::NatsListener, topics::Topics};
use serde_json::json;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};

use crate::{
    agreement::clients::{Clients, Protocol},
    fixture::{Fixture, STEP_TIMEOUT, open_gateway, post, with_cart},
};

/// Sends raw bytes, and returns the whole response.
async fn exchange(port: SocketAddr, request: &[u8]) -> String {
    let (mut stream, mut response) = (TcpStream::connect(port).await.unwrap(), Vec::new());
    stream.write_all(request).await.unwrap();
    stream.read_to_end(&mut response).await.unwrap();
    String::from_utf8_lossy(&response).into_owned()
}

/// Makes a call in a protocol, and returns the error that the client reports.
async fn error_of(client: &str, port: SocketAddr) -> String {
    let qtalk = async |codec, dialect| {
        let session = Dialer::new().dial(&format!("tcp://{port}").parse().unwrap()).await.unwrap();
        let mut config = PeerConfig::new(codec);
        config.dialect = Some(dialect);
        Peer::new(session, config, Handlers::new()).call::<()>("a.B", &[1]).await.unwrap_err().to_string()
    };
    match client {
        "http" => exchange(port, b"GET / HTTP/1.1\r\nhost: localhost\r\n\r\n").await,
        "gopherpipe" => exchange(port, b"\x01\0\0\0\x01x").await,
        "qtalk" => qtalk(Codec::Json, Dialect::Selector).await,
        "cbor" => qtalk(Codec::Cbor, Dialect::Short).await,
        "ws" => Dialer::new().dial(&format!("ws://{port}/").parse().unwrap()).await.unwrap_err().to_string(),
        _ => {
            let stream = TokioIo::new(TcpStream::connect(port).await.unwrap());
            let (mut sender, connection) = http2::handshake(TokioExecutor::new(), stream).await.unwrap();
            drop(tokio::runtime::Handle::current().spawn(connection));
            let request = post(&format!("http://{port}/a.B/C"), &[], Full::<Bytes>::default());
            let response = sender.send_request(request).await.unwrap();
            response.headers()["grpc-message"].to_str().unwrap().to_owned()
        }
    }
}

#[tokio::test]
async fn a_client_at_the_wrong_port_learns_what_the_port_serves() {
    let mesh = Fixture::cart().await;
    let qtalk = ["tcp", "ws", "tls"]
        .map(|scheme| PortAddress::Qtalk(format!("{scheme}://127.0.0.1:0").parse().unwrap()));
    let gopherpipe = PortAddress::GopherPipe { socket: ([127, 0, 0, 1], 0).into(), peer_name: None };
    let ports =
        Box::pin(open_gateway().open(&mesh.front, qtalk.into_iter().chain([gopherpipe]))).await.unwrap();
    let socket = |text: String| text.split('/').nth(2).unwrap().parse::<SocketAddr>().unwrap();
    let port = |index: usize| match &ports.addresses()[index] {
        PortAddress::GopherPipe { socket, .. } => *socket,
        other => socket(other.to_string()),
    };
    let identity = Identity::issued_by(&Authority::ephemeral("test").unwrap());
    let listen: Address = "tcp://127.0.0.1:0".parse().unwrap();
    let topics = Topics::new();
    let node = Node::builder("node").identity(identity).listen(listen).serve(topics.server());
    let node = Box::pin(node.start()).await.unwrap();
    let nats =
        NatsListener::new(Callers::new()).listen(&node, &topics, ([127, 0, 0, 1], 0).into()).await.unwrap();
    let tcp = node.addresses().iter().map(ToString::to_string).find(|address| address.starts_with("tcp:"));
    for (port, clients, hint) in [
        (mesh.address(), "qtalk cbor gopherpipe", "this port serves HTTP, gRPC and GraphQL"),
        (mesh.address(), "ws", "qtalk has ports of its own"),
        (port(0), "http grpc ws gopherpipe", "this port serves qtalk at tcp://"),
        (port(1), "http grpc qtalk cbor gopherpipe", "this port serves qtalk over WebSocket"),
        (port(2), "http grpc ws qtalk gopherpipe", "this port serves qtalk over TLS"),
        (port(3), "http grpc ws qtalk cbor", "this port serves GopherPipe"),
        (nats.address(), "http grpc ws qtalk cbor gopherpipe", "this port serves NATS"),
        (socket(tcp.unwrap()), "http grpc ws qtalk cbor", "This port is for nodes"),
    ] {
        for client in clients.split(' ') {
            let error = timeout(STEP_TIMEOUT, Box::pin(error_of(client, port))).await.unwrap();
            assert!(error.contains(hint), "{client} at the port with {hint:?}: {error}");
        }
    }
}

#[tokio::test]
async fn every_protocol_suggests_only_names_that_the_caller_may_call() {
    for calls in ["*", "shop.Cart/total"] {
        let rules = Rules::new().allow(["*"], [calls]).unwrap();
        let gateway =
            || Gateway::new(Callers::new().without_proof("ada").unwrap()).authorize_by(rules.clone());
        let mut clients =
            Box::pin(Clients::connect(Fixture::start(gateway(), with_cart).await, gateway())).await;
        for protocol in
            Protocol::ALL.into_iter().filter(|it| ![Protocol::Route, Protocol::GraphQl].contains(it))
        {
            let mut error = async |service, method| clients.error_of(protocol, service, method).await;
            for (service, method, meant) in
                [("shop.Crat", "Total", "shop.Cart"), ("shop.Cart", "Totl", "Total")]
            {
                let error = error(service, method).await;
                assert!(error.ends_with(&format!("; did you mean {meant}?")), "{protocol:?}: {error}");
            }
            let error = error("shop.Cart", "Whoamy").await;
            assert_eq!(error.contains("Whoami"), calls == "*", "{protocol:?}: {error}");
        }
    }
}

#[tokio::test]
async fn a_graphql_field_in_the_wrong_kind_of_operation_is_explained() {
    let mesh = Fixture::cart().await;
    for (query, expected) in [
        ("{ shopCart_clear }", "is a mutation, not a query: write `mutation { shopCart_clear }`"),
        ("{ ...F } fragment F on Query { a: shopCart_clear }", "is a mutation, not a query"),
        ("mutation { shopCart_total }", "is a query, not a mutation: write `query { shopCart_total }`"),
        ("{ shopCart_list { id } }", "is a subscription, not a query"),
        ("subscription { shopCart_total }", "`subscription { live { shopCart_total } }`"),
        ("subscription { live { shopCart_clear } }", "is a mutation, not a query"),
        ("{ shopCrat_total }", "Did you mean \"shopCart_total\""),
    ] {
        let response = mesh.post("/graphql", &json!({"query": query}).to_string()).await.json();
        assert!(response["errors"][0]["message"].as_str().unwrap().contains(expected), "{query}: {response}");
    }
}
