//! Services without a Rust contract that start and stop while their node runs.

use std::{fmt, sync::Arc};

use crate::{
    handle::node_ref::NodeRef,
    node::NodeInner,
    service::{Endpoint, RawContract, RawService, Server, ServiceStartError},
};

/// A service that [`NodeRef::serve_raw`] has started. The service runs until [`stop`](Self::stop), or until its
/// node ends.
#[must_use = "without this value, the service runs until its node ends"]
pub struct Served {
    node: Arc<NodeInner>,
    endpoint: Arc<dyn Endpoint>,
}

/// Why a running node does not start a service.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ServeError {
    /// The node serves another service of this name.
    #[error("the node serves another service of the name {0}")]
    NameTaken(String),
    /// The node shuts down, or has ended.
    #[error("the node stops")]
    Stopping,
    /// The directory does not take the service, since the node's record would be too large, for example.
    #[error("the directory does not take the service: {0}")]
    Unlisted(String),
    /// A setting of the server is wrong, or its actor did not start.
    #[error("the service does not start: {0}")]
    Start(String),
}

impl NodeRef {
    /// Starts a service on the running node, and puts the service into the directory.
    ///
    /// # Errors
    /// [`ServeError`]. The node does not serve the service.
    ///
    /// # Cancel safety
    /// After a cancellation the service may run until the node ends.
    pub async fn serve_raw<S: RawService>(
        &self,
        server: Server<RawContract, S>,
    ) -> Result<Served, ServeError> {
        let node = self.inner();
        if node.has_ended() || node.is_draining() {
            return Err(ServeError::Stopping);
        }
        let endpoint = node.start_service(Box::new(server)).await.map_err(|error| match error {
            ServiceStartError::NameTaken(name) => ServeError::NameTaken(name.to_string()),
            other => ServeError::Start(other.to_string()),
        })?;
        let served = Served { node: Arc::clone(node), endpoint };
        if let Err(error) = node.announce_services() {
            served.stop().await;
            return Err(ServeError::Unlisted(error.to_string()));
        }
        Ok(served)
    }
}

impl Served {
    /// Takes the service out of the directory at once, and frees its name. Calls that have not begun are *not
    /// executed*, and their callers try other endpoints. Calls that have begun come to their end. A
    /// [job at the end](Server::stopping) does not run.
    ///
    /// # Cancel safety
    /// After a cancellation the name may stay taken.
    pub async fn stop(self) {
        self.node.stop_service(&self.endpoint).await;
    }
}

// === impl Served ===

impl fmt::Debug for Served {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Served").field(&self.endpoint.name()).finish()
    }
}
