//! Marks the mailboxes that an instance holds only in part. Pure.
//!
//! An instance stores a mark before it sends the first row of a mailbox to another instance. It also stores a
//! mark together with the first row that it receives from another instance. An instance that has rows of an
//! unmarked mailbox therefore has all rows of that mailbox. That instance serves the mailbox even while the
//! owner, or a member that has not reported, is away (unavailable).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::mailbox::{
    Change, Row, Seq, StoreError,
    entry::{seal, unseal},
    instance_state::InstanceState,
    members::{Location, mailbox_hash},
};

/// The marks of an instance, by mailbox. Each mark is stored as a row next to the member list.
#[derive(Debug, Default)]
pub(super) struct Marks {
    by_mailbox: BTreeMap<String, Mark>,
    last_number: u32,
}

#[derive(Debug, Serialize, Deserialize)]
struct Mark {
    /// The [`Seq::origin`] of the mark's row.
    #[serde(skip)]
    number: u32,
    mailbox: String,
    /// The other members that may hold part of the mailbox, because rows were exchanged with them.
    sharers: BTreeSet<String>,
    extent: Extent,
}

/// Which members hold the rest of the mailbox, as far as this instance can determine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Extent {
    /// Any member may hold rows of the mailbox.
    Unknown,
    /// The mailbox was whole when it began to move between this instance and the sharers.
    Split,
    /// The mailbox is complete here, and the sharers are adding messages that they accepted as fallback
    /// nodes.
    Growing,
}

impl Marks {
    pub(super) fn restore(&mut self, row: &Row) -> Result<(), StoreError> {
        let mark = Mark { number: row.seq.origin, ..unseal(&row.entry)? };
        self.last_number = self.last_number.max(mark.number);
        self.by_mailbox.insert(mark.mailbox.clone(), mark);
        Ok(())
    }

    pub(super) fn has(&self, mailbox: &str) -> bool {
        self.by_mailbox.contains_key(mailbox)
    }

    pub(super) fn mailboxes(&self) -> impl Iterator<Item = &str> {
        self.by_mailbox.keys().map(String::as_str)
    }

    /// Whether this instance and the peer together hold the whole mailbox.
    pub(super) fn is_split_with(&self, mailbox: &str, peer: &str) -> bool {
        let mark = self.by_mailbox.get(mailbox);
        mark.is_some_and(|mark| mark.extent != Extent::Unknown && mark.sharers.iter().eq([peer]))
    }
}

impl InstanceState {
    /// Locates a mailbox when each instance has its own store.
    pub(super) fn locate_among_members(&self, mailbox: &str) -> Location {
        match self.locate_by_reports(mailbox) {
            Location::Away(_) | Location::Wait if self.holds_all_rows(mailbox) => Location::Here,
            away @ Location::Away(_) => {
                self.members.stand_in(mailbox).cloned().map_or(away, Location::Elsewhere)
            }
            location => location,
        }
    }

    fn locate_by_reports(&self, mailbox: &str) -> Location {
        static NONE: BTreeSet<String> = BTreeSet::new();
        self.members.locate(mailbox, self.marks.by_mailbox.get(mailbox).map_or(&NONE, |mark| &mark.sharers))
    }

    pub(super) fn has_rows(&self, mailbox: &str) -> bool {
        self.mailboxes.get(mailbox).is_some_and(|queues| queues.rows() > 0)
    }

    fn holds_all_rows(&self, mailbox: &str) -> bool {
        self.has_rows(mailbox) && !self.marks.has(mailbox) && !self.members.has_lost_store(&self.name)
    }

    /// Hashes of the mailboxes that this instance serves in place of an owner that is away.
    pub(super) fn stand_in_mailboxes(&self) -> BTreeSet<u64> {
        if self.members.unavailable().next().is_none() {
            return BTreeSet::new();
        }
        let has_absent_owner =
            |mailbox: &&str| self.members.owner(mailbox).is_some_and(|owner| !self.members.is_live(owner));
        self.held_mailboxes()
            .filter(has_absent_owner)
            .filter(|mailbox| self.holds_all_rows(mailbox))
            .map(mailbox_hash)
            .collect()
    }

    /// Marks a mailbox that receives rows but is not served here, as on a second (fallback) node.
    pub(super) fn mark_stray(&mut self, mailbox: &str) {
        self.mark(mailbox, None, |extent| extent);
    }

    /// Marks the mailboxes that an earlier version may have left half moved.
    pub(super) fn mark_legacy_partial_mailboxes(&mut self) {
        if !self.members.stored.marks_parts {
            let maybe_partial =
                self.held_mailboxes().filter(|mailbox| self.locate_by_reports(mailbox) != Location::Here);
            for mailbox in Vec::from_iter(maybe_partial.map(str::to_owned)) {
                self.mark_stray(&mailbox);
            }
            self.change_members(|members| members.stored.marks_parts = true);
        }
    }

    /// Marks a mailbox whose rows are about to leave. Returns whether it was whole.
    pub(super) fn begin_transfer_out(&mut self, mailbox: &str, peer: &str) -> bool {
        let is_whole = self.holds_all_rows(mailbox);
        self.mark(
            mailbox,
            Some(peer),
            |extent| if is_whole { Extent::Split } else { extent.min(Extent::Split) },
        );
        is_whole
    }

    /// Removes the mark after the first rows of a whole mailbox have failed to reach the peer.
    pub(super) fn cancel_transfer_out(&mut self, mailbox: &str, peer: &str) {
        if self.marks.is_split_with(mailbox, peer) {
            self.unmark(mailbox);
        }
    }

    /// Marks all of this instance's mailboxes after an operator has forgotten the instance (removed it from
    /// the members), since other members may have recreated those mailboxes.
    pub(super) fn mark_all_as_stale(&mut self) {
        for mailbox in Vec::from_iter(self.held_mailboxes().map(str::to_owned)) {
            self.mark(&mailbox, None, |_| Extent::Unknown);
        }
    }

    /// Marks a mailbox whose rows are about to arrive from a peer. `was_whole` is whether the peer held all
    /// of it.
    pub(super) fn begin_transfer_in(&mut self, mailbox: &str, peer: &str, was_whole: bool) {
        let min_extent = match (was_whole, self.holds_all_rows(mailbox)) {
            (true, _) => Extent::Split,
            (false, true) => Extent::Growing,
            (false, false) => Extent::Unknown,
        };
        self.mark(mailbox, Some(peer), |extent| extent.max(min_extent));
    }

    fn mark(&mut self, mailbox: &str, sharer: Option<&str>, extent: impl FnOnce(Extent) -> Extent) {
        let Marks { by_mailbox, last_number } = &mut self.marks;
        let mut is_changed = false;
        let mark = by_mailbox.entry(mailbox.to_owned()).or_insert_with(|| {
            (*last_number, is_changed) = (last_number.wrapping_add(1).max(1), true);
            let (mailbox, sharers) = (mailbox.to_owned(), BTreeSet::new());
            Mark { number: *last_number, mailbox, sharers, extent: Extent::Unknown }
        });
        is_changed |= sharer.is_some_and(|sharer| mark.sharers.insert(sharer.to_owned()));
        let extent = extent(mark.extent);
        if std::mem::replace(&mut mark.extent, extent) != extent || is_changed {
            self.store_mark(mailbox);
        }
    }

    fn store_mark(&mut self, mailbox: &str) {
        let mark = &self.marks.by_mailbox[mailbox];
        self.write_instance_row(
            Seq { at: 0, origin: mark.number },
            Change::Set { entry: seal(mark), body: None },
        );
    }

    pub(super) fn unmark(&mut self, mailbox: &str) {
        if let Some(mark) = self.marks.by_mailbox.remove(mailbox) {
            self.write_instance_row(Seq { at: 0, origin: mark.number }, Change::Delete);
        }
    }

    /// Records that a peer has no rows of a mailbox left. `is_whole` is whether the peer reported that this
    /// instance now holds the whole mailbox.
    pub(super) fn finish_transfer_in(&mut self, mailbox: &str, peer: &str, is_whole: bool) {
        let is_whole = is_whole && self.marks.is_split_with(mailbox, peer);
        let Some(mark) = self.marks.by_mailbox.get_mut(mailbox) else { return };
        if !mark.sharers.remove(peer) {
            return;
        }
        let has_grown = mark.extent == Extent::Growing && mark.sharers.is_empty();
        if mark.extent == Extent::Split {
            mark.extent = Extent::Unknown;
        }
        if is_whole || has_grown || self.locate_by_reports(mailbox) == Location::Here {
            self.unmark(mailbox);
        } else {
            self.store_mark(mailbox);
        }
    }

    /// Records that a peer has no rows left of any mailbox that this instance owns.
    pub(super) fn finish_transfers_from(&mut self, peer: &str) {
        let shared = self.marks.by_mailbox.values().filter(|mark| mark.sharers.contains(peer));
        let own = shared.filter(|mark| self.members.owner(&mark.mailbox) == Some(&self.name));
        for mailbox in Vec::from_iter(own.map(|mark| mark.mailbox.clone())) {
            self.finish_transfer_in(&mailbox, peer, false);
        }
    }

    /// Removes two kinds of marks: marks of mailboxes that are complete here according to the members'
    /// reports, and marks of mailboxes with no rows and no sharers.
    pub(super) fn remove_obsolete_marks(&mut self) {
        let obsolete = self.marks.by_mailbox.values().filter(|Mark { mailbox, sharers, .. }| {
            (sharers.is_empty() && !self.has_rows(mailbox))
                || self.locate_by_reports(mailbox) == Location::Here
        });
        for mailbox in Vec::from_iter(obsolete.map(|mark| mark.mailbox.clone())) {
            self.unmark(&mailbox);
        }
    }
}
