//! Peers on both ends of a session in memory.

mod bounds;
mod functions;
mod golden;
mod panics;

use bytes::Bytes;

use super::*;
use crate::{Channel, Codec, Config, Session};

const CODECS: [Codec; 2] = [Codec::Json, Codec::Cbor];

/// Returns the two ends of a connection: a bare session for the test to drive, and a peer that serves it.
fn session_and_peer(config: PeerConfig, handlers: Handlers) -> (Session, Peer) {
    let (bare, served) = tokio::io::duplex(64 << 10);
    (
        Session::new(bare, Config::default()),
        Peer::new(Session::new(served, Config::default()), config, handlers),
    )
}

/// A caller and a responder.
fn peers(config: PeerConfig, handlers: Handlers) -> (Peer, Peer) {
    let codec = config.codec;
    let (bare, responder) = session_and_peer(config, handlers);
    (Peer::new(bare, PeerConfig::new(codec), Handlers::new()), responder)
}

/// Handlers with one function, `svc.Upper`, which converts a string to upper case.
fn upper() -> Handlers {
    Handlers::new().function("svc.Upper", |_, (text,): (String,)| async move { Ok(text.to_uppercase()) })
}

fn framed(body: &[u8]) -> Vec<u8> {
    [&u32::try_from(body.len()).unwrap().to_be_bytes(), body].concat()
}

/// Opens a channel, and writes bytes to it.
async fn open_and_write(session: &Session, bytes: &[u8]) -> Channel {
    let mut channel = session.open().await.unwrap();
    channel.write(Bytes::copy_from_slice(bytes)).await.unwrap();
    channel
}

async fn read_to_end(mut channel: Channel) -> Vec<u8> {
    let mut bytes = Vec::new();
    while let Some(chunk) = channel.read().await.unwrap() {
        bytes.extend_from_slice(&chunk);
    }
    bytes
}

#[track_caller]
fn remote_error<T: std::fmt::Debug>(result: Result<T, CallError>) -> String {
    match result {
        Err(CallError::Remote(text)) => text,
        other => panic!("expected a remote error, got {other:?}"),
    }
}
