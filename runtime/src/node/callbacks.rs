//! A node's callbacks: services that are not in the directory, and are reachable only by reference.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};

use crate::{
    call::{Cancel, Failure, Reason},
    contract::CallbackId,
    node::{NodeInner, ROOT, services::probe},
    random,
    service::{AnyServer, Endpoint, SpawnableService},
    supervisor::{ActorKind, ChildSpec, with_user_values},
    task::{self, user_code},
};

/// Maximum callbacks per node, including closed callbacks with calls in flight. Starting another fails with
/// `CallbackError::TooMany`. A peer that calls this many callbacks uses half of its session's channels.
const CALLBACKS_MAX: usize = 2048;
/// Interval at which a closed callback is checked for calls in flight.
const IDLE_CHECK: Duration = Duration::from_millis(10);

/// The callbacks of a node.
#[derive(Debug, Default)]
pub(crate) struct Callbacks(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    /// Includes closed callbacks that still have calls in flight.
    running: BTreeMap<CallbackId, Arc<RunningCallback>>,
    /// How many callbacks have been started so far. It provides their sequence numbers.
    started: u64,
}

#[derive(Debug)]
struct RunningCallback {
    /// The sequence number, in start order. It is displayed instead of the id.
    number: u64,
    endpoint: Arc<Endpoint>,
    /// Set when the callback stops accepting calls.
    ended: Cancel,
    /// Set when the callback has left the table.
    removed: Cancel,
}

/// Closes a callback when dropped.
#[derive(Debug)]
pub(crate) struct CallbackGuard {
    pub(crate) id: CallbackId,
    node: Arc<NodeInner>,
    callback: Arc<RunningCallback>,
}

/// The error returned when a node cannot start a callback.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CallbackError {
    /// The node has reached its callback limit.
    #[error("the node has {CALLBACKS_MAX} callbacks, which is its limit: drop those that are not needed")]
    TooMany,
    /// The server has [entities](crate::Server::per_key).
    #[error("a callback cannot have entities: create its server with `new`, not with `per_key`")]
    Entities,
    /// The node is shutting down or has stopped.
    #[error("the node is stopping")]
    Stopping,
    /// A server setting is invalid, or the server's factory failed.
    #[error("the callback failed to start: {0}")]
    Start(String),
}

impl NodeInner {
    /// Starts a callback below the node's supervisor.
    ///
    /// # Errors
    /// Returns a [`CallbackError`], in which case the callback is not running.
    ///
    /// # Cancel safety
    /// Cancel safe: the callback is closed.
    pub(crate) async fn start_callback(
        self: &Arc<Self>,
        mut server: Box<dyn AnyServer>,
    ) -> Result<CallbackGuard, CallbackError> {
        server.check().map_err(|error| CallbackError::Start(error.to_string()))?;
        let (id, restart) = (CallbackId(random::secret()), server.restart());
        server.make_callback(id);
        let SpawnableService { endpoint, spawn, first_state } = server.start(Arc::<Self>::clone(self));
        let callback =
            self.add_callback(id, &endpoint).inspect_err(|_| endpoint.revoke(self.callback_gone()))?;
        let guard = CallbackGuard { id, node: Arc::clone(self), callback: Arc::clone(&callback) };
        // The supervisor calls `on_permanent_stop` when it no longer restarts the callback.
        let (failed, node_name) = (Arc::clone(&callback), self.name().to_owned());
        let on_permanent_stop = move || {
            let detail = format!("the callback failed too often on {node_name} and is no longer restarted");
            let failed = Arc::clone(&failed);
            // This drops the arguments of the queued calls.
            user_code::dispose(move || failed.end(Failure::not_executed(Reason::Stale, detail)));
        };
        let spec = ChildSpec {
            name: callback.actor_name(),
            kind: ActorKind::Callback,
            restart: Some(restart),
            spawn: with_user_values(spawn),
            on_failure: None,
            on_permanent_stop: Some(Box::new(on_permanent_stop)),
            probe: Some(probe(endpoint)),
        };
        let (node, (started_tx, started)) = (Arc::clone(self), oneshot::channel());
        // Clean up in a task, because a guard may be dropped where nothing can be awaited or spawned.
        task::spawn_in(self.tasks(), async move {
            // If the start was cancelled, the guard is already dropped.
            let starting = node.supervisor().start_and_await(spec, first_state);
            tokio::select! {
                biased;
                started = starting => drop(started_tx.send(started)),
                () = callback.ended.cancelled() => {}
            }
            node.remove_after_end(id, &callback).await;
        });
        match started.await {
            Ok(Ok(())) => Ok(guard),
            Ok(Err(why)) if !self.has_ended() => Err(CallbackError::Start(why)),
            Ok(Err(_)) | Err(_) => Err(CallbackError::Stopping),
        }
    }

    fn add_callback(
        &self,
        id: CallbackId,
        endpoint: &Arc<Endpoint>,
    ) -> Result<Arc<RunningCallback>, CallbackError> {
        if endpoint.entities().is_some() {
            return Err(CallbackError::Entities);
        }
        let mut table = self.callbacks.0.lock();
        // Checked under the lock, so that a shutdown sees every admitted callback.
        if self.has_ended() || self.is_draining() {
            return Err(CallbackError::Stopping);
        }
        if table.running.len() >= CALLBACKS_MAX {
            return Err(CallbackError::TooMany);
        }
        table.started += 1;
        let (number, endpoint) = (table.started, Arc::clone(endpoint));
        let callback = Arc::new(RunningCallback {
            number,
            endpoint,
            ended: Cancel::default(),
            removed: Cancel::default(),
        });
        table.running.insert(id, Arc::clone(&callback));
        Ok(callback)
    }

    /// Waits until the callback is closed and its calls have finished, and then stops its actor.
    async fn remove_after_end(&self, id: CallbackId, callback: &RunningCallback) {
        callback.ended.cancelled().await;
        // Wake the subscribers that watch for actor failures, so that they notice that the callback stopped.
        self.tree().wake_followers();
        let ended_at = Instant::now();
        while callback.endpoint.depth() > 0 && ended_at.elapsed() < self.config().drain_timeout {
            sleep(IDLE_CHECK).await;
        }
        callback.endpoint.end_handlers();
        self.supervisor().kill(&callback.actor_name()).await;
        let removed = self.callbacks.0.lock().running.remove(&id);
        drop(removed);
        callback.removed.cancel();
    }

    /// Returns the endpoint of the named callback, if it accepts calls.
    pub(crate) fn callback(&self, service: &str, id: CallbackId) -> Option<Arc<Endpoint>> {
        self.active_callback(service, id).map(|callback| Arc::clone(&callback.endpoint))
    }

    /// Returns the path of the named callback's actor in the supervision tree, if the callback accepts calls.
    pub(crate) fn callback_path(&self, service: &str, id: CallbackId) -> Option<String> {
        self.active_callback(service, id).map(|callback| format!("{ROOT}/{}", callback.actor_name()))
    }

    fn active_callback(&self, service: &str, id: CallbackId) -> Option<Arc<RunningCallback>> {
        let callback = self.callbacks.0.lock().running.get(&id).cloned();
        callback.filter(|callback| !callback.ended.is_cancelled() && callback.endpoint.name() == service)
    }

    /// Returns the endpoints of all services by name, followed by the callbacks in start order.
    pub(crate) fn endpoints_with_callbacks(&self) -> Vec<Arc<Endpoint>> {
        let mut callbacks: Vec<_> = self.callbacks.0.lock().running.values().cloned().collect();
        callbacks.sort_by_key(|callback| callback.number);
        let mut endpoints = self.endpoints();
        endpoints.extend(callbacks.iter().map(|callback| Arc::clone(&callback.endpoint)));
        endpoints
    }

    /// The failure for a call to a callback that this node does not have.
    pub(crate) fn callback_gone(&self) -> Failure {
        Failure::not_executed(Reason::Stale, format!("the callback on {} has ended", self.name()))
    }
}

impl Callbacks {
    /// Removes all callbacks after the node has stopped.
    pub(super) fn clear(&self) {
        let running = std::mem::take(&mut self.0.lock().running);
        running.values().for_each(|callback| callback.removed.cancel());
    }
}

impl RunningCallback {
    fn actor_name(&self) -> String {
        format!("callback/{}/{}", self.endpoint.name(), self.number)
    }

    fn end(&self, failure: Failure) {
        if !self.ended.is_cancelled() {
            self.endpoint.revoke(failure);
            self.ended.cancel();
        }
    }
}

impl CallbackGuard {
    /// Closes the callback, and waits for its calls to finish.
    pub(crate) async fn close(self) {
        let callback = Arc::clone(&self.callback);
        drop(self);
        callback.removed.cancelled().await;
    }
}

// === impl CallbackGuard ===

impl Drop for CallbackGuard {
    fn drop(&mut self) {
        self.callback.end(self.node.callback_gone());
    }
}
