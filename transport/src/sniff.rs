//! What comes to a port for byte streams, and who answers it.
//!
//! Nodes speak TLS, either at once or inside WebSocket messages. Programs add protocols of their
//! own. Everybody else gets a short answer that says what this port is. All this is settled before a
//! connection counts as an incoming peer, in bounded time and memory.
//!
//! - `first_bytes`: tells what a peer wants; `http` and `gopher_pipe` know what their protocols look
//!   like, and answer
//! - `protocols`: the protocols of programs
//! - `dispatcher`: answers one connection
//! - `byte_stream`: the type of all connections

mod byte_stream;
mod dispatcher;
mod first_bytes;
pub(crate) mod gopher_pipe;
mod http;
mod protocols;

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

/// How many connections may be undecided, or get an answer, at a time. One more ends the oldest.
const UNDECIDED_MAX: usize = 1024;

/// The connections of one listener until it is clear what they want. Nothing moves unless
/// [`next`](Self::next) is polled.
pub(crate) struct Acceptor {
    dispatcher: Arc<Dispatcher>,
    undecided: FuturesUnordered<Abortable<BoxFuture<'static, Received>>>,
    /// How each of them is cut off, the oldest first.
    cuts: BTreeMap<u64, AbortHandle>,
    entered: u64,
}

/// A peer that wants a session: the next bytes are its complete offer of TLS.
pub(crate) struct Caller {
    pub(crate) stream: Box<dyn ByteStream>,
    pub(crate) ends: Ends,
}

struct Received {
    number: u64,
    caller: Option<Caller>,
}

// === impl Acceptor ===

impl Acceptor {
    pub(crate) fn new(dispatcher: Arc<Dispatcher>) -> Self {
        Self { dispatcher, undecided: FuturesUnordered::new(), cuts: BTreeMap::new(), entered: 0 }
    }

    /// Takes a connection that was just accepted.
    pub(crate) fn enter(&mut self, stream: Box<dyn ByteStream>, ends: Ends) {
        if self.cuts.len() >= UNDECIDED_MAX
            && let Some((_, oldest)) = self.cuts.pop_first()
        {
            oldest.abort();
        }
        let (number, dispatcher) = (self.entered, Arc::clone(&self.dispatcher));
        let received: BoxFuture<'static, Received> =
            Box::pin(async move { Received { number, caller: dispatcher.receive(stream, ends).await } });
        let (cut, registration) = AbortHandle::new_pair();
        self.undecided.push(Abortable::new(received, registration));
        self.cuts.insert(number, cut);
        self.entered += 1;
    }

    /// Ends all connections that have not come through.
    pub(crate) fn close(&mut self) {
        self.undecided.clear();
        self.cuts.clear();
    }

    /// Waits for the next peer that wants a session.
    ///
    /// # Cancel safety
    /// Cancelling loses nobody.
    pub(crate) async fn next(&mut self) -> Caller {
        while let Some(received) = self.undecided.next().await {
            let Ok(Received { number, caller }) = received else { continue };
            self.cuts.remove(&number);
            if let Some(caller) = caller {
                return caller;
            }
        }
        pending().await
    }
}

impl fmt::Debug for Acceptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Acceptor").field("undecided", &self.cuts.len()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
