//! Which endpoint an attempt of a call goes to, and how a trace explains that choice.

use qmesh_transport::NodeId;

use crate::{
    client::{PeerEndpoint, Route},
    node::NodeInner,
    telemetry::{Span, names},
};

/// Candidates that an attempt's span names: those with the best scores.
const CANDIDATES_MAX: usize = 8;

/// The endpoint that an attempt goes to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Choice<'a> {
    node: &'a NodeInner,
    /// None for the endpoint on this node, which is always taken if there is one.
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

    /// Adds whether the client is pinned, which leaves no choice.
    pub(crate) const fn pinned(self, is_pinned: bool) -> Self {
        Self { is_pinned, ..self }
    }

    /// Explains the choice in the span of the attempt. Called before the attempt begins, since the
    /// attempt changes the scores.
    #[cold]
    pub(crate) fn describe(&self, span: &mut Span) {
        span.set(names::PEER, self.node_name().to_owned());
        if self.is_pinned {
            span.set(names::PINNED, true);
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
        if !self.is_pinned {
            self.describe_candidates(route, span);
        }
    }

    fn describe_candidates(&self, route: &Route, span: &mut Span) {
        let table = route.table(self.node);
        let mut candidates: Vec<_> = table.remotes().collect();
        if !self.failed.is_empty() {
            let tried = candidates.iter().filter(|remote| self.failed.contains(&remote.node()));
            span.set_texts(names::TRIED, tried.map(|remote| remote.name().to_owned()));
        }
        candidates.sort_by_key(|remote| (self.state(remote), remote.score()));
        let left_out = candidates.len().saturating_sub(CANDIDATES_MAX);
        if left_out > 0 {
            span.set(names::CANDIDATES_LEFT_OUT, i64::try_from(left_out).unwrap_or(i64::MAX));
        }
        let named = candidates.iter().take(CANDIDATES_MAX);
        let named =
            named.map(|remote| format!("{} {} {}", remote.name(), remote.score(), self.state(remote).name()));
        span.set_texts(names::CANDIDATES, named);
    }

    fn state(&self, remote: &PeerEndpoint) -> CandidateState {
        if self.failed.contains(&remote.node()) {
            CandidateState::Tried
        } else if !remote.is_usable() {
            CandidateState::Lost
        } else if remote.is_connected() {
            CandidateState::Connected
        } else {
            CandidateState::NoSession
        }
    }
}

/// What is known of an endpoint that a call could go to, the best first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum CandidateState {
    Connected,
    NoSession,
    Tried,
    Lost,
}

impl CandidateState {
    const fn name(self) -> &'static str {
        match self {
            Self::Connected => "connected",
            Self::NoSession => "no_session",
            Self::Tried => "tried",
            Self::Lost => "lost",
        }
    }
}
