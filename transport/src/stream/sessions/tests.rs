//! Tests of when a stream is encrypted, of its round-trip time, and of a panic in its driver.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll},
};

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf, duplex};

use super::*;
use crate::{Authority, Identity, SessionClosed};

const POISON: &[u8] = b"a poison pill";

/// Keeps a copy of everything that is written, and panics at [`POISON`].
struct Tapped {
    stream: DuplexStream,
    captured: Arc<Mutex<Vec<u8>>>,
}

impl AsyncRead for Tapped {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Tapped {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        assert!(!bytes.windows(POISON.len()).any(|window| window == POISON), "poisoned");
        let written = std::task::ready!(Pin::new(&mut self.stream).poll_write(cx, bytes));
        self.captured.lock().extend(&bytes[..*written.as_ref().unwrap_or(&0)]);
        Poll::Ready(written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// Opens a session over a tapped stream. `dialer` and `acceptor` are the process ids that each sees at the other end.
async fn connect(
    dialer: Option<u32>,
    acceptor: Option<u32>,
    captured: &Arc<Mutex<Vec<u8>>>,
) -> [Arc<dyn Session>; 2] {
    let mesh = Identity::issued_by(&Authority::ephemeral("test").unwrap());
    let [ours, theirs] = ["a", "b"].map(|name| {
        Sessions::new(Arc::new(Tls::new(mesh.credentials(name).unwrap())), StreamConfig::local())
    });
    let address = Address::unix("/a");
    let ends = |process| Ends { local: address.clone(), remote: address.clone(), process };
    let (near, far) = duplex(1000);
    let [near, far] = [near, far].map(|stream| Box::new(Tapped { stream, captured: Arc::clone(captured) }));
    let (dialed, accepted) = tokio::join!(
        ours.dial_over(near, ends(dialer), &address, None),
        theirs.accept_over(far, ends(acceptor)),
    );
    let (dialed, Arrival::Session(accepted)) = (dialed.unwrap(), accepted.unwrap()) else { panic!() };
    [dialed, accepted]
}

/// Exchanges data in both directions over one stream, and returns what an eavesdropper saw.
async fn capture_traffic(dialer: Option<u32>, acceptor: Option<u32>) -> Vec<u8> {
    let captured = Arc::new(Mutex::new(Vec::new()));
    let [dialed, accepted] = connect(dialer, acceptor, &captured).await;
    for (from, to) in [(&dialed, &accepted), (&accepted, &dialed)] {
        let (mut buffer, mut channel) = (BytesMut::new(), from.open().await.unwrap());
        channel.writer.write_all(Bytes::from_static(b"a secret")).await.unwrap();
        to.accept().await.unwrap().reader.read(&mut buffer, 100).await.unwrap();
        assert_eq!(buffer, "a secret");
    }
    std::mem::take(&mut *captured.lock())
}

#[tokio::test]
async fn only_directly_connected_processes_skip_encryption() {
    let own = Some(std::process::id());
    for (dialer, acceptor, visible_secrets) in
        [(own, own, 2), (own, Some(1), 0), (Some(1), own, 0), (own, None, 0), (None, own, 0), (None, None, 0)]
    {
        let captured = capture_traffic(dialer, acceptor).await;
        let found = captured.windows(8).filter(|bytes| *bytes == b"a secret").count();
        assert_eq!(found, visible_secrets, "{dialer:?} {acceptor:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_panic_in_the_driver_closes_both_sides() {
    let own = Some(std::process::id());
    let [dialed, accepted] = connect(own, own, &Arc::default()).await;
    let mut channel = dialed.open().await.unwrap();
    channel.writer.write_all(Bytes::from_static(POISON)).await.unwrap();
    let closed = timeout(std::time::Duration::from_secs(1), dialed.closed()).await.unwrap();
    assert_eq!(closed, SessionClosed::Panicked("poisoned".to_owned()));
    assert_eq!(accepted.closed().await, SessionClosed::Cut);
}

#[tokio::test(start_paused = true)]
async fn a_pause_during_the_first_ping_does_not_inflate_the_minimum_round_trip() {
    let pause = std::time::Duration::from_millis(100);
    let sessions = connect(None, None, &Arc::default()).await;
    // The dialer's ping is in flight, and the acceptor's driver has not run yet.
    tokio::time::advance(pause).await;
    tokio::time::sleep(pause / 10).await;
    let stats = sessions.map(|session| session.stats());
    assert!(stats.iter().any(|side| side.round_trip > pause / 2), "no ping was delayed: {stats:?}");
    assert!(stats.iter().all(|side| side.min_round_trip.unwrap() < pause / 10), "{stats:?}");
}
