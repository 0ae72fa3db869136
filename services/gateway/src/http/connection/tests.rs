//! Tests of connections from other hosts. They run on loopback with a fake remote address.

use qmesh::{Authority, Identity, MemoryNetwork, Node};
use qmesh_ingress::Callers;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
};

use super::*;
use crate::{
    dispatch::access::RequestAuth,
    gateway::Gateway,
    http::{
        certificate::Source, files::Files, origins::Origins, publications::Publications,
        trusted_proxies::TrustedProxies,
    },
};

async fn gateway_that_trusts_loopback() -> (Node, Arc<Shared>) {
    let identity = Identity::issued_by(&Authority::ephemeral("test").unwrap());
    let node = Box::pin(Node::builder("front").identity(identity).memory(&MemoryNetwork::new(1)).start())
        .await
        .unwrap();
    let shared = Gateway::new(Callers::new()).trust_loopback().into_shared((&node).into()).unwrap();
    (node, shared)
}

#[tokio::test]
async fn plaintext_from_other_hosts_reaches_only_the_health_check() {
    let (_node, shared) = gateway_that_trusts_loopback().await;
    let origins = Arc::new(Origins::new(&[], &[]).unwrap());
    let (router, certificate) = (
        Arc::new(Router::new(
            &shared,
            origins,
            Files::default(),
            Publications::default(),
            TrustedProxies::new(&[]).unwrap(),
        )),
        Arc::new(Certificate::open(Source::Mesh).unwrap()),
    );
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    for (fake_remote, path, expected) in [
        ("127.0.0.1:1", "/openapi.json", "200 OK"),
        ("[::ffff:127.0.0.1]:1", "/openapi.json", "200 OK"),
        ("198.51.100.7:1", "/openapi.json", "use https://"),
        ("[::ffff:198.51.100.7]:1", "/openapi.json", "use https://"),
        ("198.51.100.7:1", "/qmesh/health", "200 OK"),
    ] {
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        let fetch = async move {
            client
                .write_all(
                    format!("GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n").as_bytes(),
                )
                .await
                .unwrap();
            let mut response = String::new();
            client.read_to_string(&mut response).await.unwrap();
            response
        };
        let served =
            serve(Arc::clone(&router), Arc::clone(&certificate), stream, fake_remote.parse().unwrap());
        let (response, ()) = tokio::join!(fetch, served);
        assert!(response.contains(expected), "{fake_remote}: {response}");
    }
}

#[tokio::test]
async fn the_anonymous_caller_is_trusted_only_on_loopback() {
    let (_node, shared) = gateway_that_trusts_loopback().await;
    for is_on_loopback in [true, false] {
        let peer = Arc::new(Peer { is_on_loopback, certificate: None, is_plaintext: false });
        assert_eq!(
            shared.authenticate(&RequestAuth { peer, authorization: None }, None).await.is_ok(),
            is_on_loopback
        );
    }
}
