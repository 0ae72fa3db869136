//! The handle of a callback: a service that only its reference reaches.

use std::{fmt, sync::Arc};

use crate::{
    client::RawClient,
    contract::Remote,
    handle::{Node, node_ref::NodeRef},
    node::{CallbackError, CallbackGuard, Target},
    service::{Contract, RawContract, Serve, Server},
};

/// A running callback, which [`Node::callback`] has started. `C` is the client that calls it.
///
/// Dropping the handle ends the callback. Calls that wait in its queue, and all later calls, are *not executed*,
/// with [`Reason::Stale`](crate::Reason::Stale). Tasks of its handlers are dropped. Calls that have begun may go on
/// for [`drain_timeout`](crate::Config::drain_timeout); then the state is dropped.
#[must_use = "the callback ends when this handle is dropped"]
pub struct Callback<C> {
    remote: Remote<C>,
    guard: CallbackGuard,
}

/// A contract, and the client that calls it. `#[qmesh::service]` implements this trait.
pub trait HasClient: Contract {
    /// For example `ChatClient`.
    type Client;
}

impl Node {
    /// Starts a server as a *callback*: a service that is in no directory, and that only its
    /// [reference](Callback::remote) reaches. The reference has a random id of 128 bits.
    ///
    /// A node may have many callbacks of one contract, and a service of that contract beside them. Rules, traces and
    /// metrics know a callback by the name of its server. Queue, policies, layers, jobs and restarts are those of
    /// any service, but the job at the [end](Server::stopping) runs only if the node shuts down first.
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
    /// [`CallbackError`]. Nothing runs.
    ///
    /// # Cancel safety
    /// Cancel safe: the callback ends.
    pub async fn callback<C, S>(&self, server: Server<C, S>) -> Result<Callback<C::Client>, CallbackError>
    where
        C: HasClient + Serve<S>,
        S: Send + 'static,
    {
        NodeRef::from(self).callback(server).await
    }
}

impl NodeRef {
    /// As [`Node::callback`].
    ///
    /// # Errors
    /// [`CallbackError`]. Nothing runs.
    ///
    /// # Cancel safety
    /// Cancel safe: the callback ends.
    pub async fn callback<C, S>(&self, server: Server<C, S>) -> Result<Callback<C::Client>, CallbackError>
    where
        C: HasClient + Serve<S>,
        S: Send + 'static,
    {
        let (node, name) = (self.inner(), Arc::clone(&server.name));
        let guard = node.start_callback(Box::new(server)).await?;
        let remote = Remote::new(Target::here(node, Some(guard.id)).reference(&name, None));
        Ok(Callback { remote, guard })
    }
}

impl<C> Callback<C> {
    /// The reference, for a message.
    #[must_use]
    pub fn remote(&self) -> Remote<C> {
        self.remote.clone()
    }

    /// Ends the callback as dropping it does, and waits until its last calls have ended. From then on the callback
    /// does not count for the limit of its node.
    ///
    /// # Cancel safety
    /// Cancel safe: the callback ends all the same.
    pub async fn close(self) {
        self.guard.close().await;
    }
}

// === impl Callback, RawContract ===

impl<C> fmt::Debug for Callback<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Callback").field(&self.remote).finish()
    }
}

impl HasClient for RawContract {
    type Client = RawClient;
}
