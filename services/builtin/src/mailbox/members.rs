//! Membership and mailbox ownership when each instance has its own store. Pure.
//!
//! A mailbox is owned by the serving member with the highest rank for its name (rendezvous hashing). The
//! member list is stored, so an unavailable member keeps its mailboxes. Each member changes only its own
//! entry.
//!
//! An owner serves a mailbox once no other member can hold rows of that mailbox. A member confirms that it
//! holds none in one of two ways. Either the member finishes the handover of that mailbox, or it reports that
//! it is *clear*: it holds no rows of any mailbox for which the owner has the higher rank. A clear report
//! stays valid until the entry of the member or of the owner changes, because only such a change can make the
//! member own one of those mailboxes again.
//!
//! An entry also identifies the member's store. A node that returns with a different store, or an older copy,
//! counts as *away* (unavailable) until an operator *forgets* the member, which marks it as having left.

use std::collections::{BTreeMap, BTreeSet};

use qmesh::durable::StoreId;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// Maximum instances in the member list, including those that left. Further ones are ignored.
const MEMBERS_MAX: usize = 1100;
/// Maximum completed handovers tracked for a member that still holds other mailboxes.
const HANDED_MAX: usize = 100_000;

/// The entry of an instance in the list of members.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Member {
    version: u64,
    /// Its membership status.
    pub standing: Standing,
    /// The identity of its store. An entry that an earlier version has stored lacks it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    store: Option<StoreId>,
}

/// The membership status of an instance, which determines whether it owns mailboxes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[doc(alias = "MemberStatus")]
pub enum Standing {
    /// The instance owns its share of the mailboxes.
    Serving,
    /// It owns no mailboxes, and is handing its messages over.
    Leaving,
    /// It has handed over all its messages.
    Left,
}

/// The membership state that two instances exchange.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[doc(alias = "MembershipExchange")]
pub struct Meeting {
    members: BTreeMap<String, Member>,
    /// Whether the sender has no rows that could belong to the receiver.
    pub(super) is_clear: bool,
    /// Whether the sender has lost its store.
    #[serde(default)]
    is_lost: bool,
    /// Hashes of the mailboxes that the sender serves while their owner is away.
    #[serde(default)]
    pub(super) kept: BTreeSet<u64>,
    /// Used only in a handover of a mailbox. If the transfer has rows: whether the sender held the whole
    /// mailbox until now. If the transfer has no rows: whether the receiver now holds the whole mailbox.
    #[serde(default)]
    pub(super) is_whole: bool,
    /// Used only in a handover: whether no call waits for the mailbox, so that a full receiver may decline it.
    #[serde(default)]
    pub(super) can_wait: bool,
}

/// One instance's view of the members.
#[derive(Debug, Default)]
pub(super) struct Members {
    own_name: String,
    store: Option<StoreId>,
    pub(super) stored: StoredMembers,
    /// The other instances that accept calls.
    live: BTreeSet<String>,
    /// The other instances in the directory, including draining ones.
    present: BTreeSet<String>,
    /// The instances that the policy has drained, which may include this one.
    pub(super) drained: BTreeSet<String>,
    peers: BTreeMap<String, Peer>,
}

/// The state that survives a restart.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredMembers {
    pub(super) members: BTreeMap<String, Member>,
    /// For each other member, the versions of its entry and of this instance's entry when that member last
    /// reported that it is clear.
    settled: BTreeMap<String, Versions>,
    /// Whether every partially held mailbox in the store has a mark (see `partial`). Older versions wrote no
    /// marks.
    #[serde(default)]
    pub(super) marks_parts: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Versions {
    /// The version of this instance's entry.
    own: u64,
    /// The version of the peer's entry.
    theirs: u64,
}

/// The state that a peer has reported since it last appeared in the directory.
#[derive(Debug, Default)]
struct Peer {
    /// Whether the peer has reported that it is clear. A stored report is not enough, since the peer may have
    /// accepted messages for this instance while this instance was away.
    is_clear: bool,
    /// The mailboxes that the peer has finished handing over to this instance.
    handed_over: BTreeSet<String>,
    /// Whether the peer has reported that it lost its store.
    is_lost: bool,
    /// The peer's last [`Meeting::kept`].
    stands_in_for: BTreeSet<u64>,
    /// The state last sent to the peer.
    last_sent: Option<Meeting>,
}

/// The location of a mailbox, or the step needed before this instance can serve it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Location {
    Here,
    Elsewhere(String),
    /// This member has the mailbox or some of its rows, and is away.
    Away(String),
    /// This member has to hand the mailbox over.
    Claim(String),
    /// The mailbox has to be read from a shared store.
    Load,
    /// The mailbox cannot be served yet. The call waits until the instance's state changes.
    Wait,
}

/// The rank of a node for a mailbox. All versions of qmesh have to agree on it.
pub(super) fn rank(mailbox: &str, node: &str) -> u64 {
    xxh3_64_with_seed(node.as_bytes(), xxh3_64(mailbox.as_bytes()))
}

/// The hash that identifies a mailbox in [`Meeting::kept`].
pub(super) fn mailbox_hash(mailbox: &str) -> u64 {
    xxh3_64(mailbox.as_bytes())
}

impl Member {
    /// Whether the member has changed its store since the earlier entry, or was forgotten by an operator
    /// while serving. A graceful leave passes through `Leaving`, so a change from `Serving` to `Left` in one
    /// version means that the member was forgotten.
    pub(super) fn has_lost_rows_since(&self, earlier: &Self) -> bool {
        let is_next = self.version == earlier.version.saturating_add(1);
        are_different(self.store, earlier.store)
            || (is_next && (earlier.standing, self.standing) == (Standing::Serving, Standing::Left))
    }
}

impl Members {
    pub(super) fn new(own: &str, store: Option<StoreId>, stored: StoredMembers) -> Self {
        Self { own_name: own.to_owned(), store, stored, ..Self::default() }
    }

    /// Fills in the store identity of this instance's entry at startup. `earlier` identifies the store that
    /// the node last used at the same location, such as the same file path.
    pub(super) fn recognize_store(&mut self, earlier: Option<StoreId>) {
        if let Some(own) = self.stored.members.get_mut(&self.own_name) {
            own.store = own.store.or(self.store);
        } else if are_different(earlier, self.store) {
            self.replace(
                &self.own_name.clone(),
                Member { version: 1, standing: Standing::Serving, store: earlier },
            );
        }
    }

    /// Whether a member runs without the store that has its mailboxes.
    pub(super) fn has_lost_store(&self, node: &str) -> bool {
        let member = self.stored.members.get(node).filter(|member| member.standing != Standing::Left);
        member.is_some_and(|member| {
            if node == self.own_name {
                are_different(member.store, self.store)
            } else {
                self.peers.get(node).is_some_and(|peer| peer.is_lost)
            }
        })
    }

    /// Updates the peers from the directory: `live` peers accept calls, and `present` lists all peers.
    pub(super) fn update_peers(&mut self, live: BTreeSet<String>, present: BTreeSet<String>) {
        // Discard the state of absent peers. Also discard the state of peers that were draining and now
        // accept calls again, because they have restarted.
        self.peers
            .retain(|name, _| present.contains(name) && (self.live.contains(name) || !live.contains(name)));
        (self.live, self.present) = (live, present);
    }

    /// Discards what an instance reported in its previous run.
    pub(super) fn on_peer_restart(&mut self, node: &str) {
        self.peers.remove(node);
    }

    /// Whether this instance is the only member, and was so when it last ran.
    pub(super) fn is_alone(&self) -> bool {
        self.stored.members.len() == 1
            && self.own_standing() == Some(Standing::Serving)
            && !self.has_lost_store(&self.own_name)
    }

    pub(super) fn standing(&self, node: &str) -> Option<Standing> {
        self.stored.members.get(node).map(|member| member.standing)
    }

    pub(super) fn own_standing(&self) -> Option<Standing> {
        self.standing(&self.own_name)
    }

    pub(super) fn is_live(&self, node: &str) -> bool {
        (node == self.own_name || self.live.contains(node)) && !self.has_lost_store(node)
    }

    fn serving(&self) -> impl Iterator<Item = &str> {
        let serving = self.stored.members.iter().filter(|(_, member)| member.standing == Standing::Serving);
        serving.map(|(name, _)| name.as_str())
    }

    pub(super) fn owner(&self, mailbox: &str) -> Option<&str> {
        self.serving().max_by_key(|node| rank(mailbox, node))
    }

    /// The fallback member that accepts a mailbox's messages while its owner is away.
    pub(super) fn second_node(&self, mailbox: &str) -> Option<&str> {
        self.serving().filter(|node| self.is_live(node)).max_by_key(|node| rank(mailbox, node))
    }

    /// The owner of a mailbox when the store is shared: the highest-ranked live instance. Drained ones come last.
    pub(super) fn live_owner(&self, mailbox: &str, is_stopping: bool) -> Option<&str> {
        let own = (!is_stopping).then_some(&self.own_name);
        self.live
            .iter()
            .chain(own)
            .map(String::as_str)
            .max_by_key(|node| (!self.drained.contains(*node), rank(mailbox, node)))
    }

    /// The members that have not left.
    pub(super) fn holders(&self) -> impl Iterator<Item = &String> {
        self.stored
            .members
            .iter()
            .filter(|(_, member)| member.standing != Standing::Left)
            .map(|(name, _)| name)
    }

    /// The members that have messages, and are away or have lost their store.
    pub(super) fn unavailable(&self) -> impl Iterator<Item = &String> {
        self.holders().filter(|name| {
            (**name != self.own_name && !self.present.contains(*name)) || self.has_lost_store(name)
        })
    }

    /// The live member that serves a mailbox while its owner is away.
    pub(super) fn stand_in(&self, mailbox: &str) -> Option<&String> {
        let name = mailbox_hash(mailbox);
        self.live
            .iter()
            .find(|node| self.peers.get(*node).is_some_and(|peer| peer.stands_in_for.contains(&name)))
    }

    /// Locates a mailbox from the members' reports. `sharers` are the members that hold part of the mailbox.
    /// Sharers that have left are ignored.
    pub(super) fn locate(&self, mailbox: &str, sharers: &BTreeSet<String>) -> Location {
        match self.owner(mailbox) {
            None => self.unavailable().next().cloned().map_or(Location::Wait, Location::Away),
            Some(owner) if owner != self.own_name || self.has_lost_store(owner) => {
                self.location_at(owner, Location::Elsewhere)
            }
            Some(_) => {
                let holders = self.stored.members.iter().filter(|(name, member)| {
                    let shares = member.standing != Standing::Left && sharers.contains(*name);
                    shares || self.may_hold(name, **member, mailbox)
                });
                // Prefer a live holder: it may complete the mailbox, which makes the other members' reports
                // unnecessary.
                let holder = holders.map(|(name, _)| name).min_by_key(|name| !self.is_live(name));
                holder.map_or(Location::Here, |holder| self.location_at(holder, Location::Claim))
            }
        }
    }

    /// The location of a mailbox that `node` holds. `if_live` builds the result if that node accepts calls
    /// and still has its store.
    fn location_at(&self, node: &str, if_live: fn(String) -> Location) -> Location {
        match (self.live.contains(node), self.present.contains(node)) {
            _ if self.has_lost_store(node) => Location::Away(node.to_owned()),
            (true, _) => if_live(node.to_owned()),
            (false, true) => Location::Wait,
            (false, false) => Location::Away(node.to_owned()),
        }
    }

    /// Whether another member may still hold rows of a mailbox that this instance owns.
    fn may_hold(&self, name: &str, member: Member, mailbox: &str) -> bool {
        let peer = self.peers.get(name);
        if name == self.own_name
            || member.standing == Standing::Left
            || peer.is_some_and(|peer| peer.handed_over.contains(mailbox))
        {
            return false;
        }
        let (Some(current), Some(reported)) = (self.versions(name), self.stored.settled.get(name)) else {
            return true;
        };
        // A member that starts to leave holds only the rows it had while serving.
        let has_begun_to_leave =
            member.standing == Standing::Leaving && reported.theirs + 1 == current.theirs;
        let is_report_valid = reported.own == current.own
            && (reported.theirs == current.theirs
                || (has_begun_to_leave && rank(mailbox, &self.own_name) > rank(mailbox, name)));
        !is_report_valid || (self.is_live(name) && !peer.is_some_and(|peer| peer.is_clear))
    }

    fn versions(&self, peer: &str) -> Option<Versions> {
        versions_in(&self.stored.members, &self.own_name, peer)
    }

    /// Sets the membership status of a member.
    pub(super) fn set(&mut self, node: &str, standing: Standing) {
        let known = self.stored.members.get(node);
        let version = known.map_or(1, |member| member.version.saturating_add(1));
        let store = if node == self.own_name { self.store } else { known.and_then(|member| member.store) };
        self.replace(node, Member { version, standing, store });
    }

    fn replace(&mut self, node: &str, member: Member) {
        self.stored.members.insert(node.to_owned(), member);
        for (_, peer) in self.peers.iter_mut().filter(|(name, _)| *name == node || node == self.own_name) {
            peer.handed_over.clear();
        }
    }

    /// Builds the state to send to a peer. `held` lists the mailboxes of which this instance has rows.
    pub(super) fn build_report<'a>(&self, peer: &str, mut held: impl Iterator<Item = &'a str>) -> Meeting {
        let serves = self.own_standing() == Some(Standing::Serving);
        let is_clear = !held.any(|mailbox| !serves || rank(mailbox, peer) > rank(mailbox, &self.own_name));
        Meeting { is_clear: is_clear && !self.has_lost_store(&self.own_name), ..self.list() }
    }

    /// Returns only the member list, without a report on held rows.
    pub(super) fn list(&self) -> Meeting {
        let (mut members, is_lost) = (self.stored.members.clone(), self.has_lost_store(&self.own_name));
        // A node that has lost its store omits its own entry, because its peers have a more reliable copy.
        members.retain(|name, _| !is_lost || *name != self.own_name);
        Meeting { members, is_lost, ..Meeting::default() }
    }

    /// Merges the newer entries of another list.
    pub(super) fn merge(&mut self, meeting: &Meeting) {
        for (name, member) in &meeting.members {
            let known = self.stored.members.get(name);
            let is_own = *name == self.own_name;
            let is_newer = match known {
                // The two entries name different stores for the same node. The new store wins only if its
                // entry is at least two versions ahead, which means that an operator forgot the member with
                // the old store.
                Some(known)
                    if are_different(known.store, member.store)
                        && ![known.standing, member.standing].contains(&Standing::Left) =>
                {
                    if is_own && !self.has_lost_store(name) {
                        known.version < member.version.saturating_add(2)
                    } else {
                        member.version >= known.version.saturating_add(2)
                    }
                }
                Some(known) => member > known,
                None => self.stored.members.len() < MEMBERS_MAX && qmesh::Caller::outside(name).is_some(),
            };
            if is_newer {
                let mut member = *member;
                // A peer has a newer entry for this node. Only the node itself creates such an entry, and it
                // stores the entry before sending it. The local store must therefore be new or an older copy,
                // so mark the original store as lost.
                if is_own && member.standing != Standing::Left && !are_different(member.store, self.store) {
                    member.store = self.store.map(|StoreId(id)| StoreId(!id));
                }
                self.replace(name, member);
            }
        }
    }

    /// Returns the versions of both instances' entries, if the peer's list matches the local list.
    fn agreed_versions(&self, peer: &str, meeting: &Meeting) -> Option<Versions> {
        let store = |members: &BTreeMap<String, Member>| members.get(peer).and_then(|member| member.store);
        let is_same_store = !are_different(store(&self.stored.members), store(&meeting.members));
        self.versions(peer).filter(|current| {
            is_same_store && versions_in(&meeting.members, &self.own_name, peer) == Some(*current)
        })
    }

    /// Records a peer's report. Returns whether the peer holds no rows of mailboxes owned here.
    pub(super) fn apply_report(&mut self, peer: &str, meeting: &Meeting) -> bool {
        self.merge(meeting);
        let settled = self.agreed_versions(peer, meeting).filter(|_| meeting.is_clear);
        self.stored.settled.extend(settled.map(|versions| (peer.to_owned(), versions)));
        let peer = self.peers.entry(peer.to_owned()).or_default();
        (peer.is_clear, peer.is_lost) = (settled.is_some(), meeting.is_lost);
        peer.stands_in_for.clone_from(&meeting.kept);
        peer.is_clear
    }

    /// Records that a peer has received this state.
    pub(super) fn record_sent(&mut self, peer: &str, meeting: Meeting) {
        self.peers.entry(peer.to_owned()).or_default().last_sent = Some(meeting);
    }

    /// Records whether a peer still has rows of a mailbox. A report of no rows counts only if the member list
    /// in `meeting` agrees with the local list.
    pub(super) fn record_has_rows(&mut self, peer: &str, meeting: &Meeting, mailbox: &str, has_rows: bool) {
        let lists_agree = self.agreed_versions(peer, meeting).is_some();
        let peer = self.peers.entry(peer.to_owned()).or_default();
        if peer.handed_over.len() >= HANDED_MAX {
            peer.handed_over.clear();
        }
        if has_rows {
            peer.is_clear = false;
            peer.handed_over.remove(mailbox);
        } else if lists_agree {
            peer.handed_over.insert(mailbox.to_owned());
        }
    }

    /// Returns the live peers that need an exchange: they have no valid clear report, or have not received
    /// this instance's current state. `kept` has the hashes of the mailboxes that this instance serves while
    /// their owner is away.
    pub(super) fn peers_to_update(&self, kept: &BTreeSet<u64>) -> Vec<String> {
        let is_up_to_date = |name: &String| {
            let Some(Peer { is_clear, last_sent: Some(last_sent), .. }) = self.peers.get(name) else {
                return false;
            };
            let has_clear_report = self
                .versions(name)
                .is_none_or(|current| *is_clear && self.stored.settled.get(name) == Some(&current));
            has_clear_report
                && last_sent.is_clear
                && last_sent.members == self.stored.members
                && last_sent.kept == *kept
        };
        self.live.iter().filter(|name| !is_up_to_date(name)).cloned().collect()
    }

    /// Whether every live instance has received the current list.
    pub(super) fn is_known_to_all(&self) -> bool {
        let last_sent = |name: &String| self.peers.get(name).and_then(|peer| peer.last_sent.as_ref());
        self.live
            .iter()
            .all(|name| last_sent(name).is_some_and(|last_sent| last_sent.members == self.stored.members))
    }

    /// Whether a non-serving instance may start serving. While a member is away, joining would move mailboxes
    /// from members that can serve them to an instance that cannot.
    pub(super) fn may_join(&self) -> bool {
        self.is_known_to_all() && self.unavailable().next().is_none()
    }

    /// Whether this instance is drained, and has to leave or stay out. The last serving member stays, because
    /// mailboxes need an owner.
    pub(super) fn is_drained_out(&self) -> bool {
        let mut others = self.serving().filter(|name| *name != self.own_name);
        self.drained.contains(&self.own_name)
            && if self.own_standing() == Some(Standing::Serving) {
                // As at shutdown, leaving would invalidate the report of a member that is unavailable.
                self.unavailable().next().is_none()
                    && others.any(|name| self.is_live(name) && !self.drained.contains(name))
            } else {
                others.next().is_some()
            }
    }

    /// Whether another member can take over this instance's mailboxes.
    pub(super) fn has_successor(&self) -> bool {
        self.serving().any(|name| name != self.own_name && self.is_live(name))
    }
}

fn are_different(one: Option<StoreId>, other: Option<StoreId>) -> bool {
    one.zip(other).is_some_and(|(one, other)| one != other)
}

fn versions_in(members: &BTreeMap<String, Member>, own: &str, peer: &str) -> Option<Versions> {
    Some(Versions { own: members.get(own)?.version, theirs: members.get(peer)?.version })
}
