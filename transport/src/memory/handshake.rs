//! The handshake of two memory endpoints. It follows the steps of TLS 1.3 but encrypts nothing,
//! because the bytes never leave the process.
//!
//! ```text
//! dialer                                  acceptor
//!   |--- dial: hello with certificates ----->|
//!   |<-- hello with certificates ------------|
//!   |    checks the acceptor                 |
//!   |--- accept, or refuse ----------------->|
//!   |                    checks the dialer   |
//!   |<-- accept, or refuse ------------------|
//! ```

use std::sync::Arc;

use bytes::Bytes;
use rustls::AlertDescription;
use rustls_pki_types::{CertificateDer, UnixTime};
use tokio::{
    sync::oneshot,
    time::{sleep, timeout},
};

use super::{
    binding::{FramePipe, IncomingDial, NameId},
    bound::BoundEndpoint,
    frame::Frame,
    network::Direction,
    session::{MemorySession, SessionPair},
    shared::Shared,
};
use crate::{
    Address, DialError, HandshakeError, NodeId, Session,
    handshake::{Refusal, describe_alert, verify_acceptor, verify_dialer},
};

/// One end of the connection between two endpoints during a handshake. Frames are delayed by the link between
/// the two names.
struct HandshakeWire {
    frames: FramePipe,
    shared: Shared,
    direction: Direction,
}

/// Why no valid frame was received.
enum ReceiveError {
    /// The other side closed the connection.
    Closed,
    /// The other side sent an unexpected frame.
    Unexpected,
}

// === the dialer ===

/// Opens a session from `ours` to the endpoint `name`.
pub(super) async fn dial(
    ours: &BoundEndpoint,
    name: &str,
    expected: Option<NodeId>,
) -> Result<Arc<dyn Session>, DialError> {
    let address = Address::memory(name);
    let limit = ours.shared.update(|network| network.config.handshake_timeout);
    match timeout(limit, dial_without_timeout(ours, name, expected, &address)).await {
        Ok(result) => result,
        Err(_elapsed) => Err(DialError::Unreachable(address)),
    }
}

async fn dial_without_timeout(
    ours: &BoundEndpoint,
    name: &str,
    expected: Option<NodeId>,
    address: &Address,
) -> Result<Arc<dyn Session>, DialError> {
    let to = ours.shared.update(|network| network.name_id(name));
    let direction = Direction { from: ours.binding.name, to };
    let (near, far) = FramePipe::pair();
    let (tx, session) = oneshot::channel();
    wait_for_link(&ours.shared, direction).await;
    let dial = IncomingDial {
        dialer: ours.name.clone(),
        binding: ours.binding,
        hello: hello(ours),
        frames: far,
        session: tx,
    };
    if !enqueue(&ours.shared, to, dial) {
        return Err(DialError::Unreachable(address.clone()));
    }
    let mut wire = HandshakeWire { frames: near, shared: ours.shared.clone(), direction };
    let failed = |error| match error {
        ReceiveError::Closed => DialError::not_accepting(address.clone()),
        ReceiveError::Unexpected => {
            DialError::Transport { address: address.clone(), reason: "an unexpected frame".to_owned() }
        }
    };
    let chain = hello_chain(&wire.receive().await.map_err(failed)?)
        .ok_or_else(|| failed(ReceiveError::Unexpected))?;
    if let Err(refusal) = verify_acceptor(&ours.credentials(), &chain, expected, UnixTime::now()) {
        wire.refuse(&refusal).await;
        return Err(refusal.into_dial_error(address));
    }
    wire.send(&Frame::Accept).await;
    match wire.receive().await.map_err(failed)? {
        Frame::Accept => session.await.map_err(|_dropped| failed(ReceiveError::Closed)),
        Frame::Refuse { alert } => {
            let reason = describe_alert(AlertDescription::from(alert));
            Err(DialError::RefusedByPeer { address: address.clone(), reason })
        }
        Frame::Hello { .. } => Err(failed(ReceiveError::Unexpected)),
    }
}

/// Queues a dial at the endpoint `to`. Returns `false` if it is not listening or its queue is full.
fn enqueue(shared: &Shared, to: NameId, dial: IncomingDial) -> bool {
    let refused = shared.update(|network| {
        let limit = network.config.incoming_max;
        let dials = network.bound_at(to).and_then(|bound| bound.dials.as_mut());
        match dials.filter(|dials| dials.len() < limit) {
            Some(dials) => {
                dials.push_back(dial);
                None
            }
            None => Some(dial),
        }
    });
    shared.incoming().notify_waiters();
    refused.is_none()
}

// === the acceptor ===

/// Completes the handshake of `dial` on behalf of the endpoint `ours`.
pub(super) async fn accept(
    dial: IncomingDial,
    ours: &BoundEndpoint,
) -> Result<MemorySession, HandshakeError> {
    let remote = Address::memory(dial.dialer.clone());
    let limit = ours.shared.update(|network| network.config.handshake_timeout);
    match timeout(limit, accept_without_timeout(dial, ours, &remote)).await {
        Ok(result) => result,
        Err(_elapsed) => Err(HandshakeError::TimedOut { remote }),
    }
}

async fn accept_without_timeout(
    dial: IncomingDial,
    ours: &BoundEndpoint,
    remote: &Address,
) -> Result<MemorySession, HandshakeError> {
    let failed =
        |reason: &str| HandshakeError::Transport { remote: remote.clone(), reason: reason.to_owned() };
    let IncomingDial { dialer, binding, hello: their_hello, frames, session } = dial;
    let direction = Direction { from: ours.binding.name, to: binding.name };
    let mut wire = HandshakeWire { frames, shared: ours.shared.clone(), direction };
    wire.send_bytes(hello(ours)).await;
    match wire.receive().await {
        Ok(Frame::Accept) => {}
        Ok(Frame::Refuse { alert }) => {
            let reason = describe_alert(AlertDescription::from(alert));
            return Err(HandshakeError::RefusedByPeer { remote: remote.clone(), reason });
        }
        Ok(_) | Err(ReceiveError::Unexpected) => return Err(failed("an unexpected frame")),
        Err(ReceiveError::Closed) => return Err(failed("the dialer abandoned the handshake")),
    }
    let their_hello = Frame::decode(their_hello).map_err(|error| failed(&error.to_string()))?;
    let chain = hello_chain(&their_hello).ok_or_else(|| failed("an unexpected frame"))?;
    let peer = match verify_dialer(&ours.credentials(), &chain, UnixTime::now()) {
        Ok(peer) => peer,
        Err(refusal) => {
            wire.refuse(&refusal).await;
            return Err(refusal.into_handshake_error(remote.clone()));
        }
    };
    let sides = SessionPair::new(ours, &dialer, binding, peer);
    let sides = sides.ok_or_else(|| failed("one of the endpoints was closed"))?;
    // If the dial was cancelled, this drops the dialer's side, which closes ours.
    drop(session.send(Arc::new(sides.dialer)));
    wire.send(&Frame::Accept).await;
    Ok(sides.acceptor)
}

// === impl HandshakeWire ===

impl HandshakeWire {
    async fn send(&self, frame: &Frame) {
        self.send_bytes(frame.encode()).await;
    }

    async fn send_bytes(&self, bytes: Bytes) {
        wait_for_link(&self.shared, self.direction).await;
        // If the other side has closed the connection, the next receive reports it.
        drop(self.frames.tx.send(bytes).await);
    }

    async fn refuse(&self, refusal: &Refusal) {
        self.send(&Frame::Refuse { alert: refusal.alert().into() }).await;
    }

    async fn receive(&mut self) -> Result<Frame, ReceiveError> {
        let bytes = self.frames.rx.recv().await.ok_or(ReceiveError::Closed)?;
        Frame::decode(bytes).map_err(|_bad_frame| ReceiveError::Unexpected)
    }
}

// === helpers ===

fn hello(ours: &BoundEndpoint) -> Bytes {
    Frame::Hello { chain: ours.credentials().certificate_chain().to_vec() }.encode()
}

fn hello_chain(frame: &Frame) -> Option<Vec<CertificateDer<'static>>> {
    if let Frame::Hello { chain } = frame { Some(chain.clone()) } else { None }
}

/// Waits for the latency of this link, or forever if the link is partitioned.
async fn wait_for_link(shared: &Shared, direction: Direction) {
    let delay = shared.update(|network| network.sample_delay(direction));
    if !delay.is_zero() {
        sleep(delay).await;
    }
    if shared.update(|network| network.is_partitioned(direction)) {
        std::future::pending::<()>().await;
    }
}
