//! Chooses between two sessions of the same pair of nodes. Both nodes reach the same decision without
//! exchanging a message.

use crate::wire::path_kind::PathKind;

/// The properties that decide between two sessions with the same peer, from this node's perspective.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rank {
    /// The peer's incarnation, which increases with every start of the peer.
    pub(crate) incarnation: u64,
    pub(crate) path: PathKind,
    pub(crate) dial: Dial,
    /// The sessions that the dialler had lost when it dialled.
    pub(crate) lost: LostDials,
}

/// The side that dialled a session, and the dial's sequence number in that node's incarnation; 0 if the node
/// sent none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dial {
    Ours(u64),
    Theirs(u64),
}

/// The numbers of the latest dials whose sessions a node has lost, per dialling side; 0 if there was none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LostDials {
    pub(crate) ours: u64,
    pub(crate) theirs: u64,
}

impl Rank {
    /// Whether `newer`, another session with the same peer, replaces this session. The first rule that
    /// applies decides:
    ///
    /// - The session with the newer incarnation of the peer wins.
    /// - If a node dialled one session after it had lost the other, the newly dialled session wins.
    /// - Otherwise the session on the cheaper [path](PathKind) wins.
    /// - If both sides dialled simultaneously, the session dialled by the lower id wins, so both sides keep
    ///   the same session.
    /// - If one side dialled both sessions, the later session wins, because that side may have lost the
    ///   earlier session.
    ///
    /// The order in which the sessions became ready is ignored, because it may differ between the two sides.
    pub(crate) fn is_replaced_by(&self, newer: &Self, own_id_is_lower: bool) -> bool {
        if newer.incarnation != self.incarnation {
            return newer.incarnation > self.incarnation;
        }
        let (is_lost, newer_is_lost) = (newer.lost.covers(self.dial), self.lost.covers(newer.dial));
        if is_lost != newer_is_lost {
            return is_lost;
        }
        if newer.path != self.path {
            return newer.path < self.path;
        }
        match (self.dial, newer.dial) {
            (Dial::Ours(current), Dial::Ours(newer)) | (Dial::Theirs(current), Dial::Theirs(newer)) => {
                newer >= current
            }
            (Dial::Theirs(_), Dial::Ours(_)) => own_id_is_lower,
            (Dial::Ours(_), Dial::Theirs(_)) => !own_id_is_lower,
        }
    }
}

impl LostDials {
    /// Returns the same dials from the peer's perspective.
    pub(crate) const fn seen_by_peer(self) -> Self {
        Self { ours: self.theirs, theirs: self.ours }
    }

    /// Adds a session that was lost.
    pub(crate) fn add(&mut self, dial: Dial) {
        match dial {
            Dial::Ours(number) => self.ours = self.ours.max(number),
            Dial::Theirs(number) => self.theirs = self.theirs.max(number),
        }
    }

    const fn covers(self, dial: Dial) -> bool {
        match dial {
            Dial::Ours(number) => number > 0 && number <= self.ours,
            Dial::Theirs(number) => number > 0 && number <= self.theirs,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const FIRST: Rank = Rank {
        incarnation: 1,
        path: PathKind::Quic,
        dial: Dial::Ours(1),
        lost: LostDials { ours: 0, theirs: 0 },
    };

    fn seen_by_peer(rank: Rank) -> Rank {
        let dial = match rank.dial {
            Dial::Ours(number) => Dial::Theirs(number),
            Dial::Theirs(number) => Dial::Ours(number),
        };
        Rank { dial, lost: rank.lost.seen_by_peer(), ..rank }
    }

    fn any_rank() -> impl Strategy<Value = Rank> {
        let path = prop_oneof![
            Just(PathKind::Host),
            Just(PathKind::Quic),
            Just(PathKind::Tcp),
            Just(PathKind::WebSocket)
        ];
        let dial = prop_oneof![(1..5_u64).prop_map(Dial::Ours), (1..5_u64).prop_map(Dial::Theirs)];
        (path, dial, 0..5_u64, 0..5_u64).prop_map(|(path, dial, ours, theirs)| Rank {
            incarnation: 1,
            path,
            dial,
            lost: LostDials { ours, theirs },
        })
    }

    proptest! {
        #[test]
        fn both_nodes_keep_the_same_session_in_whatever_order_they_see_them(one in any_rank(), other in any_rank()) {
            prop_assume!(one.dial != other.dial);
            let winner = |first: Rank, second: Rank, own_id_is_lower| {
                if first.is_replaced_by(&second, own_id_is_lower) { second } else { first }
            };
            let here = winner(one, other, true);
            prop_assert_eq!(winner(other, one, true), here);
            let there = winner(seen_by_peer(one), seen_by_peer(other), false);
            prop_assert_eq!(there, seen_by_peer(here));
        }
    }

    #[test]
    fn a_cheaper_path_wins_regardless_of_which_node_dialled() {
        let tcp = Rank { path: PathKind::Tcp, ..FIRST };
        for dial in [Dial::Ours(2), Dial::Theirs(9)] {
            let quic = Rank { dial, ..FIRST };
            assert!(tcp.is_replaced_by(&quic, true) && tcp.is_replaced_by(&quic, false));
            assert!(!quic.is_replaced_by(&tcp, true) && !quic.is_replaced_by(&tcp, false));
        }
    }

    /// The peer may not have noticed yet that the cheaper session is broken.
    #[test]
    fn a_lost_session_is_replaced_even_by_a_costlier_path() {
        let lost = LostDials { ours: 0, theirs: 1 };
        let next = Rank { path: PathKind::Tcp, dial: Dial::Theirs(7), lost: lost.seen_by_peer(), ..FIRST };
        assert!(FIRST.is_replaced_by(&next, true));
        let unrelated = Rank { lost: LostDials::default(), ..next };
        assert!(!FIRST.is_replaced_by(&unrelated, true));
    }

    #[test]
    fn a_peer_that_has_restarted_wins_on_any_path() {
        let restarted = Rank { incarnation: 2, path: PathKind::WebSocket, ..FIRST };
        assert!(FIRST.is_replaced_by(&restarted, true) && !restarted.is_replaced_by(&FIRST, true));
    }
}
