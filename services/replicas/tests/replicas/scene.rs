//! A simulated mesh whose first nodes own replicas.

use std::time::Duration;

use qmesh::testing::{MemoryStore, Mesh};
use qmesh_replicas::{ReplicaService, Replicas};
use qmesh_test_support::wait::eventually;

pub(crate) const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

pub(crate) async fn mesh(
    seed: u64,
    owners: usize,
    others: usize,
    service: ReplicaService<MemoryStore>,
) -> Mesh {
    Mesh::builder()
        .nodes(owners + others)
        .seed(seed)
        .furnish(move |site, node| if site.number() < owners { service.clone().serve(node) } else { node })
        .build()
        .await
}

/// One owner, and two other nodes.
pub(crate) async fn small_mesh() -> Mesh {
    mesh(1, 1, 2, ReplicaService::new(MemoryStore::new())).await
}

pub(crate) fn at(mesh: &Mesh, number: usize) -> Replicas {
    Replicas::new(&mesh.node(number))
}

pub(crate) async fn within(seconds: u64, what: &str, is_met: impl Fn() -> bool) {
    eventually(secs(seconds), what, async || is_met()).await;
}
