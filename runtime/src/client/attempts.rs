//! The attempts of a call that has to wait for an endpoint, or to try another one.
//!
//! A call comes here when no endpoint has an open channel, or when its first attempt has failed.
//! `retry.rs` decides whether a failed attempt is followed by another one.

use std::{sync::Arc, task::Waker};

use qmesh_transport::NodeId;
use tokio::time::{Instant, timeout_at};

use crate::{
    call::{Failure, Outcome, Reason},
    client::{
        Choice, EncodedArguments, PeerEndpoint, Route, RouteSpec,
        open::{self, OpenChannel},
        options::CallTerms,
        outgoing_calls::{AttemptResult, ChannelCaller, SendRoom, TrySend},
    },
    codec::Codec,
    node::{NodeInner, peers::peer::SessionHold},
    service::{
        Conditions, Endpoint, RawReply, Settled,
        negotiate::{self, NumberedMethod},
        one_way_timed_out, wrong_name,
    },
    wire::head::Head,
};

/// A call and what has become of it so far.
#[derive(Debug)]
pub(crate) struct CallAttempts {
    pub(super) node: Arc<NodeInner>,
    pub(super) route: Arc<Route>,
    pub(super) terms: CallTerms,
    /// The nodes where the call has failed since its last pause. They are not tried before the
    /// next.
    pub(super) failed_nodes: Vec<NodeId>,
    pub(super) last_failure: Option<Failure>,
    pub(super) pauses: u32,
    /// When the pause ends, after which the failed nodes are tried again.
    pub(super) pause_end: Option<Instant>,
    /// Whether the endpoint on this node is skipped.
    is_remote_only: bool,
}

/// An endpoint that the next attempt goes to.
enum PickedEndpoint {
    Local(Arc<dyn Endpoint>),
    Remote(Arc<PeerEndpoint>),
}

/// An endpoint that takes calls at once; on another node, by the open channel.
#[derive(Clone, Debug)]
pub(crate) enum ReachedEndpoint {
    Local(Arc<dyn Endpoint>),
    Remote { remote: Arc<PeerEndpoint>, channel: Arc<ChannelCaller> },
}

/// An endpoint for a call with streams; on another node, by a channel for this call alone.
#[derive(Debug)]
pub(crate) enum StreamEndpoint {
    Local(Arc<dyn Endpoint>),
    Remote(DedicatedChannel),
}

/// A channel for one call alone.
#[derive(Debug)]
pub(crate) struct DedicatedChannel {
    pub(crate) remote: Arc<PeerEndpoint>,
    pub(crate) codec: Codec,
    pub(crate) open: OpenChannel,
    /// Keeps the session open for as long as the call lives.
    pub(crate) streams: SessionHold,
}

impl CallAttempts {
    pub(crate) const fn new(node: Arc<NodeInner>, route: Arc<Route>, terms: CallTerms) -> Self {
        Self {
            node,
            route,
            terms,
            failed_nodes: Vec::new(),
            last_failure: None,
            pauses: 0,
            pause_end: None,
            is_remote_only: false,
        }
    }

    /// Skips the endpoint on this node.
    pub(crate) fn remote_only(self) -> Self {
        Self { is_remote_only: true, ..self }
    }

    pub(crate) const fn deadline(&self) -> Instant {
        self.terms.deadline()
    }

    /// Calls until there is an answer, a failure that is not retried, or no time left.
    pub(crate) async fn call(&mut self, arguments: &mut EncodedArguments) -> Result<RawReply, Failure> {
        loop {
            let (remote, channel) = match self.reach_endpoint().await? {
                ReachedEndpoint::Local(local) => match self.call_own(&local, arguments).await? {
                    Some(answer) => return Ok(answer),
                    None => continue,
                },
                ReachedEndpoint::Remote { remote, channel } => (remote, channel),
            };
            let choice = Choice::remote(&self.node, &self.route, &remote).after(&self.failed_nodes);
            let encoded = arguments.in_codec(channel.codec())?;
            let sent = self.terms.send_attempt(choice, &channel, encoded, Instant::now(), Waker::noop());
            let answer = match sent {
                Ok(call) => self.terms.end_attempt(call.await),
                Err(failure) => Err(failure),
            };
            match answer {
                Ok(reply) => return Ok(reply),
                Err(failure) => self.retry_after(&remote, failure)?,
            }
        }
    }

    /// As [`call_local`](Self::call_local). `None` if the call is to be tried again.
    async fn call_own(
        &mut self,
        local: &Arc<dyn Endpoint>,
        arguments: &mut EncodedArguments,
    ) -> Result<Option<RawReply>, Failure> {
        match self.call_local(local, arguments).await {
            // *Not sent* means that the caller would wait for itself.
            Err(failure) if failure.outcome() != Outcome::NotSent && self.retries_own(&**local) => {
                self.retry_after_own(&**local, failure).map(|()| None)
            }
            answer => answer.map(Some),
        }
    }

    /// Calls an endpoint on this node. A one-way method is answered as soon as it is queued.
    pub(super) async fn call_local(
        &mut self,
        local: &Arc<dyn Endpoint>,
        arguments: &mut EncodedArguments,
    ) -> Result<RawReply, Failure> {
        let deadline = self.deadline();
        let choice = Choice::local(&self.node).after(&self.failed_nodes);
        let conditions = Conditions::call(deadline, self.terms.begin_attempt(choice));
        let RouteSpec { codec, methods, guest, .. } = &*self.route.spec;
        let requested = methods.get(self.terms.method).ok_or_else(|| {
            Failure::not_sent(Reason::Protocol, "the contract has no method of this number")
        })?;
        let NumberedMethod { number: method, method: known } = negotiate::find(requested, &**local)?;
        if known.upload || known.download {
            return Err(has_streams(known.name));
        }
        let encoded = arguments.in_codec(*codec)?;
        let call = Arc::clone(local).call_single(guest.as_ref(), method, *codec, encoded, conditions);
        let (result, retries_spent) = match timeout_at(deadline, call).await {
            Ok(Ok(Settled { result, retries_spent })) => (result, Some(retries_spent)),
            Ok(Err(failure)) => (Err(failure), Some(0)),
            Err(_) => (Err(Failure::unanswered_in_time()), None),
        };
        self.terms
            .end_attempt(AttemptResult { result, retries_spent })
            .map_err(|failure| failure.after(self.last_failure.as_ref()))
    }

    /// Sends one way. Returns when the service's window has room for the send.
    pub(crate) async fn send(
        &mut self,
        head: &Head,
        arguments: &mut EncodedArguments,
    ) -> Result<(), Failure> {
        loop {
            let (remote, channel) = match self.reach_endpoint().await? {
                ReachedEndpoint::Local(local) => return self.call_local(&local, arguments).await.map(drop),
                ReachedEndpoint::Remote { remote, channel } => (remote, channel),
            };
            self.terms.set_destination(remote.name());
            match self.send_on(&channel, head, arguments.in_codec(channel.codec())?).await {
                Err(failure) if failure.reason() != Reason::Overloaded => {
                    self.retry_after(&remote, failure)?
                }
                sent => return sent.map_err(|failure| failure.at(remote.name())),
            }
        }
    }

    /// Sends one way on this channel, once the channel has room.
    pub(crate) async fn send_on(
        &self,
        channel: &ChannelCaller,
        head: &Head,
        arguments: &[u8],
    ) -> Result<(), Failure> {
        loop {
            match channel.try_send(self.terms.method, head, arguments, SendRoom::Awaited) {
                TrySend::Sent => return Ok(()),
                TrySend::Failed(failure) => return Err(failure),
                TrySend::Full => {
                    let room = timeout_at(self.deadline(), channel.wait_for_send_room());
                    room.await.map_err(|_elapsed| one_way_timed_out())?;
                }
            }
        }
    }

    /// Calls or sends one way, as the service declares the method: tools know only its name.
    pub(crate) async fn call_or_send(
        &mut self,
        arguments: &mut EncodedArguments,
    ) -> Result<RawReply, Failure> {
        let channel = loop {
            match self.reach_endpoint().await? {
                ReachedEndpoint::Local(local) => {
                    if let Some(answer) = self.call_own(&local, arguments).await? {
                        return Ok(answer);
                    }
                }
                ReachedEndpoint::Remote { channel, .. } => break channel,
            }
        };
        if channel.has_streams(self.terms.method) {
            return Err(has_streams(&self.route.spec.methods[self.terms.method].name));
        }
        if channel.is_one_way(self.terms.method) {
            let head = self.terms.one_way_head();
            self.send(&head, arguments).await?;
            return RawReply::of(self.route.spec.codec, &());
        }
        self.call(arguments).await
    }

    /// Picks an endpoint; on another node, opens the channel to it if none is open.
    pub(crate) async fn reach_endpoint(&mut self) -> Result<ReachedEndpoint, Failure> {
        loop {
            let remote = match self.pick_endpoint().await? {
                PickedEndpoint::Local(local) => return Ok(ReachedEndpoint::Local(local)),
                PickedEndpoint::Remote(remote) => remote,
            };
            if let Some(channel) = remote.channel() {
                return Ok(ReachedEndpoint::Remote { remote, channel });
            }
            match remote.open_channel(&self.node, &self.route, self.deadline()).await {
                Ok(channel) => return Ok(ReachedEndpoint::Remote { remote, channel }),
                Err(failure) => self.retry_after(&remote, failure)?,
            }
        }
    }

    /// Picks an endpoint; on another node, opens a channel for this call alone. No call has begun
    /// on that channel.
    pub(crate) async fn reach_for_streams(&mut self) -> Result<StreamEndpoint, Failure> {
        loop {
            let remote = match self.pick_endpoint().await? {
                PickedEndpoint::Local(local) => return Ok(StreamEndpoint::Local(local)),
                PickedEndpoint::Remote(remote) => remote,
            };
            match self.open_dedicated(&remote).await {
                Ok(channel) => return Ok(StreamEndpoint::Remote(channel)),
                Err(failure) => self.retry_after(&remote, failure)?,
            }
        }
    }

    /// Picks an endpoint on another node, and opens a channel for this call alone.
    pub(crate) async fn reach_own_elsewhere(&mut self) -> Result<DedicatedChannel, Failure> {
        self.is_remote_only = true;
        loop {
            if let StreamEndpoint::Remote(channel) = self.reach_for_streams().await? {
                return Ok(channel);
            }
        }
    }

    /// Opens a channel to this endpoint for this call alone.
    pub(crate) async fn open_dedicated(
        &self,
        remote: &Arc<PeerEndpoint>,
    ) -> Result<DedicatedChannel, Failure> {
        let link = remote.wait_for_session(&self.node, &self.route, self.deadline()).await?;
        let streams = remote.hold_session(&link);
        let codec = self.route.codec(&link);
        let request = self.route.open_request_for(codec, self.terms.method);
        let asks_for_all = request.methods.is_empty();
        let limits = &self.node.config().limits;
        let open = open::open(link.session(), request, limits, Some(&link), self.deadline()).await?;
        if !asks_for_all {
            open::check(&open.opened, 0)?;
        }
        Ok(DedicatedChannel { remote: Arc::clone(remote), codec, open, streams })
    }

    /// Picks an endpoint that has not failed this call since its last pause; waits if there is
    /// none.
    async fn pick_endpoint(&mut self) -> Result<PickedEndpoint, Failure> {
        loop {
            if self.node.has_ended() {
                return Err(self.node.stopped_failure().after(self.last_failure.as_ref()));
            }
            let mut changes = self.node.follow_changes();
            let (picked, all_failed, is_offered) = {
                let table = self.route.table(&self.node);
                let skips_local = self.is_remote_only || self.failed_nodes.contains(&self.node.id());
                if let Some(local) = table.local.as_ref().filter(|_| !skips_local) {
                    return Ok(PickedEndpoint::Local(Arc::clone(local)));
                }
                let picked = table.pick(&self.failed_nodes).map(|target| Arc::clone(&target.remote));
                (picked, table.are_all_in(&self.failed_nodes), !table.is_empty())
            };
            if let Some(remote) = picked {
                return Ok(PickedEndpoint::Remote(remote));
            }
            if all_failed && let Some(failure) = self.take_lasting_failure() {
                return Err(failure);
            }
            let referred = self.route.referred();
            if let Some(end) = referred.and_then(|referred| referred.end(&self.node)) {
                return Err(end.after(self.last_failure.as_ref()));
            }
            if !is_offered && let Some(wrong) = wrong_name(&self.route.spec.service) {
                return Err(Failure::not_sent(Reason::NoEndpoint, wrong));
            }
            // `qmesh doctor` lists services that this node's program misses, not those that
            // somebody typed on a command line. Only tools ask for a channel without methods, to
            // learn them.
            let is_by_tool = self.route.spec.guest.is_some() || self.route.spec.methods.is_empty();
            if !is_by_tool && !is_offered && referred.is_none() {
                let caller = self.node.telemetry().calling_service();
                self.node.troubles().unserved.record(&self.route.spec.service, caller.as_deref());
            }
            if self.terms.fails_fast() && !is_offered {
                return Err(self.deadline_failure());
            }
            self.pause(&mut changes).await?;
        }
    }

    /// Why the call reached no endpoint: its deadline has passed, or it does not wait.
    pub(super) fn deadline_failure(&self) -> Failure {
        let (service, selection) = (&self.route.spec.service, &self.route.selection);
        if let Some(last) = &self.last_failure {
            return last.clone();
        }
        let is_offered = !self.route.table(&self.node).is_empty();
        if let Some(node) = selection.node_name().filter(|_| is_offered) {
            let detail = format!("{node} could not be reached in time");
            return Failure::not_sent(Reason::Unreachable, detail).at(node);
        }
        if let Some(referred) = self.route.referred() {
            return match self.route.table(&self.node).remotes().next().map(PeerEndpoint::name) {
                Some(node) => {
                    Failure::not_sent(Reason::Unreachable, format!("{node} could not be reached in time"))
                        .at(node)
                }
                None => referred.absence(&self.node),
            };
        }
        if is_offered {
            let detail = format!("no node that serves {service} could be reached in time");
            return Failure::not_sent(Reason::Unreachable, detail);
        }
        if let Some(absence) = selection.absence(service, &self.node.snapshot()) {
            return Failure::not_sent(Reason::NoEndpoint, absence);
        }
        let known = self.node.service_names();
        let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
        let is_alone = self.node.snapshot().nodes().len() == 1;
        let hint = if is_alone { discovery_hint(&self.node) } else { String::new() };
        let detail = format!("no node serves {service}; known services: {known}{hint}");
        Failure::not_sent(Reason::NoEndpoint, detail)
    }
}

/// A method with streams was called by its name, without streams.
fn has_streams(method: &str) -> Failure {
    let detail = format!(
        "`{method}` has streams, and this call has none: use `upload` and `items` of `Node::dynamic`, or `qmesh call`"
    );
    Failure::not_sent(Reason::BadArguments, detail)
}

/// Says that this node has found no other node, and how nodes find each other.
fn discovery_hint(node: &NodeInner) -> String {
    let how = node.data_dir().map(|path| {
        format!(
            ": nodes on one host find each other by the same data directory, here {}; others by a seed",
            path.display()
        )
    });
    format!("; this node has found no other node{}", how.unwrap_or_default())
}
