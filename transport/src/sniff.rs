//! Protocol detection and dispatch for the connections on a byte stream port.
//!
//! Nodes speak TLS, either directly or inside WebSocket messages. The application can register custom
//! protocols. Any other client gets a short response that explains what this port is for. Detection uses
//! bounded time and memory, and completes before a connection counts as an incoming peer.
//!
//! - `first_bytes`: detects the protocol; `http` and `gopher_pipe` recognize their protocols
//! - `refusal`, `wrong_port`: the error for a client at the wrong port, also at ports for external clients
//! - `protocols`: the custom protocols that the application registers
//! - `dispatcher`: handles one connection
//! - `byte_stream`: the trait that all connections implement

mod byte_stream;
mod dispatcher;
mod first_bytes;
pub(crate) mod gopher_pipe;
mod http;
mod protocols;
mod refusal;
pub(crate) mod wrong_port;

#[cfg(any(test, feature = "__fuzzing"))]
pub(crate) mod fuzzing;

use std::{collections::BTreeMap, fmt, future::pending, sync::Arc};

use futures_util::{
    StreamExt as _,
    future::{AbortHandle, Abortable, BoxFuture},
    stream::FuturesUnordered,
};

#[cfg(feature = "websocket")]
pub(crate) use self::http::WEBSOCKET_PROTOCOL;
pub use self::protocols::{Protocol, ProtocolError, Protocols, Visitor, VisitorStream, Visitors};
pub(crate) use self::{
    byte_stream::{ByteStream, Rewound},
    dispatcher::Dispatcher,
};
use crate::stream::Ends;

/// Maximum number of connections that are in protocol detection or receiving a response. When it is exceeded,
/// the oldest is closed.
const UNDECIDED_MAX: usize = 1024;

/// The connections of one listener whose protocol is still being detected. They only make progress while
/// [`next`](Self::next) is polled.
pub(crate) struct Acceptor {
    dispatcher: Arc<Dispatcher>,
    undecided: FuturesUnordered<Abortable<BoxFuture<'static, Dispatched>>>,
    /// The abort handles of the connections in `undecided`, keyed by connection number, so the oldest is
    /// first.
    abort_handles: BTreeMap<u64, AbortHandle>,
    /// The number to assign to the next connection.
    next_number: u64,
}

/// A peer that requests a session. The next bytes on its stream are a complete TLS ClientHello.
pub(crate) struct SessionRequest {
    pub(crate) stream: Box<dyn ByteStream>,
    /// The local and remote addresses of the stream.
    pub(crate) ends: Ends,
}

/// The result of dispatching the connection with this `number`: a session request, if the peer made one.
struct Dispatched {
    number: u64,
    session_request: Option<SessionRequest>,
}

// === impl Acceptor ===

impl Acceptor {
    pub(crate) fn new(dispatcher: Arc<Dispatcher>) -> Self {
        Self {
            dispatcher,
            undecided: FuturesUnordered::new(),
            abort_handles: BTreeMap::new(),
            next_number: 0,
        }
    }

    /// Adds a newly accepted connection.
    pub(crate) fn add_connection(&mut self, stream: Box<dyn ByteStream>, ends: Ends) {
        if self.abort_handles.len() >= UNDECIDED_MAX
            && let Some((_, oldest)) = self.abort_handles.pop_first()
        {
            oldest.abort();
        }
        let (number, dispatcher) = (self.next_number, Arc::clone(&self.dispatcher));
        let received: BoxFuture<'static, Dispatched> = Box::pin(async move {
            Dispatched { number, session_request: dispatcher.receive(stream, ends).await }
        });
        let (abort_handle, registration) = AbortHandle::new_pair();
        self.undecided.push(Abortable::new(received, registration));
        self.abort_handles.insert(number, abort_handle);
        self.next_number += 1;
    }

    /// Closes all connections that are still pending.
    pub(crate) fn close(&mut self) {
        self.undecided.clear();
        self.abort_handles.clear();
    }

    /// Waits for the next peer that requests a session.
    ///
    /// # Cancel safety
    /// Cancel safe: no peer is lost.
    pub(crate) async fn next(&mut self) -> SessionRequest {
        while let Some(received) = self.undecided.next().await {
            let Ok(Dispatched { number, session_request }) = received else { continue };
            self.abort_handles.remove(&number);
            if let Some(session_request) = session_request {
                return session_request;
            }
        }
        pending().await
    }
}

impl fmt::Debug for Acceptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Acceptor").field("undecided", &self.abort_handles.len()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
