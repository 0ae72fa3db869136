//! The fixture that each transport provides for the suite, and shared test helpers.

use std::{pin::Pin, sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use qmesh_transport::{
    Address, Authority, Channel, ChannelReader, Credentials, DialError, Dialer, HandshakeError, Identity,
    Listener, NodeId, ReadError, Session, SessionClosed,
};
use tokio::{runtime::Handle, time::timeout};

/// A transport under test: a network in which endpoints can connect to each other.
pub(crate) trait Fixture: Default {
    /// Maximum number of channels that one side may have open at once.
    const CHANNELS_MAX: usize;
    /// Maximum number of bytes that a writer can write while its reader stalls.
    const STALL_BYTES_MAX: usize;
    /// The idle timeout of a session.
    const IDLE_TIMEOUT: Duration;
    /// The close reason of a session whose peer was killed.
    const KILLED: SessionClosed = SessionClosed::Silent;
    /// The close reason of a session whose peer was killed and has since restarted.
    const RESTARTED: SessionClosed = SessionClosed::Restarted;
    /// Whether a session reports the dialer's listening address.
    const SHOWS_DIALERS_ADDRESS: bool = true;

    /// Whether a dial error means that nothing is listening.
    fn is_not_listening(error: &DialError) -> bool {
        matches!(error, DialError::Unreachable(_) | DialError::NobodyListens(_))
    }

    /// Binds a new endpoint.
    fn bind(&self, name: &str, credentials: Credentials) -> Endpoint;

    /// Binds an endpoint to the address of one that crashed.
    fn rebind(&self, crashed: &Address, credentials: Credentials) -> Endpoint;

    /// Returns an address where nothing is listening.
    fn unused_address(&self) -> Address;

    /// Dials `address` and stops responding in the middle of the handshake.
    fn stall_handshake(&self, address: &Address) -> impl Future<Output = ()>;
}

/// An endpoint under test, with its runtime if it has one of its own.
pub(crate) struct Endpoint {
    pub(crate) listener: Arc<dyn Listener>,
    pub(crate) dialer: Arc<dyn Dialer>,
    pub(crate) runtime: Handle,
    /// Kills the endpoint without notifying its peers.
    pub(crate) kill: Box<dyn FnOnce() + Send>,
}

/// Two endpoints and their session.
pub(crate) struct Pair {
    pub(crate) a: Endpoint,
    pub(crate) b: Endpoint,
    /// The session handle of `a`, which dialled.
    pub(crate) dialed: Arc<dyn Session>,
    /// The session handle of `b`, which accepted.
    pub(crate) accepted: Arc<dyn Session>,
}

impl Endpoint {
    pub(crate) fn address(&self) -> Address {
        self.listener.local_address()
    }

    pub(crate) fn dial(
        &self,
        address: &Address,
        expected: Option<NodeId>,
    ) -> impl Future<Output = Result<Arc<dyn Session>, DialError>> + use<> {
        let (dialer, address) = (Arc::clone(&self.dialer), address.clone());
        let dialing = self.runtime.spawn(async move { dialer.dial(&address, expected).await });
        async { dialing.await.unwrap() }
    }

    /// Kills the endpoint without notifying its peers.
    pub(crate) fn crash(self) {
        (self.kill)();
    }

    /// Accepts the next peer and completes its handshake.
    pub(crate) fn accept(&self) -> impl Future<Output = Result<Arc<dyn Session>, HandshakeError>> + use<> {
        let listener = Arc::clone(&self.listener);
        let accepting = self.runtime.spawn(async move { listener.accept().await.unwrap().handshake().await });
        async { accepting.await.unwrap() }
    }

    /// Lets `other` dial this endpoint, and returns both results: the dialer's and ours.
    pub(crate) async fn connect_from(
        &self,
        other: &Self,
        expected: Option<NodeId>,
    ) -> (Result<Arc<dyn Session>, DialError>, Result<Arc<dyn Session>, HandshakeError>) {
        let accepted = self.accept();
        tokio::join!(other.dial(&self.address(), expected), accepted)
    }
}

impl Pair {
    pub(crate) async fn new(fixture: &impl Fixture) -> Self {
        let mesh = mesh();
        let (a, b) = ["a", "b"].map(|name| fixture.bind(name, mesh.credentials(name).unwrap())).into();
        let (dialed, accepted) = b.connect_from(&a, None).await;
        Self { a, b, dialed: dialed.unwrap(), accepted: accepted.unwrap() }
    }

    /// Opens a channel from `a`, and returns both of its ends.
    pub(crate) async fn channel(&self) -> (Channel, Channel) {
        let mut ours = self.dialed.open().await.unwrap();
        ours.writer.write_all(Bytes::from_static(b"!")).await.unwrap();
        let mut theirs = self.accepted.accept().await.unwrap();
        let mut greeting = BytesMut::new();
        theirs.reader.read(&mut greeting, 1).await.unwrap();
        (ours, theirs)
    }
}

/// Creates a new mesh, and returns an identity that issues credentials for any node name in it.
pub(crate) fn mesh() -> Identity {
    Identity::issued_by(&Authority::ephemeral("test").unwrap())
}

/// Limits the time of a test, so that one that hangs fails.
pub(crate) fn with_timeout<T>(test: impl Future<Output = T>) -> Pin<Box<impl Future<Output = T>>> {
    Box::pin(async { timeout(Duration::from_secs(60), test).await.expect("the test timed out") })
}

/// Reads to the end of the stream.
pub(crate) async fn read_all(reader: &mut ChannelReader) -> Result<Bytes, ReadError> {
    let mut buffer = BytesMut::new();
    while reader.read(&mut buffer, 64 * 1024).await? > 0 {}
    Ok(buffer.freeze())
}

/// Sends `text` from `from` to `to` on a new channel, and checks that it arrives.
pub(crate) async fn assert_delivers(from: &Arc<dyn Session>, to: &Arc<dyn Session>, text: &'static str) {
    let mut channel = from.open().await.unwrap();
    channel.writer.write_all(Bytes::from_static(text.as_bytes())).await.unwrap();
    channel.writer.finish().unwrap();
    let mut accepted = to.accept().await.unwrap();
    assert_eq!(read_all(&mut accepted.reader).await.unwrap(), text);
}
