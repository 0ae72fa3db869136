//! Sessions with the members that issue certificates.
//!
//! A member's hello states whether it has a CA. In a large mesh a node has sessions with only a few members,
//! so it remembers the issuers that it has seen, and contacts other members while it knows none.

pub(crate) mod known;

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use qmesh_transport::NodeId;
use tokio::time::Instant;

use self::known::IssuerInfo;
use crate::{node::NodeInner, wire::link::Link};

/// Timeout for establishing a session with a member.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Minimum interval between searches for a member with a CA.
const SEARCH_INTERVAL: Duration = Duration::from_secs(10);

/// A session with a member that issues certificates.
pub(crate) struct IssuerLink {
    pub(crate) link: Arc<Link>,
    pub(crate) issuing: IssuerInfo,
}

impl NodeInner {
    /// Remembers the peer of a new session if it issues certificates.
    pub(super) fn remember_issuer(&self, link: &Link) {
        self.issuers.remember(link.session().peer().id(), issuing(link));
    }

    /// Opens sessions with the known issuers that match `is_wanted`.
    pub(crate) async fn connect_known_issuers(&self, is_wanted: impl Fn(&IssuerInfo) -> bool) {
        let snapshot = self.snapshot();
        let known = self.issuers.list(is_wanted).into_iter();
        self.connect_all(known.filter(|id| snapshot.node(*id).is_some())).await;
    }

    /// Opens sessions with up to `count` members that have no session yet, to learn whether they issue
    /// certificates. The member called `name` is tried first. Unauthenticated peers can trigger this search,
    /// so it is rate limited.
    pub(crate) async fn search_for_issuers(&self, name: Option<&str>, count: usize) {
        if !self.issuers.may_search(SEARCH_INTERVAL) {
            return;
        }
        let linked: Vec<_> = self.links().iter().map(|link| link.session().peer().id()).collect();
        let snapshot = self.snapshot();
        let others = snapshot.nodes().filter(|record| record.id != self.id() && !linked.contains(&record.id));
        let mut others: Vec<_> = others
            .map(|record| (name != Some(record.name.as_str()), self.random().next(), record.id))
            .collect();
        others.sort_unstable();
        self.connect_all(others.into_iter().take(count).map(|(_, _, id)| id)).await;
    }

    async fn connect_all(&self, members: impl Iterator<Item = NodeId>) {
        let end = Instant::now() + CONNECT_TIMEOUT;
        let peers: Vec<_> = members.map(|id| self.peer(id)).collect();
        // Ignore errors: an unreachable member is not counted as an issuer for now, and its connection loop
        // reports the cause.
        join_all(peers.iter().map(|peer| async move { drop(peer.link(self, end).await) })).await;
    }

    /// The sessions with members that issue certificates.
    pub(crate) fn issuer_links(&self) -> Vec<IssuerLink> {
        let links = self.links().into_iter();
        links.filter_map(|link| issuing(&link).map(|issuing| IssuerLink { link, issuing })).collect()
    }
}

/// Returns the issuer details of the session's peer, if it issues certificates.
fn issuing(link: &Link) -> Option<IssuerInfo> {
    let signer = link.signer?;
    Some(IssuerInfo { name: link.session().peer().name().to_owned(), signer })
}
