//! The service and the mesh that the benchmarks use. The mesh runs in memory and in virtual time.

mod loopback;

use qmesh::{
    Config, ServiceClient,
    testing::{Mesh, MeshBuilder},
};
use tokio::runtime::{Builder, Runtime};

pub use loopback::Loopback;

/// The service that the benchmarks call.
#[qmesh::service(name = "instructions.Peer")]
pub trait Peer {
    /// Returns the number.
    #[idempotent]
    async fn echo(&self, number: u64) -> u64;
    /// Adds the number.
    #[oneway]
    async fn tell(&mut self, number: u64);
    /// Returns the sum of all added numbers.
    async fn sum(&self) -> u64;
}

/// Holds the sum.
#[derive(Debug, Default)]
pub struct Sum(u64);

impl Peer for Sum {
    async fn echo(&self, number: u64) -> u64 {
        number
    }

    async fn tell(&mut self, number: u64) {
        self.0 += number;
    }

    async fn sum(&self) -> u64 {
        self.0
    }
}

/// A mesh in virtual time, and a client on one of its nodes.
#[derive(Debug)]
pub struct World {
    runtime: Runtime,
    mesh: Mesh,
    /// The client. Its channel is already open.
    pub client: PeerClient,
}

/// The result of a measured code path, and the mesh that it ran in. The mesh is dropped after counting stops,
/// because dropping it takes more instructions than some paths.
#[derive(Debug)]
pub struct Counted<T> {
    /// The result of the path.
    pub result: T,
    /// The mesh.
    pub world: World,
}

impl World {
    /// Starts a node that serves. If `remote` is set, a second node calls it; otherwise the first
    /// node calls itself.
    #[must_use]
    pub fn new(remote: bool, configure: impl FnOnce(MeshBuilder) -> MeshBuilder) -> Self {
        // The nodes retain one trace per second. The first call uses up that allowance, and since virtual
        // time stands still, no other trace is retained.
        Self::retaining_traces(1, remote, configure)
    }

    /// Like [`new`](Self::new), with nodes that retain `per_second` traces per second.
    #[must_use]
    pub fn retaining_traces(
        per_second: u32,
        remote: bool,
        configure: impl FnOnce(MeshBuilder) -> MeshBuilder,
    ) -> Self {
        let mut config = Config::local();
        config.kept_traces_per_second = per_second;
        let runtime = Builder::new_current_thread().enable_time().start_paused(true).build();
        let runtime = runtime.expect("a runtime without I/O builds");
        let (mesh, client) = runtime.block_on(async {
            let mesh = configure(Mesh::builder().nodes(2).seed(7).config(config)).build().await;
            let client = mesh.client::<PeerClient>(usize::from(remote));
            client.echo(1).await.expect("the service answers");
            (mesh, client)
        });
        Self { runtime, mesh, client }
    }

    /// Replaces the client, for example by one with layers.
    #[must_use]
    pub fn with(self, configure: impl FnOnce(PeerClient) -> PeerClient) -> Self {
        Self { client: configure(self.client), ..self }
    }

    /// Puts a policy in force on all nodes. It is JSON, because TOML needs the feature `run`.
    #[must_use]
    pub fn apply(self, json: &str) -> Self {
        let change = qmesh::policy::Change::Apply(serde_json::from_str(json).expect("the policy is valid"));
        self.runtime.block_on(async {
            let node = self.mesh.node(0);
            node.change_policy(self.mesh.authority(), &change).await.expect("the policy is accepted");
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
            assert_eq!(node.policy_status().await.in_force.len(), self.mesh.len());
            self.client.echo(1).await.expect("the service answers");
        });
        self
    }

    /// Runs the measured code `path` in this mesh, and returns its result together with the mesh.
    pub fn count<T>(self, path: impl FnOnce(&Self) -> T) -> Counted<T> {
        Counted { result: path(&self), world: self }
    }

    /// Makes this many calls, one after the other.
    pub fn call(&self, count: u64) -> u64 {
        self.runtime.block_on(async {
            let mut sum = 0;
            for number in 0..count {
                sum += self.client.echo(number).await.expect("the service answers");
            }
            sum
        })
    }

    /// Makes this many one-way sends, then a call that waits for all of them.
    pub fn send(&self, count: u64) -> u64 {
        self.runtime.block_on(async {
            let client = self.client.pinned();
            for number in 0..count {
                client.tell(number).await.expect("the send is accepted");
            }
            client.sum().await.expect("the service answers")
        })
    }

    /// Makes this many lookups in the directory of the calling node.
    #[must_use]
    pub fn look_up(&self, count: usize) -> usize {
        let node = self.mesh.node(1);
        (0..count).map(|_| node.directory().snapshot().endpoints("instructions.Peer").len()).sum()
    }
}
