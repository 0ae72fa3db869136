//! Protocols that a program adds to the ports of its node.

use anyhow::{Context as _, Result};
use qmesh::{Node, Outcome, Protocol};
use qmesh_tests::{TestMesh, secs, watch};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

#[tokio::test]
async fn a_protocol_by_alpn_learns_the_proven_name_of_its_caller() -> Result<()> {
    let mesh = TestMesh::new();
    let host = mesh.quic_node("host", None).start().await?;
    let guest = mesh.quic_node("guest", Some(&host)).start().await?;
    watch::agree(&[host.clone(), guest.clone()], secs(20)).await;
    let mut visitors = host.speak(Protocol::alpn("chat/1"))?;

    let mut stream = guest.visit("host", "chat/1").await?;
    stream.write_u8(7).await?;
    stream.flush().await?;
    let mut visitor = visitors.accept().await.context("the node runs")?;
    assert_eq!(visitor.peer.context("the guest is proven")?.name(), "the guest is authenticated");
    assert_eq!(visitor.stream.read_u8().await?, 7);

    for (node, protocol) in [("host", "chat/2"), ("nobody", "chat/1")] {
        let failure = guest.visit(node, protocol).await.expect_err("the node or the protocol does not exist");
        assert_eq!(failure.outcome(), Outcome::NotSent, "{failure}");
    }
    TestMesh::end([host, guest]).await;
    assert!(visitors.accept().await.is_none(), "the protocol ends with its node");
    Ok(())
}

#[tokio::test]
async fn a_protocol_by_first_bytes_gets_these_bytes_too() -> Result<()> {
    let host = TestMesh::new().quic_node("host", None).start().await?;
    let mut visitors = host.speak(Protocol::first_bytes("CHAT"))?;
    connect(&host).await?.write_all(b"CHAT hello").await?;
    let (mut visitor, mut said) = (visitors.accept().await.context("the node runs")?, String::new());
    visitor.stream.read_to_string(&mut said).await?;
    assert_eq!(said, "CHAT hello");
    assert!(visitor.peer.is_none(), "no peer is authenticated without TLS");
    host.shutdown().await;
    Ok(())
}

async fn connect(node: &Node) -> Result<TcpStream> {
    let tcp = node.addresses().into_iter().find(|address| address.scheme() == "tcp");
    let tcp = tcp.context("a node listens on TCP by itself")?;
    Ok(TcpStream::connect(tcp.host_and_port().context("the address has a port")?).await?)
}
