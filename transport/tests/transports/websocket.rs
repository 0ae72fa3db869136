//! The memory of a WebSocket server.

use std::{io, sync::Arc};

use bytes::Bytes;
use futures_util::{FutureExt as _, SinkExt as _, StreamExt as _};
use parking_lot::Mutex;
use qmesh_transport::outside::{WebSocket, WebSocketMessage::Binary};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};

const LARGE: usize = 100_000;

/// Returns a server that may buffer `bytes_max` bytes, its client's stream, and the sizes that it has asked for.
async fn server(bytes_max: usize) -> (WebSocket, DuplexStream, Arc<Mutex<Vec<usize>>>) {
    let ((ours, client), sizes) = (duplex(1 << 20), Arc::new(Mutex::new(Vec::new())));
    let (mut socket, asked) = (WebSocket::upgraded(ours, 1 << 20).await, Arc::clone(&sizes));
    socket.limit_memory(move |bytes| {
        asked.lock().push(bytes);
        bytes <= bytes_max
    });
    (socket, client, sizes)
}

fn frame(bytes: usize) -> Vec<u8> {
    [&[0x82, 0xff][..], &(bytes as u64).to_be_bytes(), &[0; 4], &vec![7; bytes]].concat()
}

async fn assert_receives(socket: &mut WebSocket, bytes: usize) {
    assert_eq!(socket.next().await.unwrap().unwrap(), Binary(vec![7; bytes].into()));
}

#[tokio::test]
async fn a_message_is_rejected_by_its_header() {
    let (mut socket, mut client, _) = server(LARGE - 1).await;
    client.write_all(&frame(LARGE)[..14]).await.unwrap();
    assert_eq!(socket.next().await.unwrap().unwrap_err().kind(), io::ErrorKind::OutOfMemory);
}

#[tokio::test]
async fn grown_buffers_are_freed_between_messages_and_no_message_is_lost() {
    let (mut socket, mut client, sizes) = server(usize::MAX).await;
    let small = frame(3);
    client.write_all(&[&frame(LARGE)[..], &small, &small[..5]].concat()).await.unwrap();
    assert_receives(&mut socket, LARGE).await;
    assert_receives(&mut socket, 3).await;
    socket.send(Binary(Bytes::from(vec![1; LARGE]))).await.unwrap();
    assert!(socket.next().now_or_never().is_none());
    assert_eq!(*sizes.lock(), [LARGE, 2 * LARGE], "an incomplete frame keeps both buffers");

    client.write_all(&small[5..]).await.unwrap();
    assert_receives(&mut socket, 3).await;
    assert!(socket.next().now_or_never().is_none());
    assert_eq!(sizes.lock().last(), Some(&0));
    client.read_exact(&mut vec![0; LARGE + 10]).await.unwrap();
    client.write_all(&frame(LARGE)).await.unwrap();
    assert_receives(&mut socket, LARGE).await;
}
