//! Publishes a qtalk peer's functions as a mesh service for the duration of its session.
//!
//! ```no_run
//! use qmesh_gateway::qtalk::publish::{PeerMethod, Publisher};
//! use qmesh_qtalk::{Dialer, Handlers, Peer, PeerConfig};
//!
//! # async fn start(node: qmesh::Node) -> Result<(), Box<dyn std::error::Error>> {
//! let session = Dialer::new().dial(&"tcp://127.0.0.1:7000".parse()?).await?;
//! let peer = Peer::new(session, PeerConfig::default(), Handlers::new());
//! let upper = PeerMethod::new("svc.Upper").parameters(["text"]);
//! Publisher::new(&node).publish("text.Tools", [upper], peer).await?.ended().await;
//! # Ok(())
//! # }
//! ```

mod budget;
pub(super) mod exchange;
#[cfg(any(test, feature = "__fuzzing"))]
pub(crate) mod fuzzing;
mod method;
mod pool;
pub(super) mod request;
pub(super) mod values;

use std::{collections::BTreeMap, fmt, sync::Arc};

use qmesh::{
    NodeRef,
    description::Description,
    raw::{RawServer, RawServerError},
    server::{ServeError, Served},
};
use qmesh_ingress::{Share, Shares};
use qmesh_qtalk::Peer;
use tokio::sync::{Mutex, oneshot};
use tokio_util::{
    sync::{CancellationToken, DropGuard},
    task::TaskTracker,
};

pub use self::method::{MethodError, PeerMethod};
use self::{
    budget::Budget,
    pool::{Member, Pool},
};

/// Maximum bytes of published services in a node's directory record, which has 4 KiB for all services. A
/// service counts as the length of its name plus 16 bytes. One caller may use half of the bytes that other
/// callers leave free. Further services are rejected.
const PUBLISHED_BYTES_MAX: usize = 2048;
/// A service's overhead in the node's directory record, in addition to its name.
const RECORD_OVERHEAD_BYTES: usize = 16;

/// Publishes peers as services at one node. Cheap to clone. Peers that share a name at a node must use the
/// same publisher.
#[derive(Clone)]
pub struct Publisher {
    node: NodeRef,
    /// Locked while a service starts or stops.
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    services: BTreeMap<String, Published>,
    /// Limits the distinct service descriptions that callers may publish.
    budget: Budget,
    /// Each caller's share of the space in the node's directory record.
    record_shares: Shares<PUBLISHED_BYTES_MAX>,
}

struct Published {
    description: Description,
    /// The peers that publish the service.
    pool: Pool,
    /// The handle of the running mesh service.
    served: Served,
    /// The service's reservation in the node's directory record, if an external client published it first.
    _share: Option<Share>,
}

/// A peer's request to publish a service.
struct Offer {
    description: Description,
    /// The peer, as an entry for the service's pool.
    member: Arc<Member>,
    /// The caller whose budget is charged. `None` if the application that runs the node publishes the peer.
    caller: Option<String>,
}

/// A handle to a peer that is published as an endpoint. Dropping it withdraws the peer; its calls in flight
/// run to completion.
#[derive(Debug)]
#[must_use = "the peer is withdrawn when this is dropped"]
pub struct Publication {
    /// Cancelled once the peer is no longer an endpoint.
    ended: CancellationToken,
    _withdraw_on_drop: DropGuard,
}

/// An error from publishing a peer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PublishError {
    /// The list of methods is empty.
    #[error("a service needs at least one method")]
    NoMethods,
    /// A method is invalid.
    #[error(transparent)]
    Method(#[from] MethodError),
    /// The name is invalid, or the methods conflict.
    #[error(transparent)]
    Description(#[from] RawServerError),
    /// Another peer has published this name at this node, with different methods.
    #[error(
        "another peer publishes {0} at this node with other methods: disconnect that peer first, or use another node"
    )]
    OtherMethods(String),
    /// The node's record is full, or the caller has used its share of it.
    #[error("the limit on published services is reached for this caller at this node: use another node")]
    TooManyServices,
    /// Too many distinct services were published, by this caller or in total.
    #[error(
        "too many different services were published at this node: use known names and methods, or restart it"
    )]
    TooManyDescriptions,
    /// The peer's session has ended.
    #[error("the session of the peer has ended")]
    SessionEnded,
    /// The node failed to start the service.
    #[error(transparent)]
    Serve(#[from] ServeError),
}

impl Publisher {
    /// Creates a publisher with no services.
    pub fn new(node: impl Into<NodeRef>) -> Self {
        Self { node: node.into(), state: Arc::default() }
    }

    /// Makes `peer` an endpoint of the service `name`, and returns once the service is in this node's
    /// directory. Does not check that the peer implements the functions.
    ///
    /// Several peers may publish the same name with the same methods. Each call goes to the peer with the
    /// fewest calls in flight. The service leaves the directory with its last peer.
    ///
    /// # Errors
    /// [`PublishError`].
    ///
    /// # Cancel safety
    /// Cancel safe: the peer is withdrawn.
    pub async fn publish(
        &self,
        name: &str,
        methods: impl IntoIterator<Item = PeerMethod>,
        peer: Peer,
    ) -> Result<Publication, PublishError> {
        self.accept(Offer::new(name, methods.into_iter().collect(), peer, TaskTracker::new())?).await
    }

    /// Publishes an offer on a spawned task, so that cancellation cannot leave a service half started.
    async fn accept(&self, offer: Offer) -> Result<Publication, PublishError> {
        let (withdrawn, ended) = (CancellationToken::new(), CancellationToken::new());
        let publication =
            Publication { ended: ended.clone(), _withdraw_on_drop: withdrawn.clone().drop_guard() };
        let (publisher, ended, (result_tx, joined)) = (self.clone(), ended.drop_guard(), oneshot::channel());
        self.node.spawn_named("gateway/publications", async move {
            let _ended = ended;
            let joined = publisher.join(&offer).await;
            // Ignore a send failure. It means that the future of `accept` was dropped, which has already
            // withdrawn the peer.
            let _cancelled = result_tx.send(joined.clone());
            if joined.is_ok() {
                withdrawn.run_until_cancelled(offer.member.peer().closed()).await;
                publisher.leave(&offer).await;
            }
        });
        joined.await.map_err(|_cancelled| ServeError::Stopping)?.map(|()| publication)
    }

    async fn join(&self, offer: &Offer) -> Result<(), PublishError> {
        let Offer { description, member, caller } = offer;
        let (name, mut state) = (&description.service, self.state.lock().await);
        if member.peer().session().is_closed() {
            return Err(PublishError::SessionEnded);
        }
        // First stop the service if it has no live peers: a program that restarts with new methods may
        // reconnect before its old session is cleaned up.
        state.stop_if_no_live_peers(name).await;
        if let Some(published) = state.services.get(name) {
            if published.description != *description {
                return Err(PublishError::OtherMethods(name.clone()));
            }
            published.pool.add(Arc::clone(member));
        } else {
            let record_bytes: usize =
                state.services.keys().chain([name]).map(|name| name.len() + RECORD_OVERHEAD_BYTES).sum();
            if !state.services.is_empty() && record_bytes > PUBLISHED_BYTES_MAX {
                return Err(PublishError::TooManyServices);
            }
            let take = |caller: &String| {
                state
                    .record_shares
                    .take(caller, name.len() + RECORD_OVERHEAD_BYTES)
                    .ok_or(PublishError::TooManyServices)
            };
            let share = caller.as_ref().map(take).transpose()?;
            if caller.as_ref().is_some_and(|caller| !state.budget.spend(caller, description)) {
                return Err(PublishError::TooManyDescriptions);
            }
            let pool = Pool::default();
            pool.add(Arc::clone(member));
            let handler = pool.clone();
            let server = RawServer::new(description.clone(), &values::CODECS, move || handler.clone())?;
            let served = self.node.serve_raw(server).await?;
            state.services.insert(
                name.clone(),
                Published { description: description.clone(), pool, served, _share: share },
            );
        }
        tracing::info!(target: "qmesh::gateway", service = name, caller, "a qtalk peer is published");
        Ok(())
    }

    async fn leave(&self, offer: &Offer) {
        let Offer { description, member, caller } = offer;
        let (name, mut state) = (&description.service, self.state.lock().await);
        if let Some(published) = state.services.get(name) {
            published.pool.remove(member);
        }
        state.stop_if_no_live_peers(name).await;
        tracing::info!(target: "qmesh::gateway", service = name, caller, "a qtalk peer is withdrawn");
    }
}

impl State {
    async fn stop_if_no_live_peers(&mut self, name: &str) {
        if self.services.get(name).is_some_and(|published| published.pool.has_no_live_peers())
            && let Some(published) = self.services.remove(name)
        {
            published.served.stop().await;
        }
    }
}

impl Offer {
    fn new(
        name: &str,
        mut methods: Vec<PeerMethod>,
        peer: Peer,
        calls: TaskTracker,
    ) -> Result<Self, PublishError> {
        if methods.is_empty() {
            return Err(PublishError::NoMethods);
        }
        methods.iter().try_for_each(PeerMethod::check)?;
        // Sort the methods, because peers may list them in any order.
        methods.sort_by(|one, other| one.name.cmp(&other.name));
        let description = method::description(name, &methods);
        Ok(Self { description, member: Arc::new(Member::new(peer, methods, calls)), caller: None })
    }
}

impl Publication {
    /// Resolves when the peer stops being an endpoint, because its session ended or the node stopped.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub async fn ended(&self) {
        self.ended.cancelled().await;
    }
}

// === impl Publisher ===

impl fmt::Debug for Publisher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Publisher").field(&self.node).finish()
    }
}
