//! Mutual verification during the handshake, and how a rejected side learns the reason.
//!
//! The rejecting side has the full reason, a [`Refusal`]. On every transport, the rejected side receives only
//! one byte, a TLS alert. [`describe_alert`] turns that alert into a hint for the operator of the rejected
//! side.

use std::sync::Arc;

use rustls::{AlertDescription, CertificateError, OtherError};
use rustls_pki_types::{CertificateDer, UnixTime};

use crate::{
    Address, CertificateRefused, Credentials, DialError, HandshakeError, NodeId, PeerIdentity, Role,
};

/// The reason for rejecting a peer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    /// The peer's certificate is not trusted.
    #[error(transparent)]
    Certificate(#[from] CertificateRefused),
    /// The peer is a member of our mesh, but not the node that we dialled.
    #[error("expected node {expected}, but {found} answered")]
    Unexpected { expected: NodeId, found: NodeId },
}

/// The error for a node at `address` that does not support the join protocol.
pub(crate) fn join_unsupported(address: &Address) -> DialError {
    let reason = "it admits no new hosts: joining is disabled there".to_owned();
    DialError::RefusedByPeer { address: address.clone(), reason }
}

/// Verifies the acceptor, which is the peer that we dialled.
pub(crate) fn verify_acceptor(
    ours: &Credentials,
    chain: &[CertificateDer<'_>],
    expected: Option<NodeId>,
    now: UnixTime,
) -> Result<PeerIdentity, Refusal> {
    let peer = ours.verify_peer(chain, now)?;
    match expected {
        _ if peer.role() != Role::Node => Err(CertificateRefused::NotANode.into()),
        Some(expected) if expected != peer.id() => Err(Refusal::Unexpected { expected, found: peer.id() }),
        _ => Ok(peer),
    }
}

/// Verifies the peer that dialled us.
pub(crate) fn verify_dialer(
    ours: &Credentials,
    chain: &[CertificateDer<'_>],
    now: UnixTime,
) -> Result<PeerIdentity, Refusal> {
    Ok(ours.verify_peer(chain, now)?)
}

/// Describes an alert from the peer. The text follows "the peer refused us:", so "it" means the peer.
pub(crate) fn describe_alert(alert: AlertDescription) -> String {
    let known = match alert {
        AlertDescription::UnknownCA => "it does not trust our authority",
        AlertDescription::CertificateExpired => {
            "our certificate is expired or not yet valid there: check both clocks"
        }
        AlertDescription::CertificateRevoked => {
            "our certificate was revoked: ask for a new one (`qmesh ca issue`)"
        }
        AlertDescription::AccessDenied => "it belongs to another mesh",
        AlertDescription::CertificateRequired => "we presented no certificate",
        AlertDescription::BadCertificate => "it expected another node at this address",
        AlertDescription::UnsupportedCertificate => {
            "our certificate was not issued for this purpose: a client cannot be dialled"
        }
        AlertDescription::CertificateUnknown => "it cannot read our certificate",
        AlertDescription::NoApplicationProtocol => "it does not speak our protocol",
        AlertDescription::HandshakeFailure | AlertDescription::ProtocolVersion => {
            "it shares no TLS version or cipher with us"
        }
        other => return format!("TLS alert {}", u8::from(other)),
    };
    known.to_owned()
}

// === impl Refusal ===

impl Refusal {
    /// The alert that is sent to the peer.
    pub(crate) fn alert(&self) -> AlertDescription {
        self.as_tls().into()
    }

    /// The refusal as a TLS error. Each kind has its own alert, see [`describe_alert`].
    pub(crate) fn as_tls(&self) -> CertificateError {
        let Self::Certificate(refused) = self else { return CertificateError::NotValidForName };
        match refused {
            CertificateRefused::OtherMesh { .. } => CertificateError::ApplicationVerificationFailure,
            CertificateRefused::UnknownAuthority => CertificateError::UnknownIssuer,
            CertificateRefused::Expired { .. } => CertificateError::Expired,
            CertificateRefused::NotYetValid { .. } => CertificateError::NotValidYet,
            CertificateRefused::Revoked => CertificateError::Revoked,
            CertificateRefused::Purpose | CertificateRefused::NotANode => CertificateError::InvalidPurpose,
            CertificateRefused::Missing
            | CertificateRefused::Malformed
            | CertificateRefused::Anonymous
            | CertificateRefused::Succession => CertificateError::Other(OtherError(Arc::new(self.clone()))),
        }
    }

    /// Converts the refusal into the error for an outgoing session.
    pub(crate) fn into_dial_error(self, address: &Address) -> DialError {
        let address = address.clone();
        match self {
            Self::Unexpected { expected, found } => DialError::UnexpectedPeer { address, expected, found },
            Self::Certificate(refused) => DialError::RefusedPeer { address, reason: refused.to_string() },
        }
    }

    /// Converts the refusal into the error for an incoming session.
    pub(crate) fn into_handshake_error(self, remote: Address) -> HandshakeError {
        HandshakeError::Refused { remote, reason: self.to_string() }
    }
}
