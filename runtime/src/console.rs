//! The web console: a browser UI for the whole mesh, served by one of its nodes.
//!
//! In reading order: `guard` authorizes requests, `server` routes them, `answers`, `rates` and `traces` build
//! the responses, and `pages` holds the static files. The pages send the same queries as a control client,
//! and the node forwards them to other nodes as needed. The pages only render: all numbers and strings come
//! from the node, so browsers and terminals show the same values. The console runs on its own thread, so that
//! it never delays calls.

mod answers;
mod deletes;
mod findings;
mod guard;
mod history;
mod pages;
mod rates;
mod server;
mod texts;
mod traces;

use std::{
    io,
    net::{SocketAddr, TcpListener},
    sync::Arc,
};

use tokio_util::sync::{CancellationToken, DropGuard};

#[cfg(any(test, feature = "__fuzzing"))]
pub(crate) use self::guard::fuzz as fuzz_guard;
use crate::{
    console::{findings::Findings, guard::Guard, rates::Rates, server::Server},
    handle::Node,
    limit::{Limit, Slots},
    task::{Executor, Shards},
};

/// Minimum length of the console's token, which permits calls to services. The console does not start with a
/// shorter one.
const TOKEN_BYTES_MIN: usize = 16;

/// A builder for the web console, a browser UI that shows the mesh and calls its services.
///
/// ```no_run
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node: qmesh::Node = unimplemented!();
/// let console = qmesh::diagnostics::Console::at(([127, 0, 0, 1], 0).into()).serve(&node)?;
/// println!("{}", console.url());
/// # Ok(())
/// # }
/// ```
///
/// On a loopback address, every user of the host can use the console, but pages from other sites cannot. Any
/// other address requires a [`token`](Self::token). The token is sent in plain text, so use a TLS proxy or a
/// tunnel. A proxy must forward the browser's `Host` header unchanged, and a console behind a proxy needs a
/// token on any address.
///
/// The console makes calls as the control client `client/console` of its node. [`Rules`](crate::Rules) must
/// allow that name, or the calls are refused.
#[derive(Clone, Debug)]
#[must_use = "a console does nothing until it is served"]
pub struct Console {
    address: SocketAddr,
    token: Option<Token>,
    allows_deletes: bool,
}

/// A running console. It stops when this handle is dropped or its node stops.
#[must_use = "the console stops when this is dropped"]
pub struct OpenConsole {
    address: SocketAddr,
    /// Stops the server on drop.
    _stop_on_drop: DropGuard,
    /// The server's thread. Dropped last.
    _thread: Shards,
}

/// An error starting the console.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConsoleError {
    /// The address is reachable from other hosts, and no token is set.
    #[error("a console on {0} can be reached from other hosts: it requires a token")]
    NoToken(SocketAddr),
    /// The token is short enough to be guessed.
    #[error("a token of {0} bytes is too short: use at least {TOKEN_BYTES_MIN}, without white space")]
    WeakToken(usize),
    /// The address could not be bound.
    #[error("cannot listen on {address} for a console: {source}")]
    Bind {
        /// The address.
        address: SocketAddr,
        /// The operating system's error.
        source: io::Error,
    },
    /// The console's thread could not be started.
    #[error("cannot start the console's thread: {0}")]
    Thread(io::Error),
}

/// The secret that a browser must present. It is never logged.
#[derive(Clone)]
struct Token(Arc<str>);

impl Console {
    /// Creates a console for the given address. Port 0 selects an ephemeral port.
    pub const fn at(address: SocketAddr) -> Self {
        Self { address, token: None, allows_deletes: false }
    }

    /// Sets the token that every API request must carry: at least 16 letters, digits or symbols. The user
    /// enters it on the page, or appends it to the URL as the fragment `#token=…`, which browsers do not
    /// send. The token is sent only in the `Authorization` header.
    pub fn token(mut self, token: &str) -> Self {
        self.token = Some(Token(token.into()));
        self
    }

    /// Lets a console without a token delete stored entities, reminders and outbox calls. One with a token always may.
    pub const fn allow_deletes(mut self) -> Self {
        self.allows_deletes = true;
        self
    }

    /// Starts serving the console, which shows the mesh as `node` sees it.
    ///
    /// # Errors
    /// The address is not loopback and there is no token, the token is too short, or the socket or thread
    /// could not be created.
    ///
    /// # Panics
    /// If called outside the node's tokio runtime.
    pub fn serve(self, node: &Node) -> Result<OpenConsole, ConsoleError> {
        self.check()?;
        let Self { address, token, allows_deletes } = self;
        let allows_deletes = allows_deletes || token.is_some();
        let bind_error = |source| ConsoleError::Bind { address, source };
        let listener = TcpListener::bind(address).map_err(bind_error)?;
        listener.set_nonblocking(true).map_err(bind_error)?;
        let address = listener.local_addr().map_err(bind_error)?;
        let thread = Shards::start("qmesh-console", 1).map_err(ConsoleError::Thread)?;
        let executor = thread.next();
        // Register the socket with the runtime of the console's thread.
        let listener = executor.enter(|| tokio::net::TcpListener::from_std(listener)).map_err(bind_error)?;
        let guard = Guard { address, token };
        let shutdown = CancellationToken::new();
        let limiters = &node.inner().limiters;
        let node_executor = node.inner().own_executor().enter(Executor::current);
        let node = Arc::downgrade(node.inner());
        let server = Server {
            node,
            node_executor,
            guard,
            allows_deletes,
            connections: limiters.get(Limit::ConsoleConnections),
            api_slots: Slots::patient(limiters.get(Limit::ConsoleRequests)),
            rates: Rates::default(),
            findings: Findings::default(),
        };
        drop(executor.start(server.run(listener, shutdown.clone())));
        Ok(OpenConsole { address, _stop_on_drop: shutdown.drop_guard(), _thread: thread })
    }

    pub(crate) fn check(&self) -> Result<(), ConsoleError> {
        let is_strong =
            |token: &str| token.len() >= TOKEN_BYTES_MIN && token.bytes().all(|it| it.is_ascii_graphic());
        match &self.token {
            Some(Token(token)) if !is_strong(token) => Err(ConsoleError::WeakToken(token.len())),
            None if !self.address.ip().is_loopback() => Err(ConsoleError::NoToken(self.address)),
            _ => Ok(()),
        }
    }
}

impl OpenConsole {
    /// Returns the address that the console listens on.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the URL to open in a browser. It does not contain the token.
    #[must_use]
    pub fn url(&self) -> String {
        url_of(self.address)
    }
}

fn url_of(address: SocketAddr) -> String {
    format!("http://{address}/")
}

impl_debug!(OpenConsole, it => it.address);
impl_debug!(Token);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_output_omits_the_token() {
        let console = Console::at(([127, 0, 0, 1], 0).into()).token("a-secret-of-some-length");
        assert!(!format!("{console:?}").contains("secret"), "{console:?}");
    }
}
