//! Applies certificate revocation lists, and [spreads](super::spread) them by their sequence numbers.

use std::{collections::BTreeMap, io, path::Path, sync::Arc};

use futures_util::future::BoxFuture;
use qmesh_transport::{
    Authority, IdentityError, NodeId, RevocationError, RevocationList, Revocations, RevokedOwner,
};

use crate::{
    call::Failure,
    events::{self, MeshEvent},
    node::{
        NodeInner,
        spread::{self, Spreading},
    },
    wire::{
        control,
        link::{AnnouncedList, Link},
        messages::{self, ListNumber, control::Kind},
    },
};

/// Maximum revocation lists that a peer may announce. The rest are ignored.
const ANNOUNCED_MAX: usize = 32;
/// Maximum owners of revoked certificates listed in an event. The rest are counted.
const OWNERS_MAX: usize = 8;

/// Fetches newer lists as peers announce them.
pub(crate) async fn run(node: Arc<NodeInner>) -> Result<(), String> {
    let lack = |node: &NodeInner, link: &Link| {
        node.lacks_list_from(link).then(|| link.announced_lists.lock().failures)
    };
    match spread::run(&node, Spreading { announcements: node.lists_announced.follow(), lack, fetch }).await {}
}

fn fetch<'a>(node: &'a NodeInner, link: &'a Link) -> BoxFuture<'a, ()> {
    Box::pin(async { node.apply_response(link, node.parts.control.fetch_lists(link).await) })
}

impl NodeInner {
    /// The revocation lists that this node trusts.
    pub(crate) fn revocations(&self) -> &Revocations {
        self.credentials().revocations()
    }

    /// Reads the lists when the node starts. An unreadable one locks the node out, until a peer or an operator
    /// supplies a list of that CA.
    pub(crate) fn restore_lists(&self) {
        let lost_lists = &self.parts.lockout.lost_lists;
        lost_lists.store(Arc::new(self.read_stored_lists()));
        // The copies beside the certificate only matter if there is no other.
        let (mut lost, known) = (self.read_issued_lists(), self.revocations().lists());
        lost.retain(|file| !known.iter().any(|list| is_replaced_by(file, list)));
        lost_lists.rcu(|stored| [&stored[..], &lost].concat());
    }

    /// Reads the stored lists. Returns the names of the unreadable files.
    pub(super) fn read_stored_lists(&self) -> Vec<String> {
        let Some(dir) = &self.parts.revocations_dir else { return Vec::new() };
        let unreadable = self.read_lists(dir, |list| drop(self.revocations().replace(list)));
        self.check_own_certificate();
        self.lists_replaced.bump();
        unreadable.iter().filter_map(file_name).collect()
    }

    /// Adopts the lists beside the certificate file. Returns the names of the damaged files.
    pub(super) fn read_issued_lists(&self) -> Vec<String> {
        let Some(certificate) = &self.parts.certificate_file else { return Vec::new() };
        let unreadable = self.read_lists(&certificate.with_file_name("."), |list| {
            // A lost list may have been newer, so this one must not take the place of its file.
            if !self.has_lost(|file| is_replaced_by(file, list)) {
                self.enforce_list(list);
            } else if self.revocations().replace(list).is_some() {
                self.lists_replaced.bump();
            }
        });
        unreadable.iter().filter_map(damaged_copy).collect()
    }

    fn read_lists(&self, dir: &Path, adopt: impl Fn(&RevocationList)) -> Vec<IdentityError> {
        let stored = self.current_credentials().stored_revocations(dir).into_iter();
        let unreadable = stored.filter_map(|list| list.inspect(&adopt).err()).inspect(|error| {
            let why = events::why(error);
            tracing::warn!(target: "qmesh::runtime", why, "a list of revoked certificates was not read");
        });
        unreadable.collect()
    }

    fn has_lost(&self, is_meant: impl Fn(&str) -> bool) -> bool {
        self.parts.lockout.lost_lists.load().iter().any(|file| is_meant(file))
    }

    /// Adopts a list if it is newer than the current one: closes the sessions of revoked peers, removes their
    /// records, and notifies all other peers.
    ///
    /// # Errors
    /// Fails if the list is not signed by any CA that this node trusts.
    pub(crate) fn adopt_list(&self, text: &str) -> Result<(), RevocationError> {
        let list = self.current_credentials().read_revocations(text)?;
        self.enforce_list(&list);
        if self.has_lost(|file| is_replaced_by(file, &list)) {
            // The list may have been in force already, but its file is still damaged.
            self.revocations().lists().iter().for_each(|known| drop(self.store_list(known)));
            let is_still_lost = |file: &&String| !is_replaced_by(file, &list);
            let lost_lists = &self.parts.lockout.lost_lists;
            lost_lists.rcu(|lost| lost.iter().filter(is_still_lost).cloned().collect::<Vec<_>>());
            self.reauthorize();
            self.services_changed();
            self.announce_lists_to_all();
        }
        Ok(())
    }

    fn enforce_list(&self, list: &RevocationList) {
        let Some(newly_revoked) = self.revocations().replace(list) else { return };
        // Have `GopherMap`, the gossip component, remove the revoked nodes' records from the directory first,
        // so that nothing redials these nodes.
        self.gopher_map().recheck();
        if !newly_revoked.is_empty() {
            self.reverify_policy();
            self.events().emit(MeshEvent::Revoked { owners: owners(&newly_revoked) });
        }
        if let Some(merged) = self.store_list(list) {
            drop(self.revocations().replace(&merged));
        }
        self.check_own_certificate();
        self.lists_replaced.bump();
        self.announce_lists_to_all();
    }

    /// Also wakes the fetch of the policy, which waits for the lists.
    fn announce_lists_to_all(&self) {
        self.links().iter().for_each(|link| self.announce_revocation_lists(link));
        self.policy_announced.bump();
    }

    /// Stores a list. If this host has the key of the list's CA, first merges the list with the revocations
    /// that the CA has stored here, and returns the merged list.
    fn store_list(&self, list: &RevocationList) -> Option<RevocationList> {
        let failed = |error: &dyn std::fmt::Display| {
            tracing::error!(target: "qmesh::runtime", %error, "a list of revoked certificates was not stored");
        };
        let authority = self.issuer().map(|issuer| issuer.authority().current());
        let can_sign = |authority: &Authority| authority.signer() == list.authority();
        let merged = authority
            .filter(can_sign)
            .and_then(|authority| authority.merge_revocations(list).inspect_err(|error| failed(error)).ok());
        if let Some(dir) = &self.parts.revocations_dir {
            let stored = self.current_credentials().store_revocations(merged.as_ref().unwrap_or(list), dir);
            stored.unwrap_or_else(|error| failed(&error));
        }
        merged
    }

    /// Emits an event if this node's own certificate is on a revocation list. Despite its name,
    /// `Revocations::revoke` only tests whether a certificate is revoked.
    fn check_own_certificate(&self) {
        if self.revocations().revoke(&self.current_credentials().peer_identity()) {
            self.events().emit(MeshEvent::CertificateRevoked {});
        }
    }

    /// Announces the sequence numbers of this node's lists to a peer.
    pub(crate) fn announce_revocation_lists(&self, link: &Link) {
        let mut lists = self.revocations().lists();
        // What is left of a lost list must not end the lockout of a peer.
        lists.retain(|list| !self.has_lost(|file| is_replaced_by(file, list)));
        let newest: BTreeMap<_, _> = lists.iter().map(|list| (list.authority(), list.number())).collect();
        let number = |list: RevocationList| ListNumber {
            authority: list.authority().as_bytes().to_vec(),
            number: list.number(),
            is_older: newest.get(&list.authority()) != Some(&list.number()),
            replaces: list.replaces().map(|old| old.as_bytes().to_vec()).unwrap_or_default(),
        };
        let lists: Vec<_> = lists.into_iter().map(number).collect();
        if !lists.is_empty() {
            control::send(&link.control, Kind::Revocations(messages::Revocations { lists }));
        }
    }

    /// Handles a peer's announcement of its lists.
    pub(crate) fn handle_announced_lists(&self, link: &Link, announced: messages::Revocations) {
        let authorities = self.current_credentials().authority_ids();
        let id = |bytes: Vec<u8>| bytes.try_into().ok().map(NodeId::from_bytes);
        let list = |ListNumber { authority, number, is_older, replaces }: ListNumber| {
            Some(AnnouncedList { authority: id(authority)?, number, is_older, replaces: id(replaces) })
        };
        // Keep the lists of other CAs too, which this node may trust later.
        let mut lists: Vec<_> = announced.lists.into_iter().filter_map(list).collect();
        lists.sort_by_key(|list| !is_relevant(list, &authorities));
        link.announced_lists.lock().lists = lists.iter().copied().take(ANNOUNCED_MAX).collect();
        if self.lacks_list_from(link) {
            self.lists_announced.bump();
        }
    }

    /// Whether the peer has announced a list that this node should have.
    pub(super) fn lacks_list_from(&self, link: &Link) -> bool {
        let announced = link.announced_lists.lock();
        announced.lists.iter().any(|announced| {
            (self.revocations().lack(announced.authority, announced.number, announced.is_older)
                || self.has_lost(|file| is_file_of(file, announced.authority, announced.replaces)))
                && is_relevant(announced, &self.current_credentials().authority_ids())
        })
    }

    /// Applies a peer's lists. Records a failure if this node still lacks a list that the peer has announced.
    fn apply_response(&self, link: &Link, lists: Result<Vec<String>, Failure>) {
        let peer = link.session().peer().name();
        let has_responded = lists.is_ok();
        match lists {
            Ok(lists) => lists.iter().for_each(|list| self.adopt_list_from(peer, list)),
            Err(why) => {
                tracing::debug!(target: "qmesh::runtime", peer, %why, "no list of revoked certificates was received");
            }
        }
        if self.lacks_list_from(link) {
            let mut announced = link.announced_lists.lock();
            announced.failures = announced.failures.saturating_add(1);
            if has_responded {
                announced.lists.clear();
                self.policy_announced.bump();
            }
        }
    }

    fn adopt_list_from(&self, peer: &str, list: &str) {
        if let Err(error) = self.adopt_list(list) {
            let event = || MeshEvent::RecordRejected { from: peer.to_owned(), reason: error.to_string() };
            self.events().emit_limited(&self.events().rejected_records, event);
        }
    }
}

fn file_name(error: &IdentityError) -> Option<String> {
    let (IdentityError::Revocations { path, .. } | IdentityError::File { path, .. }) = error else {
        return None;
    };
    Some(path.file_name()?.to_string_lossy().into_owned())
}

/// The name of a damaged list beside the certificate. One that this user may not read counts as absent, because
/// provisioning may grant access only to the PEM files.
fn damaged_copy(error: &IdentityError) -> Option<String> {
    match error {
        IdentityError::File { source, .. } if source.kind() == io::ErrorKind::PermissionDenied => None,
        _ => file_name(error),
    }
}

/// Whether `list` can take the place of the file with this name.
fn is_replaced_by(file: &str, list: &RevocationList) -> bool {
    is_file_of(file, list.authority(), list.replaces())
}

/// Whether the file with this name has a list of a CA, or of the one that it `replaces`.
fn is_file_of(file: &str, authority: NodeId, replaces: Option<NodeId>) -> bool {
    replaces.into_iter().chain([authority]).any(|id| file.contains(&id.to_string()))
}

/// Whether the list comes from one of the trusted `authorities`, or from a CA that claims to replace one.
fn is_relevant(list: &AnnouncedList, authorities: &[NodeId]) -> bool {
    authorities.iter().any(|trusted| *trusted == list.authority || Some(*trusted) == list.replaces)
}

/// Lists the owners of revoked certificates for an event, up to [`OWNERS_MAX`].
fn owners(revoked: &[RevokedOwner]) -> Vec<String> {
    let named = revoked.iter().take(OWNERS_MAX).map(|owner| format!("{}/{}", owner.role, owner.name));
    let more = revoked.len().saturating_sub(OWNERS_MAX);
    named.chain((more > 0).then(|| format!("{more} more"))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_that_may_not_be_read_is_not_damaged() {
        let names = [io::ErrorKind::PermissionDenied, io::ErrorKind::InvalidData]
            .map(|kind| damaged_copy(&IdentityError::File { path: "a/b.txt".into(), source: kind.into() }));
        assert_eq!(names, [None, Some("b.txt".to_owned())]);
    }
}
