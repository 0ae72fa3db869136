//! The console: pages in a browser that show the whole mesh, served by one of its nodes.
//!
//! In reading order: `guard` decides who may ask, `server` takes requests, `answers`, `rates` and
//! `traces` answer them, and `pages` are the files that a browser gets. The pages ask the same questions as
//! a command line, and the node asks other nodes where it must. The pages only draw: all numbers
//! and texts come from the node, so that browsers and terminals show the same. The console runs on
//! a thread of its own, so that a look at the mesh holds up no call.

mod answers;
mod findings;
mod guard;
mod pages;
mod rates;
mod server;
mod texts;
mod traces;

use std::{
    fmt, io,
    net::{SocketAddr, TcpListener},
    sync::Arc,
};

use tokio_util::sync::{CancellationToken, DropGuard};

use crate::{
    console::{findings::Findings, guard::Guard, rates::Rates, server::Server},
    handle::Node,
    task::{Executor, Shards},
};

/// Minimum length of the console's token, which permits calls to services. The console does not start with a
/// shorter one.
const TOKEN_BYTES_MIN: usize = 16;

/// A console to be: pages in a browser that show the mesh, and call its services.
///
/// ```no_run
/// # fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let node: qmesh::Node = unimplemented!();
/// let console = qmesh::Console::at(([127, 0, 0, 1], 0).into()).serve(&node)?;
/// println!("{}", console.url());
/// # Ok(())
/// # }
/// ```
///
/// On a loopback address, all users of the host may use the console. Pages of other sites cannot.
/// On any other address a [`token`](Self::token) is needed, and it travels in plain text: put a
/// proxy that speaks TLS in front, or reach it through a tunnel. A proxy has to pass on the header
/// `Host` as the browser sends it, and a console behind one needs a token on any address.
///
/// Calls from the console are made as the guest `client/console` of its node:
/// [`Rules`](crate::Rules) that do not allow that name refuse these calls.
#[derive(Clone, Debug)]
#[must_use = "a console does nothing until it is served"]
pub struct Console {
    address: SocketAddr,
    token: Option<Token>,
}

/// A console that can be opened. It ends when this is dropped, or its node ends.
#[must_use = "the console ends when this is dropped"]
pub struct OpenConsole {
    address: SocketAddr,
    /// Ends what answers.
    _ends: DropGuard,
    /// What answers runs there. Dropped last.
    _thread: Shards,
}

/// Why there is no console.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConsoleError {
    /// Others than this host could ask, and nothing would say who may.
    #[error("a console on {0} can be reached from other hosts: it wants a token")]
    NoToken(SocketAddr),
    /// The token could be guessed.
    #[error("a token of {0} bytes is too short: it takes at least {TOKEN_BYTES_MIN}, without white space")]
    WeakToken(usize),
    /// The address cannot be listened on.
    #[error("cannot listen on {address} for a console: {source}")]
    Bind {
        /// The address.
        address: SocketAddr,
        /// What the system says.
        source: io::Error,
    },
    /// The system has no thread for it.
    #[error("no thread for a console: {0}")]
    Thread(io::Error),
}

/// What a browser must know. It is in no log.
#[derive(Clone)]
struct Token(Arc<str>);

impl Console {
    /// A console on that address; with port 0, on one that the system chooses.
    pub const fn at(address: SocketAddr) -> Self {
        Self { address, token: None }
    }

    /// Sets the token that every question needs: at least 16 letters, digits or signs. The page has
    /// a field for the token, or takes it from the end of its URL, `#token=…`, which browsers do
    /// not send. The token travels only in the header `Authorization`.
    pub fn token(mut self, token: &str) -> Self {
        self.token = Some(Token(token.into()));
        self
    }

    /// Serves it from now on: the mesh as that node sees it.
    ///
    /// # Errors
    /// The address is not loopback and there is no token, the token is too short, or the system has
    /// no socket or thread to give.
    ///
    /// # Panics
    /// Outside of the tokio runtime of the node.
    pub fn serve(self, node: &Node) -> Result<OpenConsole, ConsoleError> {
        let Self { address, token } = self;
        if let Some(Token(token)) = &token
            && (token.len() < TOKEN_BYTES_MIN || !token.bytes().all(|byte| byte.is_ascii_graphic()))
        {
            return Err(ConsoleError::WeakToken(token.len()));
        }
        if token.is_none() && !address.ip().is_loopback() {
            return Err(ConsoleError::NoToken(address));
        }
        let bound = |source| ConsoleError::Bind { address, source };
        let listener = TcpListener::bind(address).map_err(bound)?;
        listener.set_nonblocking(true).map_err(bound)?;
        let address = listener.local_addr().map_err(bound)?;
        let thread = Shards::start("qmesh-console", 1).map_err(ConsoleError::Thread)?;
        let there = thread.next();
        // A socket belongs to the thread that is told of it.
        let listener = there.enter(|| tokio::net::TcpListener::from_std(listener)).map_err(bound)?;
        let guard = Guard { address, token };
        let end = CancellationToken::new();
        let node = Arc::downgrade(node.inner());
        let server = Server {
            node,
            place: Executor::current(),
            guard,
            rates: Rates::default(),
            findings: Findings::default(),
        };
        drop(there.start(server.run(listener, end.clone())));
        Ok(OpenConsole { address, _ends: end.drop_guard(), _thread: thread })
    }
}

impl OpenConsole {
    /// Where it listens.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// What to open in a browser. No token is in it.
    #[must_use]
    pub fn url(&self) -> String {
        url_of(self.address)
    }
}

fn url_of(address: SocketAddr) -> String {
    format!("http://{address}/")
}

// === impl OpenConsole, Token ===

impl fmt::Debug for OpenConsole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("OpenConsole").field(&self.address).finish()
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_debug_line_has_no_token_in_it() {
        let console = Console::at(([127, 0, 0, 1], 0).into()).token("a-secret-of-some-length");
        assert!(!format!("{console:?}").contains("secret"), "{console:?}");
    }
}
