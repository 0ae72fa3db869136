//! The accept loop of a listener.
//!
//! A listener maps its incoming connections to the futures that serve them, and passes that stream to
//! [`supervise`], or to [`serve`] if it has no node.
//!
//! ```no_run
//! use futures_util::StreamExt as _;
//! use qmesh_ingress::accept;
//! use tokio::{io::AsyncWriteExt as _, net::TcpListener};
//!
//! # async fn run(node: qmesh::NodeRef, shutdown: impl Future<Output = ()> + Send) -> std::io::Result<()> {
//! let listener = TcpListener::bind("127.0.0.1:7000").await?;
//! let accepted = accept::tcp(listener);
//! let connections = accepted.map(|(mut stream, remote)| async move {
//!     if let Err(error) = stream.write_all(b"hello\n").await {
//!         eprintln!("{remote}: {error}");
//!     }
//! });
//! accept::supervise(&node, "hello://127.0.0.1:7000", connections, 1024, shutdown).await;
//! # Ok(())
//! # }
//! ```

use std::{io, net::SocketAddr, pin::pin, sync::Arc, time::Duration};

use futures_util::{
    FutureExt as _, Stream, StreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream, FuturesUnordered},
};
use qmesh::{NodeRef, limit::Slots, outside::RateLimit};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::Mutex,
    task::JoinSet,
    time::{Instant, sleep},
};
use tokio_util::task::AbortOnDropHandle;

/// The delay after a failed `accept`. An error such as running out of file descriptors repeats at once.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// Minimum interval between warnings about failed `accept` calls.
const WARN_EVERY: Duration = Duration::from_secs(10);

/// Like [`serve`], but as the row `listener/NAME` of the node's supervision tree, with one row below it for all
/// connections. They run on the node's shards, and their panics are reported.
///
/// If `connections` panics, it is polled again after a backoff. The port and its connections stay open meanwhile.
/// The streams of this module allow that, also with `map`, but `unfold` and `then` do not: use [`repeat`].
///
/// # Cancel safety
/// Dropping the future closes the listener and aborts all connections.
pub fn supervise<'a, C: Future<Output = ()> + Send + 'static>(
    node: &NodeRef,
    name: &str,
    connections: impl Stream<Item = C> + Send + 'a,
    limit: usize,
    stop: impl Future<Output = ()> + Send + 'a,
) -> BoxFuture<'a, ()> {
    let row = format!("listener/{name}");
    let group = node.task_group(&format!("{row}/connections"));
    let connections = connections.map(move |connection| group.run(connection)).boxed();
    supervise_boxed(node.clone(), row, connections, limit, stop.boxed())
}

fn supervise_boxed<'a>(
    node: NodeRef,
    row: String,
    connections: BoxStream<'a, BoxFuture<'static, Option<()>>>,
    limit: usize,
    stop: BoxFuture<'a, ()>,
) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        // Both outlast the restarts of the loop.
        let connections = Mutex::new(connections);
        let open = Mutex::new(FuturesUnordered::new());
        let accepting = node.task_group(&row).supervise(|| async {
            let mut connections = connections.lock().await;
            let mut open = open.lock().await;
            loop {
                tokio::select! {
                    biased;
                    Some(_finished) = open.next() => {}
                    connection = connections.next(), if open.len() < limit => match connection {
                        Some(connection) => open.push(AbortOnDropHandle::new(node.spawn(connection))),
                        None => return,
                    },
                    // The limit is zero.
                    else => std::future::pending::<()>().await,
                }
            }
        });
        tokio::select! {
            biased;
            () = stop => {}
            () = accepting => {}
        }
        drop(connections);
        let mut open = open.into_inner();
        while open.next().await.is_some() {}
    })
}

/// Yields the results of `accept` until one is `None`. After a panic, the next poll calls `accept` again.
pub fn repeat<T, F: Future<Output = Option<T>>>(mut accept: impl FnMut() -> F) -> impl Stream<Item = T> {
    let mut waiting = None;
    stream::poll_fn(move |cx| {
        let mut attempt = waiting.take().unwrap_or_else(|| Box::pin(accept()));
        let polled = attempt.as_mut().poll(cx);
        waiting = polled.is_pending().then_some(attempt);
        polled
    })
}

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

/// Makes each connection take one of the `slots` first. One that is refused is dropped, which closes it. Also returns
/// the limit for the accept loop, which includes the connections that wait.
pub fn limited<C: Future<Output = ()> + Send + 'static, S: Stream<Item = C>>(
    connections: S,
    slots: Slots,
) -> (impl Stream<Item = BoxFuture<'static, ()>>, usize) {
    let accepted_max = slots.max().saturating_add(Slots::WAITERS_MAX);
    let slots = Arc::new(slots);
    let admit = move |connection: C| -> BoxFuture<'static, ()> {
        let slots = Arc::clone(&slots);
        let connection = Box::pin(connection);
        Box::pin(async move {
            // A refusal has been reported.
            if let Ok(_slot) = slots.take().await {
                connection.await;
            }
        })
    };
    (connections.map(admit), accepted_max)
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
