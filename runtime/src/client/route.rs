//! Where the calls of one service can go: the endpoints that the directory knows, and which one a
//! call takes.

use std::{
    borrow::Cow,
    fmt,
    sync::{
        Arc, OnceLock,
        atomic::{
            AtomicU64,
            Ordering::{Acquire, Release},
        },
    },
    time::Duration,
};

use arc_swap::{ArcSwap, Guard};
use parking_lot::Mutex;
use qmesh_discovery::{NodeRecord, Snapshot};
use qmesh_transport::NodeId;
use tokio::time::Instant;

use crate::{
    call::{Caller, Method},
    client::{
        PeerEndpoint,
        load::QUICK_CALL_MAX,
        outgoing_calls::ChannelCaller,
        referred::Referred,
        retry_budget::RetryBudget,
        selection::Selection,
        turns::{FOLLOWERS_MAX, RouteTurns},
    },
    codec::Codec,
    node::{NodeInner, Target, offers},
    random::Random,
    service::Endpoint,
    telemetry::CallMetrics,
    wire::{
        guest,
        link::Link,
        messages::{Open, OpenMethod},
    },
};

/// What a route's channels ask for.
#[derive(Debug)]
pub(crate) struct RouteSpec {
    /// The name of the service in the mesh.
    pub(crate) service: Arc<str>,
    /// The preferred codec. [`Route::codec`] takes an older one for nodes that do not know it.
    pub(crate) codec: Codec,
    pub(crate) methods: Vec<OpenMethod>,
    /// For each method, whether the contract allows it to run twice.
    pub(crate) idempotent: Vec<bool>,
    /// The command line for which this node calls, if it does.
    pub(crate) guest: Option<Caller>,
    /// The only endpoint, if the route was made from a reference. Such a route shares no channel with the route to the
    /// service, since a channel of that route may lead to a later life of the node.
    pub(crate) target: Option<Target>,
}

/// The endpoints of one service. All clients of the service on a node share one route, except for
/// clients that select some of the endpoints: these have a [part](Route::part) of that route.
pub(crate) struct Route {
    pub(crate) spec: Arc<RouteSpec>,
    table: ArcSwap<EndpointTable>,
    /// Locked while the table is rebuilt.
    rebuilding: Mutex<()>,
    /// How many channels were opened. A change makes the table outdated.
    channels_opened: Arc<AtomicU64>,
    /// Where the calls are measured. Set by the first call.
    metrics: Arc<OnceLock<Option<Arc<CallMetrics>>>>,
    pub(crate) budget: Arc<RetryBudget>,
    pub(crate) turns: Arc<RouteTurns>,
    pub(crate) selection: Selection,
    last_use: Mutex<LastUse>,
    /// The route of which this one is a part. It has the endpoints, whose channels all clients
    /// share.
    whole: Option<Arc<Self>>,
}

/// How many calls a route had when it was last looked at, and when that number last changed.
#[derive(Clone, Copy, Debug)]
struct LastUse {
    calls: u32,
    at: Instant,
}

/// What a table was built from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct TableVersion {
    /// The versions of the directory and of this node's own services.
    node: u64,
    channels_opened: u64,
}

/// The endpoints of one service, as of one version of the directory.
#[derive(Debug, Default)]
pub(crate) struct EndpointTable {
    version: TableVersion,
    /// The endpoint on this node, if there is one.
    pub(crate) local: Option<Arc<dyn Endpoint>>,
    remotes: Vec<RemoteEndpoint>,
    random: Arc<Random>,
    group: Mutex<Option<CallGroup>>,
}

/// The last call that has picked an endpoint, which quick calls may follow.
#[derive(Debug)]
struct CallGroup {
    /// The endpoint's place in [`EndpointTable::remotes`].
    place: usize,
    followers_left: usize,
    /// No call follows later than this, even if the channel has not written the first call yet.
    until: Instant,
}

/// An endpoint on another node, and the channel to it if that was open when the table was built.
#[derive(Clone, Debug)]
pub(crate) struct RemoteEndpoint {
    pub(crate) remote: Arc<PeerEndpoint>,
    channel: Option<Arc<ChannelCaller>>,
}

impl Route {
    pub(crate) fn new(spec: RouteSpec, retries_per_second: u32, retry_share: f32) -> Self {
        Self {
            spec: Arc::new(spec),
            table: ArcSwap::default(),
            rebuilding: Mutex::default(),
            channels_opened: Arc::default(),
            metrics: Arc::default(),
            budget: Arc::new(RetryBudget::new(retries_per_second, retry_share)),
            turns: Arc::default(),
            selection: Selection::Any,
            last_use: Mutex::new(LastUse { calls: 0, at: Instant::now() }),
            whole: None,
        }
    }

    /// The route to some of the endpoints. It shares their channels, the metrics and the budget of
    /// retries with this route.
    pub(crate) fn part(self: &Arc<Self>, selection: Selection) -> Self {
        let whole = self.whole.as_ref().unwrap_or(self);
        Self {
            spec: Arc::clone(&whole.spec),
            table: ArcSwap::default(),
            rebuilding: Mutex::default(),
            channels_opened: Arc::clone(&whole.channels_opened),
            metrics: Arc::clone(&whole.metrics),
            budget: Arc::clone(&whole.budget),
            turns: Arc::clone(&whole.turns),
            selection,
            last_use: Mutex::new(LastUse { calls: 0, at: Instant::now() }),
            whole: Some(Arc::clone(whole)),
        }
    }

    /// Whether calls have begun since the last look, or within this time before.
    pub(crate) fn was_used_within(&self, time: Duration) -> bool {
        let (calls, mut last) = (self.budget.calls(), self.last_use.lock());
        if last.calls != calls {
            *last = LastUse { calls, at: Instant::now() };
        }
        last.at.elapsed() < time
    }

    /// Whether one of the endpoints that were last known is on this node.
    pub(crate) fn leads_to(&self, node: NodeId) -> bool {
        self.table.load().remotes().any(|remote| remote.node() == node)
    }

    /// Where the calls are measured, if they are. Any caller can make up the service of a reference, so the label is
    /// the name of the `contract` then.
    pub(crate) fn metrics(
        &self,
        node: &NodeInner,
        contract: &str,
        methods: &'static [Method],
    ) -> Option<&Arc<CallMetrics>> {
        let label = || if self.spec.target.is_some() { contract } else { &self.spec.service };
        self.metrics.get_or_init(|| node.telemetry().side(label(), methods, true)).as_ref()
    }

    /// The codec of this route's channels on a session.
    pub(crate) fn codec(&self, link: &Link) -> Codec {
        match self.spec.codec {
            Codec::Exact if !link.knows.exact => Codec::MessagePack,
            codec => codec,
        }
    }

    pub(crate) fn open_request(&self, codec: Codec) -> Open {
        let callback = self.spec.target.and_then(|target| target.callback);
        Open {
            service: self.spec.service.to_string(),
            codec: codec.name().to_owned(),
            methods: self.spec.methods.clone(),
            patience_ms: 0,
            guest: self.spec.guest.as_ref().map(guest::to_wire),
            takes_news: true,
            incarnation: self.spec.target.map(|target| target.incarnation),
            callback: callback.map(|id| id.0.to_be_bytes().to_vec()).unwrap_or_default(),
        }
    }

    /// The request for a channel that carries calls of one method alone.
    pub(crate) fn open_request_for(&self, codec: Codec, method: usize) -> Open {
        let methods = self.spec.methods.get(method).cloned().into_iter().collect();
        Open { methods, takes_news: false, ..self.open_request(codec) }
    }

    /// What the route asks for, if it was made from a reference.
    pub(super) fn referred(&self) -> Option<Referred<'_>> {
        let (service, selection) = (&*self.spec.service, &self.selection);
        self.spec.target.as_ref().map(|target| Referred { target, service, selection })
    }

    /// The records of the nodes that have endpoints of the whole route.
    pub(super) fn records<'a>(&self, node: &NodeInner, snapshot: &'a Snapshot) -> Cow<'a, [Arc<NodeRecord>]> {
        match self.referred() {
            Some(referred) => referred.record(node, snapshot).into_iter().collect(),
            None => snapshot.endpoints(&self.spec.service).into(),
        }
    }

    /// The endpoints, as of now.
    #[inline]
    pub(crate) fn table(&self, node: &NodeInner) -> Guard<Arc<EndpointTable>> {
        let table = self.table.load();
        if table.version == self.version(node) {
            return table;
        }
        self.rebuild(node);
        self.table.load()
    }

    #[inline]
    fn version(&self, node: &NodeInner) -> TableVersion {
        TableVersion { node: node.version(), channels_opened: self.channels_opened.load(Acquire) }
    }

    /// Notes that a channel to one of the endpoints is open.
    pub(crate) fn count_opened_channel(&self) {
        self.channels_opened.fetch_add(1, Release);
    }

    #[cold]
    fn rebuild(&self, node: &NodeInner) {
        let _rebuilding = self.rebuilding.lock();
        let version = self.version(node);
        let before = self.table.load();
        if before.version == version {
            return;
        }
        let snapshot = node.snapshot();
        let mut known = before.remotes.clone();
        if let Some(whole) = &self.whole {
            known.extend_from_slice(&whole.table(node).remotes);
        }
        let (service, selection) = (&self.spec.service, &self.selection);
        let owner = selection.key().map(|key| node.key_owners(&snapshot, service).of(key.text()));
        let admits = |name: &str, id| match (owner, self.spec.target) {
            (None, _) => selection.admits(name, id),
            (Some(owner), None) => owner == Some(id),
            // If nobody owns the key, the node of the reference says why.
            (Some(owner), Some(target)) => target.callback.is_none() && owner.is_none_or(|owner| owner == id),
        };
        let remotes = self.remotes(node, &snapshot, &known, &admits);
        for target in &remotes {
            target.remote.request_session(node);
        }
        let local = match self.spec.target {
            _ if !admits(node.name(), node.id()) => None,
            Some(target) => target.local(node, service),
            None => node.service(service),
        };
        self.table.store(Arc::new(EndpointTable {
            version,
            local,
            remotes,
            random: Arc::clone(node.random()),
            group: Mutex::new(None),
        }));
    }

    /// The endpoints on other nodes. An endpoint that is `known` keeps its channel and its load.
    fn remotes(
        &self,
        node: &NodeInner,
        snapshot: &Snapshot,
        known: &[RemoteEndpoint],
        admits: &dyn Fn(&str, NodeId) -> bool,
    ) -> Vec<RemoteEndpoint> {
        let is_selected =
            |record: &&Arc<NodeRecord>| record.id != node.id() && admits(&record.name, record.id);
        let remote = |record: &Arc<NodeRecord>| {
            let peer = node.peer(record.id);
            let known =
                known.iter().map(|target| &target.remote).find(|known| known.is_of(record, &peer)).cloned();
            if let Some(target) = self.spec.target {
                // If the record lacks the service, its node has to say why, on a new channel.
                let known = known.filter(|_| target.callback.is_some() || offers(record, &self.spec.service));
                return Some(RemoteEndpoint::of(
                    known.unwrap_or_else(|| Arc::new(PeerEndpoint::new(peer, record, 1))),
                ));
            }
            let offered = record.services.iter().find(|service| service.name == *self.spec.service)?;
            // An endpoint of weight 0 is not used, unless this node uses it already or asks for it.
            let is_used = offered.weight > 0 || self.selection.is_explicit();
            let new = || is_used.then(|| Arc::new(PeerEndpoint::new(peer, record, offered.weight)));
            known.or_else(new).map(RemoteEndpoint::of)
        };
        self.records(node, snapshot).iter().filter(is_selected).filter_map(remote).collect()
    }
}

impl EndpointTable {
    /// Picks an endpoint on another node for the first attempt of a call.
    ///
    /// Quick calls that are made at the same moment go to one endpoint, in one write. Spread over all
    /// endpoints, they would cost more in packets and wake-ups than they take to run. Calls of a method that
    /// was slow, or was not answered yet, are each [picked](Self::pick) by themselves.
    #[inline]
    pub(crate) fn pick_for(&self, method: usize, now: Instant) -> Option<&RemoteEndpoint> {
        if self.remotes.len() < 2 { self.pick(&[]) } else { self.pick_of_many(method, now) }
    }

    fn pick_of_many(&self, method: usize, now: Instant) -> Option<&RemoteEndpoint> {
        // A thread does not wait for another one: its call goes by itself.
        let Some(mut group) = self.group.try_lock() else { return self.pick(&[]) };
        if let Some(group) = group.as_mut().filter(|group| group.followers_left > 0 && now < group.until)
            && let Some(target) = self.remotes.get(group.place)
            && target.remote.is_quick(method)
            && target.remote.is_usable()
            && target.channel().is_some_and(|channel| channel.is_gathering())
        {
            group.followers_left -= 1;
            return Some(target);
        }
        let picked = self.pick(&[])?;
        picked.channel().inspect(|channel| channel.note_chosen());
        let place = self.remotes.iter().position(|target| std::ptr::eq(target, picked));
        *group = place.map(|place| CallGroup {
            place,
            followers_left: FOLLOWERS_MAX,
            until: now + QUICK_CALL_MAX,
        });
        Some(picked)
    }

    /// Picks an endpoint on another node that is not on one of the `excluded` nodes.
    ///
    /// Takes two endpoints at random among those with a session, and returns the less busy one.
    /// Endpoints without a session are picked only if there are no others. (Power of two choices:
    /// Mitzenmacher, "The Power of Two Choices in Randomized Load Balancing", 2001.)
    #[inline]
    pub(crate) fn pick(&self, excluded: &[NodeId]) -> Option<&RemoteEndpoint> {
        if let ([only], []) = (self.remotes.as_slice(), excluded) {
            return only.remote.is_usable().then_some(only);
        }
        let is_usable =
            |target: &RemoteEndpoint| target.remote.is_usable() && !excluded.contains(&target.remote.node());
        self.pick_of(|target| target.remote.is_connected() && is_usable(target))
            .or_else(|| self.pick_of(is_usable))
    }

    #[inline]
    fn pick_of(&self, is_candidate: impl Fn(&RemoteEndpoint) -> bool) -> Option<&RemoteEndpoint> {
        let candidates = || self.remotes.iter().filter(|target| is_candidate(target));
        match candidates().count() {
            0 => None,
            1 => candidates().next(),
            count => {
                let first = self.random.below(count);
                let second = (first + 1 + self.random.below(count - 1)) % count;
                let (first, second) = (candidates().nth(first)?, candidates().nth(second)?);
                let second_is_better = second.remote.score() < first.remote.score();
                let (chosen, other) = if second_is_better { (second, first) } else { (first, second) };
                other.remote.passed_over();
                Some(chosen)
            }
        }
    }

    /// Whether every endpoint is on one of these nodes.
    pub(crate) fn are_all_in(&self, nodes: &[NodeId]) -> bool {
        self.remotes.iter().all(|target| nodes.contains(&target.remote.node()))
    }

    /// The endpoints on other nodes.
    pub(crate) fn remotes(&self) -> impl Iterator<Item = &PeerEndpoint> {
        self.remotes.iter().map(|target| &*target.remote)
    }

    /// Whether any endpoint is known, reachable or not.
    pub(crate) fn is_empty(&self) -> bool {
        self.local.is_none() && self.remotes.is_empty()
    }
}

impl RemoteEndpoint {
    fn of(remote: Arc<PeerEndpoint>) -> Self {
        Self { channel: remote.channel(), remote }
    }

    /// The channel, if it is open.
    #[inline]
    pub(crate) fn channel(&self) -> Option<&Arc<ChannelCaller>> {
        self.channel.as_ref().filter(|channel| channel.is_live())
    }
}

// === impl Route ===

impl fmt::Debug for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Route").field(&self.spec.service).finish()
    }
}
