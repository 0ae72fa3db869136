//! The handle of a callback, a service that is reachable only through its reference.

use std::sync::Arc;

use crate::{
    client::RawClient,
    contract::Remote,
    handle::{Node, node_ref::NodeRef},
    node::{CallbackError, CallbackGuard, Target},
    service::{Contract, RawContract, Serve, Server},
};

/// A handle to a running callback, created by [`Node::callback`]. `C` is the client type that calls it.
///
/// Dropping the handle stops the callback. Queued calls and all later calls are *not executed*, with
/// [`Reason::Stale`](crate::Reason::Stale). Tasks spawned by its handlers are dropped. Running calls may
/// continue for up to [`drain_timeout`](crate::Config::drain_timeout), after which the state is dropped.
#[must_use = "the callback stops when this handle is dropped"]
pub struct Callback<C> {
    remote: Remote<C>,
    guard: CallbackGuard,
}

/// Associates a contract with its client type. `#[qmesh::service]` implements this trait.
pub trait HasClient: Contract {
    /// The client type, for example `ChatClient`.
    type Client;
}

impl Node {
    /// Starts a server as a *callback*: a service that is not in the directory, and is reachable only through
    /// its [reference](Callback::remote). The reference contains a random 128-bit id.
    ///
    /// A node may run many callbacks of one contract, as well as a service of that contract. Rules, traces
    /// and metrics identify a callback by its server's name. Queues, policies, layers, jobs and restarts work
    /// as for any service, but the [`stopping`](Server::stopping) hook runs only if the node shuts down while
    /// the callback is running.
    ///
    /// ```
    /// # use qmesh::{Remote, prelude::*};
    /// # #[qmesh::service(name = "docs.Progress")]
    /// # trait Progress { async fn done(&self, percent: u8); }
    /// # #[qmesh::service(name = "docs.Backup")]
    /// # trait Backup { async fn run(&self, progress: Remote<ProgressClient>); }
    /// struct Bar;
    ///
    /// impl Progress for Bar {
    ///     async fn done(&self, percent: u8) {
    ///         println!("{percent}%");
    ///     }
    /// }
    ///
    /// # async fn back_up(node: &Node) -> Result<(), Box<dyn std::error::Error>> {
    /// let progress = node.callback(ProgressServer::new(|| Bar)).await?;
    /// node.client::<BackupClient>().run(progress.remote()).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`CallbackError`]. The callback is not started.
    ///
    /// # Cancel safety
    /// Cancel safe: the callback is stopped.
    pub async fn callback<C, S>(&self, server: Server<C, S>) -> Result<Callback<C::Client>, CallbackError>
    where
        C: HasClient + Serve<S>,
        S: Send + 'static,
    {
        NodeRef::from(self).callback(server).await
    }
}

impl NodeRef {
    /// Starts a server as a callback. See [`Node::callback`].
    ///
    /// # Errors
    /// [`CallbackError`]. The callback is not started.
    ///
    /// # Cancel safety
    /// Cancel safe: the callback is stopped.
    pub async fn callback<C, S>(&self, server: Server<C, S>) -> Result<Callback<C::Client>, CallbackError>
    where
        C: HasClient + Serve<S>,
        S: Send + 'static,
    {
        let (node, name) = (self.inner(), Arc::clone(&server.settings.name));
        let guard = node.start_callback(Box::new(server)).await?;
        let remote = Remote::new(Target::here(node, Some(guard.id)).reference(&name, None));
        Ok(Callback { remote, guard })
    }
}

impl<C> Callback<C> {
    /// Returns the callback's reference, which can be sent in a message.
    #[must_use]
    pub fn remote(&self) -> Remote<C> {
        self.remote.clone()
    }

    /// Stops the callback, like dropping the handle, and waits for its running calls to finish. The callback
    /// then no longer counts towards the node's callback limit.
    ///
    /// # Cancel safety
    /// Cancel safe: the callback still stops.
    pub async fn close(self) {
        self.guard.close().await;
    }
}

// === impl Callback, RawContract ===

impl_debug!(Callback<C>, it => it.remote);

impl HasClient for RawContract {
    type Client = RawClient;
}
