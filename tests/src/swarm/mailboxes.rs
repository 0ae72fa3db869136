//! The third mesh of a swarm run: members (nodes that serve mailboxes) join and leave, and are killed or
//! paused while they hand mailboxes over.
//!
//! - **Safety.** Every message with a receipt is delivered, first deliveries are in order, and no message is
//!   delivered after its acknowledgement. The access rule for senders always holds.
//! - **Availability.** A mailbox responds if all of its stored rows are on one healthy node. There is one
//!   exception: during a handover, the other node may fail after a batch of rows was sent but before the
//!   batch was confirmed. The healthy node then cannot know that it has all rows.
//! - **Recovery.** When all members are back, no mailbox stays half moved.

mod disk;
mod traffic;

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures_util::future::{join, join_all};
use parking_lot::Mutex;
use qmesh::testing::{Link, Mesh};
use qmesh_services::mailbox::{MailboxService, Mailboxes};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use tokio::time::sleep;

use self::{disk::Disk, traffic::Traffic};

/// The nodes that may serve mailboxes. The other two are clients: `node-0` owns all mailboxes, and `node-1`
/// is not authorized to send to any of them.
const INSTANCES: [usize; 4] = [2, 3, 4, 5];
const MAILBOXES: usize = 6;
const EPISODES: usize = 3;
/// The time that nodes get to detect a fault or its repair, and to finish their handovers.
const SETTLE_TIME: Duration = Duration::from_secs(8);

/// The result of the mailbox checks.
#[derive(Debug, Default)]
pub(super) struct MailboxResult {
    pub(super) faults: u64,
    /// Number of times that a mailbox had to respond while a member was down.
    pub(super) checks: u64,
    pub(super) virtual_seconds: f64,
    pub(super) violations: Vec<String>,
}

struct Cluster {
    mesh: Mesh,
    disks: Vec<Disk>,
    /// The nodes that serve mailboxes when they start.
    members: Arc<Mutex<BTreeSet<usize>>>,
    /// The mailbox client of `node-0`, which owns all mailboxes.
    owner: Mailboxes,
    /// The senders and the receiver of each mailbox.
    mailboxes: Vec<Traffic>,
}

/// Runs the episodes of a seed, one after the other. An episode is one handover with one fault.
pub(super) async fn run(seed: u64) -> MailboxResult {
    let mut rng = StdRng::seed_from_u64(seed ^ 0x3A11);
    let cluster = Cluster::start(seed, &mut rng).await;
    let (mut result, unauthorized) = (MailboxResult::default(), Mailboxes::new(&cluster.mesh.node(1)));
    let episodes = async {
        for _ in 0..EPISODES {
            Box::pin(cluster.run_episode(&mut rng, &mut result)).await;
        }
    };
    tokio::select! {
        biased;
        () = episodes => {}
        _ = join_all(cluster.mailboxes.iter().map(|mailbox| mailbox.run(&cluster.owner, &unauthorized))) => {}
    }
    // Wait for the leases of any dropped fetch to expire.
    sleep(Duration::from_secs(40)).await;
    join_all(cluster.mailboxes.iter().map(|mailbox| mailbox.drain(&cluster.owner))).await;
    let Cluster { mesh, mailboxes, owner, .. } = cluster;
    drop((owner, unauthorized));
    result.violations.extend(mailboxes.into_iter().flat_map(|mailbox| mailbox.violations.into_inner()));
    result.virtual_seconds = mesh.elapsed().as_secs_f64();
    result.violations.extend(mesh.finish().await.violations);
    result
}

impl Cluster {
    async fn start(seed: u64, rng: &mut StdRng) -> Self {
        let mut millis = |most| Duration::from_millis(rng.random_range(1..=most));
        let disks = Vec::from_iter((0..6).map(|number| Disk::new(number, millis(10))));
        let link = Link { delay: millis(10), ..Link::default() };
        let members = BTreeSet::from_iter(INSTANCES.into_iter().take(rng.random_range(1..=INSTANCES.len())));
        let members = Arc::new(Mutex::new(members));
        let (stores, serving) = (disks.clone(), Arc::clone(&members));
        // `furnish` configures each node whenever it starts. `site` identifies the node across restarts.
        let mesh = Mesh::builder().nodes(6).seed_nodes(2).seed(seed).link(link).furnish(move |site, node| {
            let service = MailboxService::new(stores[site.number()].clone()).owners("node/node-0", "*");
            // Allow many delivery attempts: kills use them up, and the check does not track dead letters.
            let service =
                service.limits(|limits| (limits.attempts, limits.longest_pause) = (100, limits.first_pause));
            if serving.lock().contains(&site.number()) { node.serve(service.server()) } else { node }
        });
        let mesh = mesh.build().await;
        sleep(SETTLE_TIME).await;
        let owner = Mailboxes::new(&mesh.node(0));
        // In some seeds, the first mailbox moves in several batches.
        let is_large = rng.random_bool(0.2);
        let begin = |number| {
            let (backlog, bytes) = if is_large && number == 0 { (30, 400_000) } else { (3, 10) };
            Traffic::begin(format!("box-{seed}-{number}"), &owner, backlog, bytes)
        };
        let mailboxes = join_all((0..MAILBOXES).map(begin)).await;
        Self { mesh, disks, members, owner, mailboxes }
    }

    /// Makes a node join or leave, kills or pauses a member during the handover, checks availability, and
    /// repairs everything.
    async fn run_episode(&self, rng: &mut StdRng, result: &mut MailboxResult) {
        // `mover` is the node that joins or leaves, and `victim` is the node that is killed or paused.
        let (mesh, mover) = (&self.mesh, INSTANCES[rng.random_range(0..INSTANCES.len())]);
        let joins = self.members.lock().insert(mover);
        let members = Vec::from_iter(self.members.lock().iter().copied());
        let victim = if rng.random_bool(0.5) { mover } else { members[rng.random_range(0..members.len())] };
        // Never fail the only existing member during a join: as documented, a new node that finds no instance
        // assumes that it is the first.
        let victim = if joins && members.len() == 2 { mover } else { victim };
        // Delay the fault further for a join, because a joining node first waits for the directory.
        let fault_delay = Duration::from_millis(
            rng.random_range(0..400) + if joins { rng.random_range(0..500) } else { 0 },
        );
        let (is_paused, restarts_early) =
            (rng.random_bool(0.3) && (joins || victim != mover), rng.random_bool(0.5));
        let membership_change =
            async { if joins { mesh.restart(mover).await } else { mesh.stop(mover).await } };
        let fault = async {
            sleep(fault_delay).await;
            if is_paused {
                mesh.pause(victim);
            } else {
                mesh.crash(victim);
                self.disks[victim].lose_power();
            }
        };
        join(membership_change, fault).await;
        result.faults += 2;
        if restarts_early && !joins && victim != mover {
            mesh.restart(mover).await;
        }
        sleep(SETTLE_TIME).await;
        result.checks += self.check_availability().await;
        for member in members {
            mesh.resume(member);
            if mesh.running(member).is_none() {
                mesh.restart(member).await;
            }
        }
        sleep(SETTLE_TIME).await;
        for mailbox in &self.mailboxes {
            let holders = self.disks.iter().filter(|disk| disk.has_rows(&mailbox.name)).count();
            if holders != 1 || self.disks.iter().any(|disk| disk.is_partly_moved(&mailbox.name)) {
                mailbox.record_violation(&format!("stays half moved, on {holders} nodes"));
            }
        }
    }

    /// Queries each mailbox that is stored entirely on one healthy node. Returns how many there are.
    async fn check_availability(&self) -> u64 {
        let mut checks = 0;
        for mailbox in &self.mailboxes {
            let holders = self.disks.iter().enumerate().filter(|(_, disk)| disk.has_rows(&mailbox.name));
            let [(node, disk)] = Vec::from_iter(holders)[..] else { continue };
            if self.mesh.running(node).is_none()
                || self.mesh.is_paused(node)
                || disk.is_partly_moved(&mailbox.name)
            {
                continue;
            }
            checks += 1;
            if let Err(error) = self.owner.peek(&mailbox.name, 0).await {
                mailbox.record_violation(&format!(
                    "is stored entirely on node-{node}, and does not answer: {error}"
                ));
            }
        }
        checks
    }
}
