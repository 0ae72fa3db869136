//! A panic in a task of a session ends that session, with its message.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::future::join_all;
use tokio::{
    io::{AsyncRead, ReadBuf, join, sink},
    time::timeout,
};

use super::session_and_peer;
use crate::{Config, Handlers, Peer, PeerConfig, Room, Session, SessionError};

struct Broken;

impl AsyncRead for Broken {
    fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, _: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        panic!("broken");
    }
}

async fn assert_panicked(peer: &Peer) {
    let reason = timeout(Duration::from_secs(10), peer.closed()).await.unwrap();
    assert!(matches!(&reason, SessionError::Panicked(message) if &**message == "broken"), "{reason:?}");
}

#[tokio::test(start_paused = true)]
async fn a_panic_in_the_driver_ends_the_session() {
    let session = Session::new(join(Broken, sink()), Config::default());
    assert_panicked(&Peer::new(session, PeerConfig::default(), Handlers::new())).await;
}

#[tokio::test(start_paused = true)]
async fn a_panic_in_the_accept_loop_ends_the_session() {
    let room = Room::delegated(usize::MAX, |old, new| {
        assert!(new <= old, "broken");
        true
    });
    let config = PeerConfig { channel_room: Some(room), ..PeerConfig::default() };
    let (session, peer) = session_and_peer(config, Handlers::new());
    // The first eight channels need no room.
    let _channels = join_all((0..9).map(|_| session.open())).await;
    assert_panicked(&peer).await;
}
