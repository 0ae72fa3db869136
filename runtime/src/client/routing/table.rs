//! A snapshot of a service's endpoints, from which each call picks one.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{
    client::{
        PeerEndpoint,
        balance::{Basis, CountedCall, Instance, PickRequest, Pool},
        outgoing::{calls::ChannelCaller, turns::FOLLOWERS_MAX},
        routing::{load::QUICK_CALL_MAX, steering::MethodPolicy},
    },
    service::Endpoint,
};

/// The versions from which a table was built.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TableVersion {
    /// The versions of the directory and of this node's own services.
    pub(crate) node: u64,
    pub(crate) channels_opened: u64,
}

/// The endpoints of one service, as of one version of the directory.
#[derive(Debug, Default)]
pub(crate) struct EndpointTable {
    pub(crate) version: TableVersion,
    /// The endpoint on this node, if there is one.
    pub(crate) local: Option<Arc<Endpoint>>,
    /// The endpoint on this node while it is not ready. See [`own_starting`](Self::own_starting).
    pub(crate) unready: Option<Arc<Endpoint>>,
    pub(crate) remotes: Vec<RemoteEndpoint>,
    /// The balancer, set if there are several endpoints. Its members are `remotes`, followed by `local`.
    pub(crate) pool: Option<Pool>,
    /// The only instance, if the program has chosen it from a pool.
    pub(crate) chosen: Option<Arc<Instance>>,
    /// The group of quick calls (those that take under a millisecond) that the next call may join.
    pub(crate) group: Mutex<Option<CallGroup>>,
    /// What the policy says about each method. `None` if it names none.
    pub(crate) policy: Option<Arc<[Option<Arc<MethodPolicy>>]>>,
}

/// The most recent pick. Subsequent quick calls may reuse it, so that the group is sent in one write.
#[derive(Debug)]
pub(crate) struct CallGroup {
    /// The endpoint's index in [`EndpointTable::remotes`].
    index: usize,
    /// How many more calls may join the group.
    followers_left: usize,
    /// No call joins the group after this time, even if the channel has not yet written the first call.
    until: Instant,
}

/// An endpoint on another node, and the channel to it if that was open when the table was built.
#[derive(Clone, Debug)]
pub(crate) struct RemoteEndpoint {
    pub(crate) remote: Arc<PeerEndpoint>,
    channel: Option<Arc<ChannelCaller>>,
}

/// The endpoint for an attempt.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Picked<'a> {
    /// `None` for the endpoint on this node.
    pub(crate) remote: Option<&'a RemoteEndpoint>,
    /// The instance whose statistics record the attempt, if there was a choice.
    pub(crate) instance: Option<&'a Arc<Instance>>,
    /// Why the balancer chose the endpoint, if there was a choice.
    pub(crate) basis: Option<Basis>,
}

/// A picked endpoint that outlives its table.
#[derive(Debug)]
pub(crate) enum PickedEndpoint {
    Local(Arc<Endpoint>),
    Remote(Arc<PeerEndpoint>),
}

impl EndpointTable {
    #[inline]
    pub(crate) fn policy_of(&self, method: usize) -> Option<&Arc<MethodPolicy>> {
        self.policy.as_ref()?.get(method)?.as_ref()
    }

    /// Picks an endpoint for the first attempt of a typed call.
    ///
    /// Simultaneous quick calls go to one endpoint, in one write. Spreading them over all endpoints would
    /// cost more time in packets and wake-ups than the calls take to run. Calls of a method that was slow, or
    /// has had no reply yet, are [picked](Self::pick) individually.
    #[inline]
    pub(crate) fn pick_for(&self, method: usize, call: CountedCall, skips_local: bool) -> Option<Picked<'_>> {
        let request = PickRequest { skips_local, call: Some(call), ..PickRequest::default() };
        let Some(pool) = &self.pool else { return self.pick_sole_endpoint(&request) };
        if let Some(own) = pool.pick_local(call).filter(|_| !skips_local) {
            return Some(self.member(pool, own.index, own.basis));
        }
        // Pick individually if another thread holds the lock, or if the pool is not uniform (its weights
        // differ, or an instance has failed recently). For example, grouping calls would distort unequal
        // weights.
        let Some(mut group) = self.group.try_lock().filter(|_| pool.is_uniform()) else {
            return self.pick(&request);
        };
        if let Some(group) = group.as_mut().filter(|group| group.followers_left > 0 && call.now < group.until)
            && let Some(target) = self.remotes.get(group.index)
            && target.remote.is_quick(method)
            && target.remote.is_usable()
            && target.channel().is_some_and(|channel| channel.has_queued_frames())
        {
            group.followers_left -= 1;
            return Some(self.member(pool, group.index, Basis::Batch));
        }
        let pick = pool.pick(&request)?;
        let picked = self.member(pool, pick.index, pick.basis);
        picked.remote.and_then(RemoteEndpoint::channel).inspect(|channel| channel.record_chosen());
        let followers_left = if pick.basis == Basis::Sample { 0 } else { FOLLOWERS_MAX };
        *group = Some(CallGroup { index: pick.index, followers_left, until: call.now + QUICK_CALL_MAX });
        Some(picked)
    }

    /// Picks an endpoint, if any is usable.
    #[inline]
    pub(crate) fn pick(&self, request: &PickRequest<'_>) -> Option<Picked<'_>> {
        match &self.pool {
            Some(pool) => pool.pick(request).map(|pick| self.member(pool, pick.index, pick.basis)),
            None => self.pick_sole_endpoint(request),
        }
    }

    /// Picks the endpoint of a one-way send.
    #[inline]
    pub(crate) fn pick_for_send(&self, skips_local: bool) -> Option<Picked<'_>> {
        if (self.local.is_some() && !skips_local && self.is_uniform()) || self.own_starting().is_some() {
            return Some(Picked { remote: None, instance: None, basis: None });
        }
        self.pick(&PickRequest { skips_local, ..PickRequest::default() })
    }

    /// The endpoint on this node, if the code that is being polled starts it. Unless there is another endpoint, it
    /// takes that code's one-way sends, although it accepts no calls yet.
    #[inline]
    pub(crate) fn own_starting(&self) -> Option<&Arc<Endpoint>> {
        self.unready.as_ref().filter(|unready| self.remotes.is_empty() && unready.is_started_by_caller())
    }

    /// Whether any endpoint is as good as another.
    #[inline]
    pub(crate) fn is_uniform(&self) -> bool {
        self.pool.as_ref().is_none_or(Pool::is_uniform)
    }

    /// Picks a remote endpoint for an operation without a reply.
    #[inline]
    pub(crate) fn pick_remote(&self) -> Option<&RemoteEndpoint> {
        match self.remotes.as_slice() {
            [only] => only.remote.is_usable().then_some(only),
            _ => self.pick(&PickRequest { skips_local: true, ..PickRequest::default() })?.remote,
        }
    }

    #[inline]
    fn member<'a>(&'a self, pool: &'a Pool, index: usize, basis: Basis) -> Picked<'a> {
        Picked { remote: self.remotes.get(index), instance: Some(pool.instance(index)), basis: Some(basis) }
    }

    #[inline]
    fn pick_sole_endpoint(&self, request: &PickRequest<'_>) -> Option<Picked<'_>> {
        let picked = |remote| Picked { remote, instance: self.chosen.as_ref(), basis: None };
        if self.local.is_some() && !request.skips_local {
            return Some(picked(None));
        }
        let is_usable =
            |one: &&RemoteEndpoint| one.remote.is_usable() && !request.excluded.contains(&one.remote.node());
        self.remotes.iter().find(is_usable).map(|remote| picked(Some(remote)))
    }

    pub(crate) fn endpoint(&self, picked: &Picked<'_>) -> Option<PickedEndpoint> {
        match picked.remote {
            Some(target) => Some(PickedEndpoint::Remote(Arc::clone(&target.remote))),
            None => self.local.as_ref().or(self.unready.as_ref()).cloned().map(PickedEndpoint::Local),
        }
    }

    /// The endpoints on other nodes.
    pub(crate) fn remotes(&self) -> impl Iterator<Item = &PeerEndpoint> {
        self.remotes.iter().map(|target| &*target.remote)
    }

    /// Whether no endpoint is known, not even an unreachable one.
    pub(crate) fn is_empty(&self) -> bool {
        self.local.is_none() && self.remotes.is_empty()
    }
}

impl RemoteEndpoint {
    pub(crate) fn of(remote: Arc<PeerEndpoint>) -> Self {
        Self { channel: remote.channel(), remote }
    }

    /// The channel, if it is open.
    #[inline]
    pub(crate) fn channel(&self) -> Option<&Arc<ChannelCaller>> {
        self.channel.as_ref().filter(|channel| channel.is_live())
    }
}
