//! Selects the peers that a node stays connected to when the mesh is too large to connect every pair.

use std::time::Duration;

use qmesh_transport::NodeId;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Maximum size of a fully connected mesh. In a larger mesh, a node keeps sessions with its neighbours and
/// with relays, and opens others on demand.
pub const FULL_MESH_MAX: usize = 16;
/// How long such an on-demand session may be unused before a node offers to close it. The next call dials again.
pub const SESSION_IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The seed of the hash that determines a node's position on the second ring.
const RING_SEED: u64 = 2;

/// Returns the neighbours of the node `own` among `nodes`. The nodes are arranged on two rings, one ordered
/// by id and one by the hash of the id. The neighbours are the next and the previous node on each ring. A
/// node therefore has up to four neighbours, all nodes are connected through them, and a message reaches the
/// farthest node in a few hops.
///
/// The relation is symmetric between nodes that have the same membership view.
pub fn neighbours(own: NodeId, nodes: impl IntoIterator<Item = NodeId>) -> Vec<NodeId> {
    let hashed = |id: NodeId| (xxh3_64_with_seed(id.as_bytes(), RING_SEED), id);
    let (mut by_id, mut by_hash) = (Ring::around(own), Ring::around(hashed(own)));
    for id in nodes.into_iter().filter(|id| *id != own) {
        by_id.add(id);
        by_hash.add(hashed(id));
    }
    let adjacent =
        by_id.adjacent().into_iter().chain(by_hash.adjacent().map(|position| position.map(|(_, id)| id)));
    let mut neighbours = Vec::new();
    for id in adjacent.flatten() {
        if !neighbours.contains(&id) {
            neighbours.push(id);
        }
    }
    neighbours
}

/// The state needed to find a node's two neighbours on one ring.
struct Ring<P> {
    /// This node's position on the ring.
    own: P,
    /// The lowest position above `own`.
    next: Option<P>,
    /// The lowest position of any other node.
    first: Option<P>,
    /// The highest position below `own`.
    previous: Option<P>,
    /// The highest position of any other node.
    last: Option<P>,
}

impl<P: Ord + Copy> Ring<P> {
    const fn around(own: P) -> Self {
        Self { own, next: None, first: None, previous: None, last: None }
    }

    fn add(&mut self, position: P) {
        let least = |current: Option<P>| Some(current.map_or(position, |current| current.min(position)));
        self.first = least(self.first);
        self.last = self.last.max(Some(position));
        if position > self.own {
            self.next = least(self.next);
        } else {
            self.previous = self.previous.max(Some(position));
        }
    }

    /// The next and the previous position, wrapping around the ring.
    fn adjacent(&self) -> [Option<P>; 2] {
        [self.next.or(self.first), self.previous.or(self.last)]
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;

    fn ids(count: u8) -> Vec<NodeId> {
        // Spread the ids over the whole range, like real ids, which are hashes of keys.
        (0..count).map(|number| NodeId::from_bytes([number.wrapping_mul(151); 16])).collect()
    }

    #[test]
    fn the_neighbour_graph_is_symmetric_and_connected() {
        for count in [1, 2, 3, 5, 17, 100, 250] {
            let all = ids(count);
            let graph: BTreeMap<_, _> =
                all.iter().map(|id| (*id, neighbours(*id, all.iter().copied()))).collect();
            let mut reached = BTreeSet::from([all[0]]);
            let mut hops = 0;
            while reached.len() < all.len() {
                let next: Vec<_> = reached.iter().flat_map(|id| graph[id].clone()).collect();
                reached.extend(next);
                hops += 1;
                assert!(hops <= 12, "the graph of {count} nodes is disconnected, or its paths are too long");
            }
            for (id, adjacent) in &graph {
                assert!(adjacent.len() <= 4 && !adjacent.contains(id), "{adjacent:?}");
                assert!(adjacent.iter().all(|other| graph[other].contains(id)), "{count} nodes");
            }
        }
    }
}
