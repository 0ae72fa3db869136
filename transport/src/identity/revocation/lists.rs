//! The set of revocation lists that are in effect for one CA.
//!
//! With a single copy of the CA, the latest list contains all revocations. Two copies may each revoke
//! something before seeing the other's list. Both lists then stay in effect until one copy signs their union,
//! so a revoked certificate is never accepted again.

use super::{OwnerKey, RevocationList, Revoked, RevokedOwner};

/// Maximum number of lists in effect for one CA. Several are needed only if none contains the others. Beyond
/// the limit, the oldest is evicted with a warning.
const LISTS_MAX: usize = 4;
/// Maximum number of list numbers to track as already fetched. The oldest is evicted, and its list may be
/// fetched again.
const SEEN_NUMBERS_MAX: usize = 64;

/// The lists of one CA, oldest first.
#[derive(Clone, Debug, Default)]
pub(super) struct Lists {
    lists: Vec<RevocationList>,
    /// The numbers of the lists seen so far, including lists that added nothing.
    seen_numbers: Vec<u64>,
}

impl Lists {
    /// Adds a list, and returns the newly revoked owners. Returns `None` if the list is not newer and adds no
    /// revocation.
    pub(super) fn add(&mut self, list: &RevocationList) -> Option<Vec<RevokedOwner>> {
        if !self.has_seen(list.number()) {
            let excess = (self.seen_numbers.len() + 1).saturating_sub(SEEN_NUMBERS_MAX);
            self.seen_numbers.drain(..excess);
            self.seen_numbers.push(list.number());
        }
        let is_known = |known: &RevocationList| known.number() >= list.number() && known.contains(list);
        if self.lists.iter().any(is_known) {
            return None;
        }
        let newly_revoked = list.revoked().filter(|owner| !self.has_revoked(owner)).collect();
        self.lists.retain(|known| known.number() > list.number() || !list.contains(known));
        self.lists.push(list.clone());
        self.lists.sort_by_key(RevocationList::number);
        let excess = self.lists.len().saturating_sub(LISTS_MAX);
        if excess > 0 {
            let authority = list.authority();
            tracing::warn!(target: "qmesh::transport", %authority, "too many copies of this authority have diverging revocation lists: merge their lists with `qmesh ca revoke`");
        }
        self.lists.drain(..excess);
        Some(newly_revoked)
    }

    /// Whether these lists already have the effect of this revocation.
    pub(super) fn has_revoked(&self, owner: &RevokedOwner) -> bool {
        let revokes = |known: &RevocationList| known.revokes_since(owner.role, &owner.name, owner.number - 1);
        owner.number == 0 || self.lists.iter().any(revokes)
    }

    /// All lists, oldest first.
    pub(super) fn all(&self) -> &[RevocationList] {
        &self.lists
    }

    /// The number of the newest list; 0 if there is none.
    pub(super) fn newest(&self) -> u64 {
        self.lists.last().map_or(0, RevocationList::number)
    }

    pub(super) fn has_seen(&self, number: u64) -> bool {
        self.seen_numbers.contains(&number)
    }
}

impl RevocationList {
    /// Whether this list revokes everything that `other` revokes, and has come as far in replacing a root.
    pub(in crate::identity) fn contains(&self, other: &Self) -> bool {
        let is_revoked = |(OwnerKey { role, name }, number): (&OwnerKey, &u64)| {
            *number == 0 || self.revokes_since(*role, name, number - 1)
        };
        let progress = |list: &Self| list.replacement().map(|replacement| replacement.is_retired);
        progress(self) >= progress(other) && other.owners().iter().all(is_revoked)
    }

    /// The union of the revocations in this list and `other`.
    pub(in crate::identity) fn union_with(&self, other: &Self) -> Revoked {
        let mut revoked = self.owners().clone();
        for (owner, number) in other.owners() {
            let latest = revoked.entry(owner.clone()).or_insert(*number);
            *latest = *number.max(latest);
        }
        revoked
    }
}
