//! The endpoint chosen for an attempt, and the span attributes that explain the choice.

use qmesh_transport::NodeId;
use tokio::time::Instant;

use crate::{
    client::{
        PeerEndpoint, Route,
        balance::{Basis, PickRequest, RankedMember, Tier},
    },
    node::NodeInner,
    telemetry::{Span, names, network},
};

/// Maximum candidates listed in an attempt's span. The best and the worst are listed, and the rest are
/// counted.
const CANDIDATES_MAX: usize = 8;

/// The endpoint that an attempt goes to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Choice<'a> {
    node: &'a NodeInner,
    /// `None` for the endpoint on this node.
    remote: Option<(&'a Route, &'a PeerEndpoint)>,
    /// The nodes where the call has failed already.
    failed: &'a [NodeId],
    is_pinned: bool,
}

impl<'a> Choice<'a> {
    /// The endpoint on this node.
    pub(crate) const fn local(node: &'a NodeInner) -> Self {
        Self { node, remote: None, failed: &[], is_pinned: false }
    }

    /// An endpoint on another node.
    pub(crate) const fn remote(node: &'a NodeInner, route: &'a Route, remote: &'a PeerEndpoint) -> Self {
        Self { remote: Some((route, remote)), ..Self::local(node) }
    }

    /// The name of the endpoint's node.
    pub(crate) fn node_name(&self) -> &'a str {
        self.remote.map_or_else(|| self.node.name(), |(_, remote)| remote.name())
    }

    /// Adds the nodes where the call has failed already.
    pub(crate) const fn after(self, failed: &'a [NodeId]) -> Self {
        Self { failed, ..self }
    }

    /// Records whether the client is pinned, in which case there was no choice.
    pub(crate) const fn pinned(self, is_pinned: bool) -> Self {
        Self { is_pinned, ..self }
    }

    /// Explains the choice in the span of the attempt.
    #[cold]
    pub(crate) fn describe(&self, method: usize, basis: Option<Basis>, span: &mut Span) {
        span.set(names::PEER, self.node_name().to_owned());
        if self.is_pinned {
            span.set(names::PINNED, true);
        }
        if let Some(basis) = basis {
            span.set(names::CHOICE, basis_name(basis));
        }
        let Some((route, remote)) = self.remote else { return span.set(names::PATH, "here") };
        if let Some(path) = remote.path() {
            span.set(names::PATH, path.name);
            span.set(names::ROUND_TRIP, path.round_trip_us);
            let blocked = remote.blocked_paths();
            if !blocked.is_empty() {
                span.set_texts(names::BLOCKED, blocked.into_values());
            }
        }
        // Only other tools read these, so spans that are just retained save their memory.
        if span.is_exported
            && let Some((address, is_dialled)) = remote.address()
        {
            for (key, value) in network::peer_attributes(&address, is_dialled) {
                span.set(key, value);
            }
        }
        if self.is_pinned {
            return;
        }
        let call = Some(route.counted_call(method, Instant::now()));
        let request = PickRequest { excluded: self.failed, call, ..PickRequest::default() };
        match &route.table(self.node).pool {
            Some(pool) => describe_candidates(&pool.ranked_members(&request), span),
            None => {
                span.set_texts(names::CANDIDATES, std::iter::once(format!("{} 0 connected", remote.name())))
            }
        }
    }
}

fn describe_candidates(all: &[RankedMember<'_>], span: &mut Span) {
    let name = |one: &RankedMember<'_>| one.member.instance.name().to_owned();
    let mut tried = all.iter().filter(|one| one.tier == Tier::Tried).peekable();
    if tried.peek().is_some() {
        span.set_texts(names::TRIED, tried.map(name));
    }
    let omitted = all.len().saturating_sub(CANDIDATES_MAX);
    if omitted > 0 {
        span.set(names::CANDIDATES_LEFT_OUT, i64::try_from(omitted).unwrap_or(i64::MAX));
    }
    // List both the best and the worst, so that ejections are visible even with many instances.
    let (best, rest) = all.split_at(all.len().min(CANDIDATES_MAX / 2));
    let listed = best.iter().chain(rest.iter().skip(omitted));
    span.set_texts(
        names::CANDIDATES,
        listed.map(|one| format!("{} {} {}", name(one), one.latency_us, state(one))),
    );
}

const fn state(candidate: &RankedMember<'_>) -> &'static str {
    match candidate.tier {
        Tier::Healthy if !candidate.is_far => "connected",
        Tier::Healthy if candidate.member.is_in_other_zone => "other_zone",
        Tier::Healthy => "far",
        Tier::ProbeDue => "probe_due",
        Tier::Stalled => "stalled",
        Tier::Suspect => "suspect",
        Tier::Ejected => "ejected",
        Tier::NoSession => "no_session",
        Tier::ZeroWeight => "no_weight",
        Tier::Tried => "tried",
        Tier::Lost => "lost",
    }
}

const fn basis_name(basis: Basis) -> &'static str {
    match basis {
        Basis::Probe => "probe",
        Basis::Weight => "weight",
        Basis::Local => "own",
        Basis::LessBusy => "less_busy",
        Basis::Faster => "faster",
        Basis::Spillover => "spillover",
        Basis::Sample => "sample",
        Basis::Sticky => "sticky",
        Basis::Batch => "batch",
    }
}
