//! The operator's mesh: two nodes with version 1, one each with versions 2 and 3, and their volumes.

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use qmesh::{Code, Identity, Status, identity::Role, testing::Mesh};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tempfile::TempDir;
use tokio::time::sleep;

use super::knowledge::Knowledge;
use crate::stranger::Stranger;

pub(super) const NODES: usize = 4;
pub(super) const SERVICE: &str = "tests.Till";
/// The versions that are rolled out. Each runs on the node with its number.
pub(super) const CANARIES: [usize; 2] = [2, 3];
/// The percentages of a canary's steps.
pub(super) const STEPS: [u8; 2] = [10, 25];

#[qmesh::service(name = "tests.Till")]
pub(super) trait Till {
    async fn sell(&self) -> Result<(), Status>;
    /// The method that a file may deny.
    async fn open(&self) -> bool;
}

/// What the test and the nodes share.
#[derive(Debug, Default)]
pub(super) struct Hosts {
    /// The calls of `sell` that each node has run.
    pub(super) runs: [u32; NODES],
    pub(super) is_deployed: [bool; NODES],
    /// The data directory of each node's last start. `None` if the volume is lost.
    pub(super) volumes: [Option<PathBuf>; NODES],
    starts: u32,
}

pub(super) struct World {
    pub(super) mesh: Mesh,
    pub(super) rng: StdRng,
    pub(super) hosts: Arc<Mutex<Hosts>>,
    pub(super) knowledge: Knowledge,
    /// The side of the partition that each node is on.
    pub(super) sides: [bool; NODES],
    /// The client that the operator may revoke.
    pub(super) client: Stranger,
    _directory: TempDir,
}

struct Instance {
    node: usize,
    is_broken: bool,
    hosts: Arc<Mutex<Hosts>>,
}

impl World {
    pub(super) async fn start(seed: u64) -> Self {
        let (mut rng, directory) =
            (StdRng::seed_from_u64(seed), tempfile::tempdir().expect("a directory is created"));
        let hosts =
            Arc::new(Mutex::new(Hosts { is_deployed: [true, true, false, false], ..Hosts::default() }));
        // In a third of the seeds, no version is broken.
        let (broken, root, shared) =
            (rng.random_range(2..=NODES), directory.path().to_owned(), Arc::clone(&hosts));
        let builder =
            Mesh::builder().nodes(NODES).seed_nodes(NODES).seed(seed).furnish(move |site, builder| {
                let (node, hosts) = (site.number(), Arc::clone(&shared));
                let builder = builder.data_dir(shared.lock().mount(node, &root)).require_policy();
                let server = TillServer::new(move || Instance {
                    node,
                    is_broken: node == broken,
                    hosts: Arc::clone(&hosts),
                });
                if shared.lock().is_deployed[node] {
                    builder.serve(server.version(node.max(1).to_string()))
                } else {
                    builder
                }
            });
        let mesh = builder.build().await;
        let issued = mesh.authority().issue("stranger", Role::Client).expect("a certificate is issued");
        let identity =
            Identity::pem(issued.certificate_pem(), &issued.key().to_pem(), issued.authority_pem());
        let client = Stranger::cli_client_in_memory(
            mesh.network(),
            &identity.expect("the certificate is valid"),
            "node-0",
        );
        let (client, knowledge) = (client.expect("the name is free"), Knowledge::new(NODES));
        Self { mesh, rng, hosts, knowledge, sides: [false; NODES], client, _directory: directory }
    }

    /// Waits until the nodes on each side see exactly each other, and have had time to exchange what they know.
    pub(super) async fn settle(&mut self) {
        let sees_its_side = |node: usize| {
            let snapshot = self.mesh.node(node).directory().snapshot();
            let sees = |other| snapshot.node(self.mesh.node(other).id()).is_some();
            (0..NODES).all(|other| sees(other) == (self.sides[other] == self.sides[node]))
        };
        while !(0..NODES).all(sees_its_side) {
            sleep(Duration::from_millis(200)).await;
        }
        sleep(Duration::from_millis(1500)).await;
        self.knowledge.spread(&self.sides);
    }
}

impl Hosts {
    /// Returns a copy of the node's volume, since a node that was killed in this process keeps its lock for a moment.
    fn mount(&mut self, node: usize, root: &Path) -> PathBuf {
        self.starts += 1;
        let volume = root.join(self.starts.to_string());
        if let Some(earlier) = self.volumes[node].replace(volume.clone()) {
            copy(&earlier, &volume).expect("the volume is copied");
        }
        volume
    }
}

fn copy(from: &Path, to: &Path) -> std::io::Result<()> {
    if !from.is_dir() {
        return fs::copy(from, to).map(drop);
    }
    fs::create_dir_all(to)?;
    fs::read_dir(from)?.try_for_each(|entry| entry.and_then(|it| copy(&it.path(), &to.join(it.file_name()))))
}

impl Till for Instance {
    async fn sell(&self) -> Result<(), Status> {
        self.hosts.lock().runs[self.node] += 1;
        if self.is_broken { Err(Status::new(Code::Internal, "the version is broken")) } else { Ok(()) }
    }

    async fn open(&self) -> bool {
        true
    }
}
