//! Readiness that a service reports about itself.

use std::sync::{Arc, Weak};

use crate::service::{Context, ServiceCore};

/// A handle with which a service reports whether it is ready for calls. See [`Context::readiness`]. Clones
/// refer to the same service.
#[derive(Clone)]
pub struct Readiness(Weak<ServiceCore>);

impl Context {
    /// Returns a handle with which the running service can mark itself as not ready, for example while its
    /// database is down, and later as ready again. A task that monitors the database can keep the handle.
    ///
    /// ```
    /// # use qmesh::prelude::*;
    /// # async fn answers() -> bool { true }
    /// # struct Shop;
    /// # impl Shop {
    /// /// For `Server::every`. It takes `&self`, so that it neither waits for calls nor delays them.
    /// async fn check(&self, cx: &Context) {
    ///     cx.readiness().set(answers().await);
    /// }
    /// # }
    /// ```
    ///
    /// To wait for something at startup, use a [warm-up](crate::Server::ready_when) instead.
    #[must_use]
    pub fn readiness(&self) -> Readiness {
        Readiness(Arc::downgrade(self.core().pool.as_ref().unwrap_or_else(|| self.core())))
    }
}

impl Readiness {
    /// Removes the service from the directory so that calls go to other instances, or adds it back. Calls
    /// that have reached this instance still run. A restart makes the service ready again. Has no effect in a
    /// service with entities.
    pub fn set(&self, is_ready: bool) {
        // `activation` is set only for an entity.
        let Some(core) = self.0.upgrade().filter(|core| core.activation.is_none()) else { return };
        if let Err(why) = core.host.set_ready(&core, is_ready) {
            let service = &*core.name;
            tracing::warn!(target: "qmesh::service", service, why, "cannot update its readiness in the directory");
        }
    }
}

impl_debug!(Readiness, it => it.0.upgrade());
