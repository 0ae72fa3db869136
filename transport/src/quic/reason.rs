//! Converts quinn's errors to this crate's errors.

use quinn::{ApplicationClose, ConnectionError, TransportErrorCode};
use rustls::AlertDescription;

use crate::{
    Address, CertificateRefused, CloseCode, DialError, HandshakeError, SessionClosed,
    handshake::{describe_alert, join_unsupported},
    tls::Verdict,
};

/// QUIC encodes a TLS alert as an error code by adding this offset (RFC 9001, section 4.8).
const ALERT_CODE_OFFSET: u64 = 0x100;

/// Converts the error of a session that this side did not close.
pub(super) fn session_closed(error: &ConnectionError) -> SessionClosed {
    match error {
        ConnectionError::ApplicationClosed(close) => {
            SessionClosed::Peer { code: close_code(close), reason: close_reason(close) }
        }
        ConnectionError::TimedOut => SessionClosed::Silent,
        ConnectionError::Reset => SessionClosed::Restarted,
        other => match peers_alert(other) {
            Some(alert) => SessionClosed::Refused(describe_alert(alert)),
            None => SessionClosed::Transport(other.to_string()),
        },
    }
}

/// Converts the error of a failed dial to `address`. `verdict` is the result of our check of the peer's
/// certificate, and a rejection in it takes precedence over `error`.
pub(super) fn dial_error(error: &ConnectionError, verdict: &Verdict, address: &Address) -> DialError {
    if let Some(Err(refusal)) = verdict.get() {
        return refusal.clone().into_dial_error(address);
    }
    let address = address.clone();
    match error {
        ConnectionError::TimedOut => DialError::Unreachable(address),
        ConnectionError::ConnectionClosed(close)
            if close.error_code == TransportErrorCode::CONNECTION_REFUSED =>
        {
            DialError::not_accepting(address)
        }
        ConnectionError::ApplicationClosed(close)
            if matches!(close_code(close), CloseCode::DROPPED | CloseCode::SHUTDOWN) =>
        {
            DialError::not_accepting(address)
        }
        ConnectionError::ApplicationClosed(close) => {
            let reason = format!("it closed ({}): {}", close_code(close).0, close_reason(close));
            DialError::RefusedByPeer { address, reason }
        }
        other => match peers_alert(other) {
            Some(alert) => DialError::RefusedByPeer { address, reason: describe_alert(alert) },
            None => DialError::Transport { address, reason: other.to_string() },
        },
    }
}

/// Converts the error of a failed join request to `address`.
pub(super) fn join_error(error: &ConnectionError, verdict: &Verdict, address: &Address) -> DialError {
    if peers_alert(error) == Some(AlertDescription::NoApplicationProtocol) {
        return join_unsupported(address);
    }
    dial_error(error, verdict, address)
}

/// Converts the error of a failed handshake with the incoming peer `remote`.
pub(super) fn handshake_error(error: &ConnectionError, verdict: &Verdict, remote: Address) -> HandshakeError {
    if let Some(Err(refusal)) = verdict.get() {
        return refusal.clone().into_handshake_error(remote);
    }
    match error {
        ConnectionError::TimedOut => HandshakeError::TimedOut { remote },
        error if our_alert(error) == Some(AlertDescription::CertificateRequired) => {
            HandshakeError::Refused { remote, reason: CertificateRefused::Missing.to_string() }
        }
        ConnectionError::ApplicationClosed(_) => HandshakeError::GaveUp { remote },
        ConnectionError::ConnectionClosed(close)
            if close.error_code == TransportErrorCode::APPLICATION_ERROR =>
        {
            HandshakeError::GaveUp { remote }
        }
        other => match peers_alert(other) {
            Some(alert) => HandshakeError::RefusedByPeer { remote, reason: describe_alert(alert) },
            None => HandshakeError::Transport { remote, reason: other.to_string() },
        },
    }
}

// === helpers ===

fn peers_alert(error: &ConnectionError) -> Option<AlertDescription> {
    let ConnectionError::ConnectionClosed(close) = error else { return None };
    alert(close.error_code)
}

fn our_alert(error: &ConnectionError) -> Option<AlertDescription> {
    let ConnectionError::TransportError(error) = error else { return None };
    alert(error.code)
}

fn alert(code: TransportErrorCode) -> Option<AlertDescription> {
    let alert = u64::from(code).checked_sub(ALERT_CODE_OFFSET)?;
    u8::try_from(alert).ok().map(AlertDescription::from)
}

fn close_code(close: &ApplicationClose) -> CloseCode {
    CloseCode(u32::try_from(close.error_code.into_inner()).unwrap_or(u32::MAX))
}

/// Returns the peer's close reason, with control characters replaced so that it fits on one line.
fn close_reason(close: &ApplicationClose) -> String {
    String::from_utf8_lossy(&close.reason).replace(char::is_control, " ")
}
