//! The accept loop of a listener.
//!
//! A listener maps its incoming connections to the futures that serve them, and passes that stream to [`serve`].
//!
//! ```no_run
//! use futures_util::StreamExt as _;
//! use qmesh_ingress::accept;
//! use tokio::{io::AsyncWriteExt as _, net::TcpListener};
//!
//! # async fn run(shutdown: impl Future<Output = ()>) -> std::io::Result<()> {
//! let listener = TcpListener::bind("127.0.0.1:7000").await?;
//! let accepted = accept::tcp(listener);
//! let connections = accepted.map(|(mut stream, remote)| async move {
//!     if let Err(error) = stream.write_all(b"hello\n").await {
//!         eprintln!("{remote}: {error}");
//!     }
//! });
//! accept::serve(connections, 1024, shutdown).await;
//! # Ok(())
//! # }
//! ```

use std::{io, net::SocketAddr, pin::pin, time::Duration};

use futures_util::{Stream, StreamExt as _, stream};
use qmesh::outside::RateLimit;
use tokio::{
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::{Instant, sleep},
};

/// The delay after a failed `accept`. An error such as running out of file descriptors repeats at once.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// Minimum interval between warnings about failed `accept` calls.
const WARN_EVERY: Duration = Duration::from_secs(10);

/// Runs each connection as a task on the current runtime, at most `limit` at a time. At the limit, `connections`
/// is not polled, so further clients wait in the listener's backlog. A panic closes only its own connection.
///
/// When `stop` resolves or the stream ends, the stream is dropped, which closes the listener. The function returns
/// once the open connections have finished.
///
/// # Cancel safety
/// Dropping the future closes the listener and aborts all connections.
pub async fn serve<C: Future<Output = ()> + Send + 'static>(
    connections: impl Stream<Item = C>,
    limit: usize,
    stop: impl Future<Output = ()>,
) {
    let (mut connections, mut stop, mut open) = (Box::pin(connections), pin!(stop), JoinSet::new());
    loop {
        tokio::select! {
            biased;
            () = &mut stop => break,
            // Ignore the result: the panic hook has already reported any panic.
            Some(_finished) = open.join_next() => {}
            connection = connections.next(), if open.len() < limit => match connection {
                Some(connection) => drop(open.spawn(connection)),
                None => break,
            },
        }
    }
    drop(connections);
    while open.join_next().await.is_some() {}
}

/// Yields the successful results of `accept`. Passes each error to `report`, and waits 100 ms before the next attempt.
pub fn with_backoff<T>(
    attempts: impl Stream<Item = io::Result<T>>,
    mut report: impl FnMut(io::Error),
) -> impl Stream<Item = T> {
    attempts.filter_map(move |attempt| {
        let accepted = attempt.map_err(&mut report).ok();
        async move {
            if accepted.is_none() {
                sleep(ACCEPT_BACKOFF).await;
            }
            accepted
        }
    })
}

/// The connections of a TCP listener with their remote addresses. Errors are handled as in [`with_backoff`], and
/// logged as rate-limited warnings.
pub fn tcp(listener: TcpListener) -> impl Stream<Item = (TcpStream, SocketAddr)> {
    let (address, warnings) = (listener.local_addr().ok(), RateLimit::new(1, WARN_EVERY));
    with_backoff(stream::poll_fn(move |cx| listener.poll_accept(cx).map(Some)), move |error| {
        if let Some(suppressed) = warnings.pass(Instant::now()) {
            let address = address.map(tracing::field::display);
            tracing::warn!(target: "qmesh::ingress", address, %error, suppressed, "cannot accept a connection");
        }
    })
}

#[cfg(test)]
mod tests;
