//! Tests of the byte stream over WebSocket messages, in memory.

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex},
    time::Instant,
};
use tokio_tungstenite::tungstenite::protocol::Role;

use super::*;

const PING_EVERY: Duration = Duration::from_secs(25);

async fn pair() -> (MessageBytes<DuplexStream>, MessageBytes<DuplexStream>) {
    let (client, server) = duplex(16 << 10);
    let client = WebSocketStream::from_raw_socket(client, Role::Client, Some(limits())).await;
    let server = WebSocketStream::from_raw_socket(server, Role::Server, Some(limits())).await;
    (MessageBytes::new(client, PING_EVERY), MessageBytes::new(server, PING_EVERY))
}

#[tokio::test]
async fn bytes_arrive_in_order_however_they_are_split() {
    let (mut client, mut server) = pair().await;
    let sent: Vec<u8> = (0..300_000_u32).map(|number| number.to_le_bytes()[0]).collect();
    let expected = sent.clone();
    let writing = async {
        for chunk in sent.chunks(70_001) {
            client.write_all(chunk).await.unwrap();
        }
        client.shutdown().await.unwrap();
        client
    };
    let mut received = Vec::new();
    let (mut client, read) = tokio::join!(writing, server.read_to_end(&mut received));
    assert_eq!((read.unwrap(), received), (expected.len(), expected));
    drop(server);
    assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn an_idle_connection_is_pinged() {
    let (client, mut server) = duplex(1024);
    let client = WebSocketStream::from_raw_socket(client, Role::Client, Some(limits())).await;
    let mut client = MessageBytes::new(client, PING_EVERY);
    let started = Instant::now();
    let mut frame = [0; 6];
    tokio::select! {
        biased;
        _ = client.read_u8() => panic!("the server sent no data"),
        read = server.read_exact(&mut frame) => drop(read.unwrap()),
    }
    assert_eq!((frame[0], started.elapsed().as_secs()), (0x89, 25), "the first frame is a ping");
}

#[tokio::test]
async fn text_and_oversized_messages_are_rejected() {
    for (message, kind) in [
        (Message::text("hello"), io::ErrorKind::InvalidData),
        (Message::binary(vec![0; INCOMING_BYTES_MAX + 1]), io::ErrorKind::Other),
    ] {
        let (client, server) = duplex(1 << 20);
        let mut client = WebSocketStream::from_raw_socket(client, Role::Client, None).await;
        let server = WebSocketStream::from_raw_socket(server, Role::Server, Some(limits())).await;
        futures_util::SinkExt::send(&mut client, message).await.unwrap();
        let error = MessageBytes::new(server, PING_EVERY).read_u8().await.unwrap_err();
        assert_eq!(error.kind(), kind, "{error}");
    }
}
