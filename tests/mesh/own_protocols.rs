//! Protocols that a program adds to the ports of its node.

use anyhow::{Context as _, Result};
use qmesh::{Node, Outcome, net::Protocol};
use qmesh_tests::{TestMesh, secs, watch};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

#[tokio::test]
async fn a_protocol_selected_by_alpn_gets_the_authenticated_name_of_its_caller() -> Result<()> {
    let mesh = TestMesh::new();
    let host = mesh.quic_node("host", None).start().await?;
    let guest = mesh.quic_node("guest", Some(&host)).start().await?;
    watch::converged(&[host.clone(), guest.clone()], secs(20)).await;
    // `speak` registers a custom protocol and returns its listener. `visit` connects to such a protocol.
    let mut listener = host.speak(Protocol::alpn("chat/1"))?;

    let mut stream = guest.visit("host", "chat/1").await?;
    stream.write_u8(7).await?;
    stream.flush().await?;
    let mut connection = listener.accept().await.context("the node has stopped")?;
    assert_eq!(connection.peer.context("the guest is not authenticated")?.name(), "guest");
    assert_eq!(connection.stream.read_u8().await?, 7);

    for (node, protocol) in [("host", "chat/2"), ("nobody", "chat/1")] {
        let failure = guest.visit(node, protocol).await.expect_err("the node or the protocol does not exist");
        assert_eq!(failure.outcome(), Outcome::NotSent, "{failure}");
    }
    TestMesh::shut_down([host, guest]).await;
    assert!(listener.accept().await.is_none(), "the protocol ends with its node");
    Ok(())
}

#[tokio::test]
async fn a_protocol_selected_by_its_first_bytes_also_receives_those_bytes() -> Result<()> {
    let host = TestMesh::new().quic_node("host", None).start().await?;
    let mut listener = host.speak(Protocol::first_bytes("CHAT"))?;
    connect(&host).await?.write_all(b"CHAT hello").await?;
    let (mut connection, mut received) =
        (listener.accept().await.context("the node has stopped")?, String::new());
    connection.stream.read_to_string(&mut received).await?;
    assert_eq!(received, "CHAT hello");
    assert!(connection.peer.is_none(), "no peer is authenticated without TLS");
    host.shutdown().await;
    Ok(())
}

async fn connect(node: &Node) -> Result<TcpStream> {
    let tcp = node.addresses().into_iter().find(|address| address.scheme() == "tcp");
    let tcp = tcp.context("the node has no TCP address")?;
    Ok(TcpStream::connect(tcp.host_and_port().context("the address has no port")?).await?)
}
