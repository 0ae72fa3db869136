//! Converts stream and handshake failures to the errors that all transports share.

use std::io::ErrorKind;

use rustls::AlertDescription;

use super::wire::WireError;
use crate::{
    Address, CertificateRefused, DialError, HandshakeError, SessionClosed,
    handshake::{describe_alert, join_unsupported},
    mux::HelloError,
    tls::Verdict,
};

/// An error from the handshake or the hello exchange.
#[derive(Debug, thiserror::Error)]
pub(super) enum SetupError {
    #[error(transparent)]
    Wire(#[from] WireError),
    #[error(transparent)]
    Hello(#[from] HelloError),
    #[error("a new host did not send a valid join request")]
    NoRequest,
}

/// Converts the error of a session that neither side closed deliberately.
pub(super) fn session_closed(error: &WireError) -> SessionClosed {
    match peers_alert(error) {
        Some(alert) => SessionClosed::Refused(describe_alert(alert)),
        None if has_ended(error) => SessionClosed::Cut,
        None => SessionClosed::Transport(error.to_string()),
    }
}

/// Converts the error of a dial to `address` that failed after receiving `received` bytes. `verdict` is the
/// result of our check of the peer's certificate, and a rejection in it takes precedence over `error`.
pub(super) fn dial_error(
    error: &SetupError,
    verdict: &Verdict,
    received: u64,
    address: &Address,
) -> DialError {
    if let Some(Err(refusal)) = verdict.get() {
        return refusal.clone().into_dial_error(address);
    }
    let address = address.clone();
    let SetupError::Wire(error) = error else {
        return DialError::Transport { address, reason: error.to_string() };
    };
    match peers_alert(error) {
        Some(alert) => DialError::RefusedByPeer { address, reason: describe_alert(alert) },
        None if received == 0 && has_ended(error) => DialError::not_accepting(address),
        None => DialError::Transport { address, reason: error.to_string() },
    }
}

/// Converts the error of a failed join request to `address`.
pub(super) fn join_error(
    error: &SetupError,
    verdict: &Verdict,
    received: u64,
    address: &Address,
) -> DialError {
    if let SetupError::Wire(error) = error
        && peers_alert(error) == Some(AlertDescription::NoApplicationProtocol)
    {
        return join_unsupported(address);
    }
    dial_error(error, verdict, received, address)
}

/// Converts the error of a failed handshake with the incoming peer `remote`.
pub(super) fn handshake_error(error: &SetupError, verdict: &Verdict, remote: Address) -> HandshakeError {
    if let Some(Err(refusal)) = verdict.get() {
        return refusal.clone().into_handshake_error(remote);
    }
    match error {
        SetupError::Wire(WireError::Tls(rustls::Error::NoCertificatesPresented)) => {
            HandshakeError::Refused { remote, reason: CertificateRefused::Missing.to_string() }
        }
        SetupError::Wire(WireError::Tls(rustls::Error::AlertReceived(alert))) => {
            HandshakeError::RefusedByPeer { remote, reason: describe_alert(*alert) }
        }
        SetupError::Wire(error) if has_ended(error) => HandshakeError::GaveUp { remote },
        other => HandshakeError::Transport { remote, reason: other.to_string() },
    }
}

// === helpers ===

const fn peers_alert(error: &WireError) -> Option<AlertDescription> {
    match error {
        WireError::Tls(rustls::Error::AlertReceived(alert)) => Some(*alert),
        WireError::Tls(_) | WireError::Stream(_) | WireError::Ended => None,
    }
}

fn has_ended(error: &WireError) -> bool {
    match error {
        WireError::Ended => true,
        WireError::Stream(error) => {
            use ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
            [BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof].contains(&error.kind())
        }
        WireError::Tls(_) => false,
    }
}
