//! Checks the documented bandwidth use of gossip.

use std::time::Duration;

use tokio::time::sleep;

use crate::network::Mesh;

/// Returns how many bytes each node of an idle mesh sends per second, and the size of a digest (the list of
/// all nodes).
async fn measure_traffic(nodes: usize) -> (u64, usize) {
    let (mesh, ids) = Mesh::of(nodes).await;
    sleep(Duration::from_secs(2)).await;
    // `map` returns a node's membership handle.
    let sent = |mesh: &Mesh| ids.iter().map(|id| mesh.map(*id).stats().bytes_out).sum::<u64>();
    let before = sent(&mesh);
    sleep(Duration::from_secs(10)).await;
    ((sent(&mesh) - before) / nodes as u64 / 10, mesh.map(ids[0]).stats().digest_bytes)
}

#[tokio::test(start_paused = true)]
async fn a_node_sends_at_most_240_bytes_per_interval_in_small_and_large_meshes() {
    for nodes in [10, 70] {
        let (bytes_per_second, digest) = measure_traffic(nodes).await;
        assert!((240..=5 * 240).contains(&bytes_per_second), "{nodes} nodes: {bytes_per_second} B/s");
        assert_eq!(digest, 2 + nodes * 53);
    }
}
