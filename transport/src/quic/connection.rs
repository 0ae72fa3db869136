//! The quinn connection of a session, and its close reason.

use std::sync::OnceLock;

use quinn::{Connection, ConnectionError};

use super::{reason, send_buffer::SendBuffer};
use crate::{CloseCode, SessionClosed, session::shorten_reason};

/// The connection that a session and its channels share.
pub(super) struct SharedConnection {
    connection: Connection,
    pub(super) send_buffer: SendBuffer,
    /// The code and reason with which we closed the session.
    local_close: OnceLock<(CloseCode, String)>,
    /// The close reason, as first reported.
    reported_reason: OnceLock<SessionClosed>,
}

// === impl SharedConnection ===

impl SharedConnection {
    pub(super) fn new(connection: Connection, send_window: u64) -> Self {
        let send_buffer = SendBuffer::new(connection.clone(), send_window);
        Self { connection, send_buffer, local_close: OnceLock::new(), reported_reason: OnceLock::new() }
    }

    pub(super) fn quinn(&self) -> &Connection {
        &self.connection
    }

    /// Converts `error` to the session's close reason. All callers get the same reason.
    pub(super) fn end_reason(&self, error: &ConnectionError) -> SessionClosed {
        let reason = || match error {
            // Default to `SHUTDOWN` if no reason was recorded: an endpoint that shuts down closes its
            // connections directly, without going through the sessions.
            ConnectionError::LocallyClosed => {
                let shut_down = || (CloseCode::SHUTDOWN, "shutting down".to_owned());
                let (code, reason) = self.local_close.get().cloned().unwrap_or_else(shut_down);
                SessionClosed::Local { code, reason }
            }
            other => reason::session_closed(other),
        };
        self.reported_reason.get_or_init(reason).clone()
    }

    pub(super) fn closed_reason(&self) -> Option<SessionClosed> {
        self.connection.close_reason().map(|error| self.end_reason(&error))
    }

    /// Closes the session. A second call does nothing.
    pub(super) fn close(&self, code: CloseCode, reason: &str) {
        let reason = shorten_reason(reason);
        if self.closed_reason().is_none() && self.local_close.set((code, reason.to_owned())).is_ok() {
            self.connection.close(code.0.into(), reason.as_bytes());
        }
    }
}
