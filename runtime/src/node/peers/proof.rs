//! Closes a session when the peer's certificate has expired, was revoked, or comes from a CA that is no
//! longer trusted.
//!
//! A renewal does not replace sessions, because that would abort their streams. Instead, a node sends its new
//! chain on each control channel, and signs the receiver's id with the certified key. Only that receiver sees
//! the signature, so the thief of an old key cannot extend a session with a chain copied from gossip.

use std::time::{Duration, UNIX_EPOCH};

use qmesh_transport::{CertificateRefused, CloseCode, Credentials, NodeId, PeerIdentity, Role};
use tokio::time::sleep;

use crate::{
    node::NodeInner,
    time::wall_clock::system_time,
    wire::{
        control,
        link::Link,
        messages::{Proof, control::Kind},
    },
};

/// The prefix of the message that a proof signs.
const CONTEXT: &[u8] = b"qmesh session proof v1\0";
/// Maximum time between checks of a peer's certificate.
const CHECK_INTERVAL_MAX: Duration = Duration::from_mins(1);

/// The close reason for sessions of a peer whose certificate was revoked.
const REVOKED: &str = "the certificate of this peer was revoked";

impl NodeInner {
    /// Exchanges proofs with the peer until its certificate is no longer valid, and then closes the
    /// session. Returns the reason. Cancel safe.
    pub(super) async fn close_when_invalid(&self, link: &Link) -> String {
        let (mut revocations, mut own_changes) =
            (self.lists_replaced.follow(), self.credentials_changed.follow());
        let mut clock_steps = self.clock_stepped.follow();
        let refused = loop {
            send_own(self, link);
            let peer = match check(self, link) {
                Ok(peer) => peer,
                Err(refused) => break refused,
            };
            // A certificate is still valid during its last second.
            let end = peer.valid_until().unwrap_or(UNIX_EPOCH) + Duration::from_secs(1);
            let left = end.duration_since(system_time()).unwrap_or_default();
            tokio::select! {
                biased;
                () = revocations.changed() => {}
                () = own_changes.changed() => reverify(self, link),
                () = clock_steps.changed() => {}
                () = link.proofs.received() => {}
                () = sleep(left.clamp(Duration::from_secs(1), CHECK_INTERVAL_MAX)) => {}
            }
        };
        match &refused {
            CertificateRefused::Revoked => link.close(CloseCode::REVOKED, REVOKED),
            _ => link.close(CloseCode::UNTRUSTED, &format!("{} refuses this peer: {refused}", self.name())),
        }
        refused.to_string()
    }
}

/// Sends this node's chain, unless the peer already has it or is a control client.
fn send_own(node: &NodeInner, link: &Link) {
    if link.session().peer().role() == Role::Node && link.proofs.mark_sent(node.credentials_changed.count()) {
        let proof = proof_for(link.session().peer().id(), &node.current_credentials());
        control::send(&link.control, Kind::Proof(proof));
    }
}

/// Updates the root CA of the peer's identity, which determines the revocation lists that apply.
fn reverify(node: &NodeInner, link: &Link) {
    let (own, proven) = (node.current_credentials(), link.peer());
    // `check` handles a peer that is no longer valid.
    if !own.revocations().revoke(&proven)
        && let Ok(peer) = own.reverify(&proven, system_time())
    {
        link.proofs.accept(peer);
    }
}

/// Returns the peer's most recent valid identity.
fn check(node: &NodeInner, link: &Link) -> Result<PeerIdentity, CertificateRefused> {
    let (own, now, proven) = (node.current_credentials(), system_time(), link.peer());
    let verdict = own.check_peer(&proven, now);
    if verdict == Err(CertificateRefused::Revoked) {
        return verdict.map(|()| proven);
    }
    // An invalid proof is checked again, because its CA may be trusted later. Most proofs repeat the
    // certificate of the handshake, and need no verification.
    let is_known =
        |proof: &Proof| proof.certificates.first().is_some_and(|leaf| **leaf == **proven.certificate());
    let pending = link.proofs.latest().filter(|proof| verdict.is_err() || !is_known(proof));
    let offered = pending.and_then(|proof| {
        let peer = own.verify_chain(&proof.certificates, now).ok()?;
        peer.verify_signature(&signed_message(own.id()), &proof.signature).then_some(peer)
    });
    let is_same_owner = |peer: &PeerIdentity| {
        (peer.id(), peer.role(), peer.name()) == (proven.id(), proven.role(), proven.name())
    };
    match offered.filter(is_same_owner) {
        Some(newer) => {
            link.proofs.accept(newer.clone());
            Ok(newer)
        }
        None => verdict.map(|()| proven),
    }
}

/// Builds the proof of `credentials` for one receiver.
pub(crate) fn proof_for(receiver: NodeId, credentials: &Credentials) -> Proof {
    let certificates = credentials.certificate_chain().iter().map(|der| der.to_vec()).collect();
    Proof { certificates, signature: credentials.sign(&signed_message(receiver)) }
}

fn signed_message(receiver: NodeId) -> Vec<u8> {
    [CONTEXT, receiver.as_bytes()].concat()
}
