//! What the operator does to files, nodes and the network.

use qmesh::{
    identity::Role,
    policy::{Change, Drained, Policy},
    testing::Fault,
};
use rand::{RngExt as _, seq::IndexedRandom as _};

use super::{
    knowledge::Fact,
    world::{CANARIES, NODES, SERVICE, STEPS, World},
};

impl World {
    /// Starts the first canary.
    pub(super) async fn begin(&mut self) {
        self.apply(0, Some(CANARIES[0])).await;
        self.settle().await;
        self.deploy().await;
    }

    pub(super) async fn act(&mut self) {
        let [node, other] = [(); 2].map(|()| self.rng.random_range(0..NODES));
        let drained = Drained::node(self.mesh.site(other).name());
        let version = CANARIES.choose(&mut self.rng).copied().filter(|_| self.rng.random_bool(0.6));
        match self.rng.random_range(0..20) {
            0..4 if self.sides.contains(&true) => self.heal().await,
            0..4 => self.partition().await,
            4..6 => self.restart(node).await,
            6..10 => self.apply(node, version).await,
            10..12 => self.change_file(node, Change::Undo).await,
            12..14 => drop(self.submit(node, &Change::Drain(drained)).await),
            14 => drop(self.submit(node, &Change::Undrain(drained)).await),
            15 => {
                let list = self.mesh.authority().revoke("stranger", Role::Client).expect("the root revokes");
                self.mesh.node(node).revoke(&list).expect("the list is valid");
                self.knowledge.record(node, Fact::Revoked);
            }
            _ => self.control_rollout(node).await,
        }
        self.settle().await;
        self.deploy().await;
    }

    pub(super) async fn heal(&mut self) {
        self.mesh.mend().await;
        self.sides = [false; NODES];
        self.settle().await;
    }

    async fn partition(&mut self) {
        let mask = self.rng.random_range(1..(1 << NODES) - 1);
        self.sides = std::array::from_fn(|node| mask >> node & 1 == 1);
        for (one, other) in (0..NODES).flat_map(|one| (0..one).map(move |other| (one, other))) {
            if self.sides[one] != self.sides[other] {
                self.mesh.inject(Fault::Cut(one, other)).await;
            }
        }
    }

    /// Restarts the node, or all at once. The node loses its volume, if it can reach another node.
    async fn restart(&mut self, node: usize) {
        let nodes = if self.rng.random_bool(0.3) { 0..NODES } else { node..node + 1 };
        if (0..NODES).any(|other| other != node && self.sides[other] == self.sides[node]) {
            self.hosts.lock().volumes[node] = None;
            self.knowledge.known[node].clear();
        }
        nodes.clone().for_each(|node| self.mesh.crash(node));
        for node in nodes {
            self.mesh.restart(node).await;
        }
    }

    /// Starts the instance of each version whose canary all nodes have heard of.
    async fn deploy(&mut self) {
        for version in CANARIES {
            let is_known = (0..NODES).all(|node| self.knowledge.knows(node, Fact::Earned(version, STEPS[0])));
            if is_known && !std::mem::replace(&mut self.hosts.lock().is_deployed[version], true) {
                self.mesh.restart(version).await;
                self.settle().await;
            }
        }
    }

    async fn apply(&mut self, node: usize, canary: Option<usize>) {
        let deny = self
            .rng
            .random_bool(0.5)
            .then(|| format!("[[deny]]\ncallers = \"*\"\ncalls = \"{SERVICE}/open\"\n"));
        let (team, canary) = (self.rng.random_range(0..3), canary.map(Self::canary_line));
        let file = format!("# Team {team}.\n{}{}", canary.unwrap_or_default(), deny.unwrap_or_default());
        self.change_file(node, Change::Apply(Policy::parse(&file).expect("the file is valid"))).await;
    }

    pub(super) fn canary_line(version: usize) -> String {
        format!(
            "service.\"{SERVICE}\".canary = {{ version = \"{version}\", steps = {STEPS:?}, hold = \"3s\", tolerance = 50, fallback = false }}\n"
        )
    }

    async fn change_file(&mut self, node: usize, change: Change) {
        // Undoing the first file would lock the nodes out, and leave nothing to check.
        let before = self.mesh.node(node).policy_status().await;
        if (before.undo_steps == 1 && matches!(change, Change::Undo)) || !self.submit(node, &change).await {
            return;
        }
        let source = self.mesh.node(node).policy_status().await.source;
        self.knowledge.record(node, Fact::File { denies: source.contains("[[deny]]") });
        for version in CANARIES.into_iter().filter(|version| source.contains(&Self::canary_line(*version))) {
            self.knowledge.record(node, Fact::Earned(version, STEPS[0]));
            // A new line for a drained version repeats its rollout.
            if matches!(change, Change::Apply(_))
                && !before.source.contains(&Self::canary_line(version))
                && before.drained.contains(&Drained::node(self.mesh.site(version).name()))
            {
                self.knowledge.record(node, Fact::Readmitted(version));
            }
        }
    }
}
