//! Fuzz targets for the HTTP and WebSocket bytes that proxies, web servers and peers send. See
//! [`crate::fuzzing`].

#![expect(clippy::missing_panics_doc, reason = "a fuzz target panics where something is wrong")]

use std::{
    io::Cursor,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use futures_util::{FutureExt as _, StreamExt as _};
use tokio::{
    io::{AsyncReadExt as _, join, sink},
    runtime::Builder,
};
use tokio_tungstenite::{WebSocketStream, tungstenite::protocol::Role};

use super::{
    HttpProxy, PING_EVERY,
    messages::{self, MessageBytes},
    server::{WebSocket, WebSocketMessage},
};
use crate::sniff::ByteStream;

/// Fuzzes the parsing of a proxy's address and of its exceptions.
pub fn transport_http_proxy(bytes: &[u8]) {
    let Ok(text) = str::from_utf8(bytes) else { return };
    let proxy = "proxy:1".parse::<HttpProxy>().expect("the URL is valid").except(text);
    let applies = ["::1", "10.0.0.1", "fd00::1", "a.example", text].map(|host| proxy.applies_to(host, 443));
    assert!(!applies[0], "loopback bypasses every proxy");
    let Ok(proxy) = text.parse::<HttpProxy>() else { return };
    assert!(proxy.to_string().parse::<HttpProxy>().is_ok_and(|again| again.to_string() == proxy.to_string()));
}

/// Fuzzes a proxy's response to `CONNECT`, followed by bytes from the server behind it.
pub fn transport_proxy_answer(bytes: &[u8]) {
    let proxy: HttpProxy = "http://user:password@proxy:1".parse().expect("the URL is valid");
    let connected = proxy.connect(peer(bytes), "host", 443).now_or_never().expect("I/O never blocks");
    if let Ok(mut stream) = connected {
        let mut rest = Vec::new();
        stream.read_to_end(&mut rest).now_or_never().expect("I/O never blocks").expect("memory can be read");
        assert!(bytes.ends_with(&rest));
    }
}

/// Fuzzes the WebSocket messages that an acceptor reads from a peer, and a server from an external client.
pub fn transport_websocket(bytes: &[u8]) {
    let runtime = Builder::new_current_thread().enable_time().build().expect("the runtime starts");
    runtime.block_on(async {
        let messages = WebSocketStream::from_raw_socket(peer(bytes), Role::Server, Some(messages::limits()));
        let mut stream = MessageBytes::new(messages.await, PING_EVERY);
        let mut read = Vec::new();
        // Most inputs end in an error.
        drop(stream.read_to_end(&mut read).await);
        assert!(read.len() <= bytes.len());

        let (mut socket, granted) =
            (WebSocket::upgraded(peer(bytes), 64 << 10).await, Arc::new(AtomicUsize::new(0)));
        let granting = Arc::clone(&granted);
        socket.limit_memory(move |bytes| {
            granting.store(bytes, Relaxed);
            true
        });
        while let Some(Ok(message)) = socket.next().await {
            if let WebSocketMessage::Binary(message) = message {
                assert!(message.len() <= granted.load(Relaxed).max(32 << 10));
            }
        }
    });
}

/// A peer that sends these bytes, and reads everything.
fn peer(bytes: &[u8]) -> impl ByteStream {
    join(Cursor::new(bytes.to_vec()), sink())
}
