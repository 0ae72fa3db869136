//! The functions of a qtalk peer as a service of the mesh, for as long as the peer's session lives.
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
    raw::{RawServer, RawServerError, ServeError, Served},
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

/// The bytes that published services may take in the record of a node, which has 4 KiB for all services. One
/// caller gets half of what the others leave. Each name counts 16 bytes extra. Further services are rejected.
const PUBLISHED_BYTES_MAX: usize = 2048;
/// What a service takes in a record beside its name.
const RECORD_BYTES: usize = 16;

/// Publishes peers at one node. Cheap to clone. Peers that share a name at a node need the same publisher.
#[derive(Clone)]
pub struct Publisher {
    node: NodeRef,
    /// Locked while a service starts or stops.
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    services: BTreeMap<String, Published>,
    budget: Budget,
    record: Shares<PUBLISHED_BYTES_MAX>,
}

struct Published {
    description: Description,
    pool: Pool,
    served: Served,
    /// Its place in the record, if a caller from outside has published it first.
    _share: Option<Share>,
}

/// What a peer wants to publish.
struct Offer {
    description: Description,
    member: Arc<Member>,
    /// The caller whose budget pays. None for the node's own program.
    caller: Option<String>,
}

/// A peer as an endpoint of a service. Dropping this withdraws the peer; the calls that run there come to their end.
#[derive(Debug)]
#[must_use = "the peer is withdrawn when this is dropped"]
pub struct Publication {
    ended: CancellationToken,
    _withdraws: DropGuard,
}

/// Why a peer is not published.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PublishError {
    /// The list of methods is empty.
    #[error("a service needs at least one method")]
    NoMethods,
    /// A method is wrong.
    #[error(transparent)]
    Method(#[from] MethodError),
    /// The name is wrong, or the methods do not fit together.
    #[error(transparent)]
    Description(#[from] RawServerError),
    /// Another peer has this name at this node, with other methods.
    #[error(
        "another peer publishes {0} at this node with other methods: end that peer first, or use another node"
    )]
    OtherMethods(String),
    /// The node's record has no room for another published service, or the caller has its share of that room.
    #[error("this node has as many published services as it can announce for this caller: use another node")]
    TooManyServices,
    /// The caller has published too many different services, or all callers have.
    #[error(
        "too many different services were published at this node: use known names and methods, or restart it"
    )]
    TooManyDescriptions,
    /// The peer's session has ended.
    #[error("the session of the peer has ended")]
    SessionEnded,
    /// The node does not start the service.
    #[error(transparent)]
    Serve(#[from] ServeError),
}

impl Publisher {
    /// A publisher that has no services yet.
    pub fn new(node: impl Into<NodeRef>) -> Self {
        Self { node: node.into(), state: Arc::default() }
    }

    /// Makes `peer` an endpoint of the service `name`, and returns when the service is in this node's directory.
    /// Nothing checks that the peer has the functions.
    ///
    /// Several peers may publish one name, with the same methods. Each call goes to the peer that has the fewest
    /// calls under way. The service leaves the directory with its last peer.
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

    /// Starts the task that owns a publication, so that no cancellation leaves a service half started.
    async fn accept(&self, offer: Offer) -> Result<Publication, PublishError> {
        let (withdrawn, ended) = (CancellationToken::new(), CancellationToken::new());
        let publication = Publication { ended: ended.clone(), _withdraws: withdrawn.clone().drop_guard() };
        let (publisher, ended, (tell, joined)) = (self.clone(), ended.drop_guard(), oneshot::channel());
        self.node.spawn(async move {
            let _ended = ended;
            let joined = publisher.join(&offer).await;
            // Nobody listens after a cancellation, which has withdrawn the peer.
            let _cancelled = tell.send(joined.clone());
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
        // A program that restarts with new methods may be back before its old session has left.
        state.stop_if_deserted(name).await;
        if let Some(published) = state.services.get(name) {
            if published.description != *description {
                return Err(PublishError::OtherMethods(name.clone()));
            }
            published.pool.add(Arc::clone(member));
        } else {
            let record_bytes: usize =
                state.services.keys().chain([name]).map(|name| name.len() + RECORD_BYTES).sum();
            if !state.services.is_empty() && record_bytes > PUBLISHED_BYTES_MAX {
                return Err(PublishError::TooManyServices);
            }
            let take = |caller: &String| {
                state.record.take(caller, name.len() + RECORD_BYTES).ok_or(PublishError::TooManyServices)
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
        state.stop_if_deserted(name).await;
        tracing::info!(target: "qmesh::gateway", service = name, caller, "a qtalk peer is withdrawn");
    }
}

impl State {
    async fn stop_if_deserted(&mut self, name: &str) {
        if self.services.get(name).is_some_and(|published| published.pool.is_deserted())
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
        // Peers may list their methods in any order.
        methods.sort_by(|one, other| one.name.cmp(&other.name));
        let description = method::description(name, &methods);
        Ok(Self { description, member: Arc::new(Member::new(peer, methods, calls)), caller: None })
    }
}

impl Publication {
    /// Resolves when the peer is no endpoint any longer, since its session or the node has ended.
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
