//! Finds the endpoint for the next attempt of a call: picks one or waits for one, and opens a channel to it.

use std::{sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use qmesh_discovery::NodeRecord;
use tokio::time::{Instant, timeout, timeout_at};

use crate::{
    call::{Failure, Reason},
    client::{
        PeerEndpoint, Route,
        balance::{CountedCall, PickRequest, STALL_MIN, Tier},
        outgoing::open,
        retry::{
            attempts::{CallAttempts, DedicatedChannel, Purpose, ReachedEndpoint, StreamEndpoint},
            proxied::instance_wait,
        },
        routing::table::PickedEndpoint,
    },
    contract::Cause,
    node::NodeInner,
    service::wrong_name,
    task::ChangeSubscription,
};

/// The resolution of timers.
const TICK: Duration = Duration::from_millis(1);

impl CallAttempts {
    /// Like [`reach`](Self::reach), but for a one-way send, for pinning a client or for creating a reference.
    pub(crate) async fn reach_endpoint(&mut self) -> Result<ReachedEndpoint, Failure> {
        self.reach(Purpose::Other).await
    }

    /// Picks an endpoint. If it is remote, opens its channel if needed.
    pub(crate) async fn reach(&mut self, purpose: Purpose) -> Result<ReachedEndpoint, Failure> {
        loop {
            let remote = match self.pick_endpoint(purpose).await? {
                PickedEndpoint::Local(local) => return Ok(ReachedEndpoint::Local(local)),
                PickedEndpoint::Remote(remote) => remote,
            };
            if let Some(channel) = remote.channel() {
                return Ok(ReachedEndpoint::Remote { remote, channel });
            }
            let opening = Box::pin(remote.open_channel(&self.node, &self.route, self.deadline()));
            match self.unless_stalled(&remote, opening).await {
                Ok(channel) => return Ok(ReachedEndpoint::Remote { remote, channel }),
                Err(failure) => self.retry_after(&remote, failure)?,
            }
        }
    }

    /// Picks an endpoint. If it is remote, opens a dedicated channel, on which no call has started yet.
    pub(crate) async fn reach_for_streams(&mut self) -> Result<StreamEndpoint, Failure> {
        loop {
            let picked = self.pick_endpoint(Purpose::Call).await?;
            self.terms.skip_latency();
            let remote = match picked {
                PickedEndpoint::Local(local) => return Ok(StreamEndpoint::Local(local)),
                PickedEndpoint::Remote(remote) => remote,
            };
            match self.unless_stalled(&remote, Box::pin(self.open_dedicated(&remote))).await {
                Ok(channel) => return Ok(StreamEndpoint::Remote(channel)),
                Err(failure) => self.retry_after(&remote, failure)?,
            }
        }
    }

    /// Like [`reach_for_streams`](Self::reach_for_streams), for the channel of a control client. Its frames are
    /// passed on unchanged, so an injected unknown outcome fails the call before it runs.
    pub(crate) async fn reach_for_relay(&mut self) -> Result<StreamEndpoint, Failure> {
        self.prepare().await?;
        self.unless_dropped(())?;
        let endpoint = self.reach_for_streams().await?;
        if let StreamEndpoint::Local(_) = endpoint {
            self.terms.expect_no_reply();
        }
        Ok(endpoint)
    }

    /// Waits for a channel to open. Abandons the wait if it takes long and a healthy instance is available.
    /// Nothing has been sent yet, so any call may fail over.
    async fn unless_stalled<T>(
        &self,
        remote: &PeerEndpoint,
        mut opening: BoxFuture<'_, Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let half = self.deadline().saturating_duration_since(Instant::now()) / 2;
        let limit = STALL_MIN.min(half) + remote.distance() * 2;
        loop {
            // This loop terminates, because `opening` fails at the deadline.
            if let Ok(opened) = timeout(limit.max(TICK), &mut opening).await {
                return opened;
            }
            if self.best_tier_without(remote.node()) == Tier::Healthy {
                return Err(Failure::not_sent(Reason::Unreachable, "the channel was not opened in time"));
            }
        }
    }

    pub(crate) fn pick_request(&self, call: Option<CountedCall>) -> PickRequest<'_> {
        let skips_local = self.is_remote_only || self.failed_nodes.contains(&self.node.id());
        let (is_retry, affinity) =
            (self.last_failure.is_some(), self.proxied.as_ref().and_then(|it| it.terms.affinity));
        PickRequest { excluded: &self.failed_nodes, skips_local, is_retry, call, affinity }
    }

    /// Opens a dedicated channel to this endpoint.
    pub(crate) async fn open_dedicated(
        &self,
        remote: &Arc<PeerEndpoint>,
    ) -> Result<DedicatedChannel, Failure> {
        let link = remote.wait_for_session(&self.node, &self.route, self.deadline()).await?;
        let streams = remote.hold_session(&link);
        let request = self.route.open_request_for(self.terms.method);
        let asks_for_all = request.methods.is_empty();
        let limits = &self.node.config().limits;
        let open = open::open(link.session(), request, limits, Some(&link), self.deadline()).await?;
        if !asks_for_all {
            open::check(&open.opened, 0)?;
        }
        Ok(DedicatedChannel { remote: Arc::clone(remote), open, streams })
    }

    /// Picks an endpoint that has not failed this call since its last backoff. Waits if there is none.
    async fn pick_endpoint(&mut self, purpose: Purpose) -> Result<PickedEndpoint, Failure> {
        if let Some(picked) = self.picked.take() {
            return Ok(picked);
        }
        self.prepare().await?;
        let is_by_guest = self.route.spec.guest.as_ref().is_some_and(|it| !it.is_delegated());
        let mut waiting_since = None;
        loop {
            if self.node.has_ended() {
                return Err(self.node.stopped_failure().after(self.last_failure.as_ref()));
            }
            self.route.check_guest()?;
            let mut changes = self.node.follow_changes();
            if let Some(lockout) = self.node.lockout() {
                // The node's own calls wait, because a peer usually sends the policy right after the start.
                if is_by_guest || self.terms.fails_fast() {
                    return Err(lockout.after(self.last_failure.as_ref()));
                }
                self.wait_for_instance(&mut changes, &mut waiting_since).await?;
                continue;
            }
            let (all_failed, is_offered) = {
                let table = self.route.table(&self.node);
                if let Some(own) = table.own_starting().filter(|own| self.is_one_way_at(own)) {
                    return Ok(PickedEndpoint::Local(Arc::clone(own)));
                }
                let call = (purpose == Purpose::Call)
                    .then(|| self.route.counted_call(self.terms.method, Instant::now()));
                if let Some(picked) = table.pick(&self.pick_request(call))
                    && let Some(endpoint) = table.endpoint(&picked)
                {
                    self.check_version(picked.remote.map(|it| &*it.remote))?;
                    if let Some(call) = call {
                        self.terms.count(&picked, call);
                    }
                    return Ok(endpoint);
                }
                (table.remotes().all(|remote| self.failed_nodes.contains(&remote.node())), !table.is_empty())
            };
            if all_failed && let Some(failure) = self.take_permanent_failure() {
                return Err(failure);
            }
            // `referred` is the reference's target, if the client was created from a reference.
            let referred = self.route.referred();
            if let Some(end) = referred.and_then(|referred| referred.permanent_failure(&self.node)) {
                return Err(end.after(self.last_failure.as_ref()));
            }
            if !is_offered && let Some(name_problem) = wrong_name(&self.route.spec.service) {
                return Err(Failure::not_sent(Reason::NoEndpoint, name_problem));
            }
            // `qmesh doctor` lists a missing service only if this node's program calls the service, not if a
            // user typed its name on the command line. A call comes from such a tool if it is made on behalf
            // of a control client (`guest`), or if it names no method and only requests the service's method
            // list.
            let is_by_tool = is_by_guest || self.route.spec.methods.is_empty();
            if !is_by_tool && !is_offered && referred.is_none() {
                let caller = self.node.telemetry().calling_service();
                self.node.diagnostics().unserved.record(&self.route.spec.service, caller.as_deref());
            }
            if self.terms.fails_fast() && !is_offered {
                return Err(self.deadline_failure());
            }
            self.wait_for_instance(&mut changes, &mut waiting_since).await?;
        }
    }

    /// Like [`wait_to_retry`](Self::wait_to_retry), but a proxied call gives up some seconds after its first wait.
    async fn wait_for_instance(
        &mut self,
        changes: &mut ChangeSubscription,
        waiting_since: &mut Option<Instant>,
    ) -> Result<(), Failure> {
        if self.proxied.is_none() {
            return self.wait_to_retry(changes).await;
        }
        let end = *waiting_since.get_or_insert_with(Instant::now) + instance_wait(&self.node);
        let waited = Box::pin(timeout_at(end, self.wait_to_retry(changes))).await;
        waited.unwrap_or_else(|_elapsed| Err(self.deadline_failure()))
    }

    /// The failure for a call that reached no endpoint, because it timed out or fails fast.
    pub(crate) fn deadline_failure(&self) -> Failure {
        let (service, selection) = (&self.route.spec.service, &self.route.selection);
        let why_unready = self.why_unready();
        if let Some(mut last) = self.last_failure.clone() {
            if let Some(why) = why_unready.filter(|why| !last.detail().contains(why)) {
                last.add(&why);
            }
            return last;
        }
        if let Some(lockout) = self.node.lockout() {
            return lockout;
        }
        if let Some(why) = why_unready {
            return Failure::not_sent(Reason::NoEndpoint, why).with_cause(Some(Cause::Internal));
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
        if self.node.policy().number > 0 && !self.node.snapshot().endpoints(service).is_empty() {
            let detail = format!(
                "every instance of {service} is drained, has weight 0, or is a canary that is aborted or not promoted: see `qmesh policy status`"
            );
            return Failure::not_sent(Reason::NoEndpoint, detail);
        }
        let mut known = self.node.service_names();
        known.retain(|name| !self.node.knows_as_internal(name));
        let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
        let is_alone = self.node.snapshot().nodes().len() == 1;
        let hint = if is_alone { discovery_hint(&self.node) } else { String::new() };
        let detail = format!("no node serves {service}; known services: {known}{hint}");
        Failure::not_sent(Reason::NoEndpoint, detail)
    }

    /// Explains an instance that accepts no calls, if no instance that the call may use does.
    fn why_unready(&self) -> Option<String> {
        let (snapshot, spec, selection) = (self.node.snapshot(), &self.route.spec, &self.route.selection);
        let may_use = |node: &NodeRecord| match spec.target {
            Some(target) => target.callback.is_none() && target.node == node.id,
            None => selection.node_name().is_none() || selection.admits(&node.name, node.id),
        };
        if snapshot.endpoints(&spec.service).iter().any(|node| may_use(node)) {
            return None;
        }
        snapshot.unready(&spec.service).iter().find(|it| may_use(it.node)).map(ToString::to_string)
    }
}

/// Returns an endpoint for a send that cannot wait. If the channel to the picked one is closed, another endpoint
/// stands in while it opens.
pub(crate) fn reach_now(
    node: &Arc<NodeInner>,
    route: &Arc<Route>,
    method: usize,
    mut picked: Option<PickedEndpoint>,
    skips_local: bool,
) -> Option<ReachedEndpoint> {
    let (table, mut excluded) = (route.table(node), Vec::new());
    if let Some(own) = table.own_starting() {
        return Some(ReachedEndpoint::Local(Arc::clone(own)));
    }
    loop {
        let request = PickRequest { excluded: &excluded, skips_local, ..PickRequest::default() };
        let remote = match picked.take().or_else(|| table.endpoint(&table.pick(&request)?))? {
            PickedEndpoint::Local(local) => return Some(ReachedEndpoint::Local(local)),
            PickedEndpoint::Remote(remote) => remote,
        };
        if let Some(channel) = remote.channel() {
            return Some(ReachedEndpoint::Remote { remote, channel });
        }
        remote.open_in_background(node, route);
        if excluded.is_empty()
            && let Some(policy) = table.policy_of(method)
        {
            excluded.extend_from_slice(policy.canary_nodes());
        }
        excluded.push(remote.node());
    }
}

/// Returns an error message suffix that says that this node has found no other node, and explains how nodes
/// discover each other.
fn discovery_hint(node: &NodeInner) -> String {
    let how = node.data_dir().map(|path| {
        format!(
            ": nodes on one host find each other through a shared data directory (here {}), and other nodes need a seed",
            path.display()
        )
    });
    format!("; this node has found no other node{}", how.unwrap_or_default())
}
