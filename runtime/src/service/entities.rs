//! A service with one entity for each key: an actor with a state and a queue of its own, made by the
//! first call for its key.
//!
//! The *keeper* owns the list of entities. It takes the calls from the queue of the service, and puts
//! each into the queue of its entity. Nobody else adds calls there, and nobody else decides that an
//! entity ends. So each call either reaches an entity before that ends, or waits for its next life.
//!
//! ```text
//!            the first call           its key is free here
//!  (no entity) ----------> Claims ------------------------> Lives <----------------.
//!       ^                               idle, or moves     |   | a panic           |
//!       |      no call waits                               |   '------> Rests      | a call
//!       '------------------------ Ends <-------------------'             | a pause |
//!                                  |                                     v         |
//!                                  '---------------------------------> Sleeps -----'
//!                                         calls wait
//! ```
//!
//! An entity whose last job fails lives on, and runs the job again later (`endings.rs`). One that may have lived
//! elsewhere meanwhile ends its life, and claims its key again (`manager/reloads.rs`).

mod absences;
mod activation;
mod activations;
mod cycles;
mod endings;
mod entity;
mod gate;
mod history;
mod manager;

use std::{fmt, sync::Arc, time::Duration};

use parking_lot::Mutex;
use qmesh_transport::NodeId;
use tokio::sync::{Notify, oneshot};

pub(crate) use self::{
    activations::{Activations, LifeState, Unsaved},
    manager::CALLS_MAX,
};
use self::{gate::Gate, manager::EntityManager};
use crate::{
    call::Failure,
    service::{
        Contract, Inbox, Mailbox, Recipient, Serve, ServiceCore, WarmUp,
        actor::ServiceMessage,
        keys::HeldKey,
        lifecycle::{Factory, Lifecycle},
        warm_up::Hook,
    },
    supervisor::{RestartPolicy, Work},
    wire::key_messages::Takeovers,
};

/// The settings of a service with entities.
#[derive(Clone, Debug)]
pub(crate) struct EntitySettings {
    /// How many calls may wait at one entity.
    pub(crate) queue: usize,
    /// Without a policy of the program, no failure locks a key.
    pub(crate) restart: Option<RestartPolicy>,
    /// After this time without a call, an entity is put away.
    pub(crate) idle_timeout: Duration,
    /// How many entities may live on a node.
    pub(crate) entities_max: usize,
}

/// How the state of an entity is made, and the jobs that run on it.
pub(crate) struct Making<S> {
    pub(crate) factory: Factory<S>,
    pub(crate) lifecycle: Lifecycle<S>,
}

/// What a service gives the keeper of its entities.
pub(crate) struct ManagerParts<C: Contract, S> {
    pub(crate) core: Arc<ServiceCore>,
    /// The queue of the service.
    pub(crate) inbox: Arc<Inbox<C>>,
    pub(crate) making: Arc<Making<S>>,
    pub(crate) settings: EntitySettings,
    pub(crate) warm_up: Option<Hook>,
    /// The entities as others see them.
    pub(crate) lives: Arc<Activations>,
}

/// What happens to an entity.
#[derive(Debug)]
enum Event {
    /// The other instances have let its key go, or it belongs to one of them.
    Claimed(Arc<str>, Result<HeldKey, Failure>),
    /// It takes calls.
    Started(Arc<str>),
    /// Another instance has answered the question of this number.
    Answered { node: NodeId, number: u64, takeovers: Option<Takeovers> },
    /// Its life has ended: in order, or by a failure.
    Ended(Arc<str>, Result<(), String>),
    /// It was to end, and lives on: calls use it, or its last job has failed for this reason.
    LivesOn(Arc<str>, Option<String>),
    /// Its pause after a failure is over.
    Rested(Arc<str>),
}

/// Where the keeper learns that there are calls, that the last call of an entity has ended, or that the
/// node stops.
#[derive(Debug, Default)]
struct Desk {
    called: Notify,
    gate: Gate,
    /// Entities that are to end, and whose last calls have ended.
    unused: Mutex<Vec<Arc<str>>>,
    /// Told when the last entity has ended, since the node stops.
    stop: Mutex<Option<oneshot::Sender<()>>>,
}

impl<S> Making<S> {
    /// Whether a new life may find state. If it cannot, a reload would only lose the state in memory.
    const fn has_store(&self) -> bool {
        self.lifecycle.started.is_some() || self.lifecycle.stopping.is_some()
    }
}

/// Warms the service up, and keeps its entities until the node ends.
pub(crate) fn keep<C: Serve<S>, S: Send + 'static>(parts: Arc<ManagerParts<C, S>>) -> Work {
    Box::pin(async move {
        let core = Arc::clone(&parts.core);
        core.host.set_ready(&core, false)?;
        if let Some(warm_up) = &parts.warm_up {
            let warmed = warm_up.run(WarmUp { host: Arc::clone(&core.host) }).await;
            warmed.map_err(|why| format!("its warm-up failed: {why}"))?;
        }
        // Until then, other instances keep the keys that this one will own.
        core.keys().wait_for_mesh().await;
        let desk = Arc::<Desk>::default();
        let recipient: Arc<dyn Recipient> = Arc::<Desk>::clone(&desk);
        parts.inbox.attach(Mailbox::Recipient(Arc::downgrade(&recipient)));
        core.host.set_ready(&core, true)?;
        EntityManager::new(parts, desk).run().await;
        Ok(())
    })
}

// === impl Desk, Making ===

impl Recipient for Desk {
    fn take(self: Arc<Self>, message: ServiceMessage) -> bool {
        if let ServiceMessage::Stop(stopped) = message {
            *self.stop.lock() = Some(stopped);
        }
        self.called.notify_one();
        true
    }
}

impl<S> fmt::Debug for Making<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Making")
    }
}
