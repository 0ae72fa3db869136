//! The two ends of a relayed session. The module `carry` implements the relay between them.
//!
//! ```text
//! dialler                relay                  peer
//!   |--- RELAY: the peer -->|--- RELAYED --------->|
//!   |<---------------------------- RELAY_READY ----|
//!   |<======= TLS, and a session as over TCP =====>|
//! ```
//!
//! Both channels belong to direct sessions, so relays never nest.

pub(crate) mod carry;
pub(crate) mod usage;

use std::sync::Arc;

use qmesh_discovery::{NodeRecord, NodeState};
use qmesh_transport::{Address, Channel, ChannelWriter, NodeId, RelayedChannel, Session};
use tokio::time::timeout;

use crate::{
    node::{
        NodeInner, Peer,
        peers::{dial::DialProblem, hello::FIRST_FRAME_MAX, listener},
    },
    wire::{
        frame::{FrameError, Frames, RawFrame, kind},
        framed,
        link::Link,
        messages::Relay,
        path_kind::PathKind,
    },
};

/// Maximum relays that a node keeps sessions with, and tries in one dial. It picks the lowest ids.
const RELAYS_MAX: usize = 8;

/// The error for a channel on which bytes arrive before the response.
const TOO_EARLY: &str = "bytes arrived before the relayed channel was ready";

fn is_relay(record: &NodeRecord) -> bool {
    record.state == NodeState::Ready && record.addresses.iter().any(|own| matches!(own, Address::Relay(_)))
}

impl NodeInner {
    /// The relays with which every node keeps a session, so that any two nodes have a relay in common.
    pub(super) fn persistent_relays(&self) -> Vec<NodeId> {
        self.snapshot()
            .nodes()
            .filter(|record| is_relay(record))
            .map(|record| record.id)
            .take(RELAYS_MAX)
            .collect()
    }

    /// The relays to ask for a session with a peer, the nearest first.
    pub(super) fn relays_to(&self, peer: NodeId) -> Vec<Address> {
        let mut links = self.relay_links(peer);
        links.truncate(RELAYS_MAX);
        links.sort_by_cached_key(|link| link.session().stats().round_trip);
        links.iter().map(|link| Address::Relay(link.session().peer().name().to_owned())).collect()
    }

    fn relay_links(&self, except: NodeId) -> Vec<Arc<Link>> {
        let snapshot = self.snapshot();
        let relays = snapshot.nodes().filter(|record| is_relay(record) && record.id != except);
        relays.filter_map(|record| self.direct_link(record.id)).collect()
    }

    /// The session with a peer, unless it is relayed.
    pub(super) fn direct_link(&self, peer: NodeId) -> Option<Arc<Link>> {
        self.known_peer(peer)?.current().filter(|link| link.rank().path != PathKind::Relay)
    }

    /// Opens a session with a peer through the relay of this name.
    pub(super) async fn dial_relayed(
        &self,
        relay: &str,
        peer: NodeId,
    ) -> Result<Arc<dyn Session>, DialProblem> {
        let opened = timeout(self.config().limits.opening_timeout, self.open_relayed(relay, peer)).await;
        let opened = opened.unwrap_or_else(|_elapsed| Err("no answer".to_owned()));
        let channel = opened.map_err(|why| DialProblem::Other(format!("relay://{relay}: {why}")))?;
        Ok(channel.dial(self.current_credentials(), self.config().streams(), Some(peer)).await?)
    }

    async fn open_relayed(&self, relay: &str, peer: NodeId) -> Result<RelayedChannel, String> {
        let link = self.relay_links(peer).into_iter().find(|link| link.session().peer().name() == relay);
        let link = link.ok_or("the session with the relay has ended")?;
        let hold = self.peer(link.session().peer().id()).hold_session(&link);
        let Channel { reader, mut writer, .. } =
            link.session().open().await.map_err(|why| why.to_string())?;
        let request = framed::encode(kind::RELAY, &Relay { node: peer.as_bytes().to_vec() });
        writer.write_all(request).await.map_err(|why| why.to_string())?;
        let mut frames = Frames::new(reader, FIRST_FRAME_MAX);
        match frames.first().await.map_err(|why| why.to_string())? {
            Some(RawFrame { kind: kind::RELAY_READY, .. }) => {
                Ok(RelayedChannel::new(relay, frames.into_reader().ok_or(TOO_EARLY)?, writer, hold))
            }
            Some(RawFrame { kind: kind::REFUSED, payload }) => {
                Err(framed::decode_refusal(payload).detail().to_owned())
            }
            Some(RawFrame { kind, .. }) => Err(FrameError::Unexpected(kind).to_string()),
            None => Err("the channel has ended without an answer".to_owned()),
        }
    }

    /// Accepts a session that another node dials through `relay`, as a listener would.
    pub(super) async fn accept_relayed(
        self: &Arc<Self>,
        relay: &Peer,
        link: &Arc<Link>,
        frames: Frames,
        mut writer: ChannelWriter,
    ) -> Result<(), String> {
        let reader = frames.into_reader().ok_or(TOO_EARLY)?;
        let ready = writer.write_all(framed::encode(kind::RELAY_READY, &()));
        // Ignore a failed write, which means that the dialler has found another path in the meantime.
        if let Ok(Ok(())) = timeout(self.config().limits.opening_timeout, ready).await {
            let channel =
                RelayedChannel::new(link.session().peer().name(), reader, writer, relay.hold_session(link));
            let incoming = channel.accept(self.current_credentials(), self.config().streams());
            Box::pin(listener::greet(Arc::clone(self), incoming)).await;
        }
        Ok(())
    }
}
