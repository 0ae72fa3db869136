//! Keeps a backup of the whole mesh from omitting a service whose node has shut down.
//!
//! The nodes remember who has served what, until all of them stop. So the operator's directory also remembers what its
//! last backup had.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::ErrorKind,
    path::PathBuf,
};

use qmesh::files::{self, Access};
use qmesh_terminal::{
    exit::{Exit, Problem},
    text,
};

use crate::{
    commands::state::instances::{Instances, MeshTarget, unusable_store},
    connect::identity::client_identity,
    parse::names,
};

/// The services of a backup.
pub(super) struct Inventory {
    /// One node for each service.
    servers: BTreeMap<String, String>,
    /// Lists the services of the last backup.
    file: PathBuf,
    /// The nodes that could not be asked which services they remember.
    unasked: BTreeSet<String>,
}

impl Inventory {
    pub(super) fn new(mesh: &MeshTarget, servers: BTreeMap<String, String>) -> anyhow::Result<Self> {
        let flags = &mesh.target.identity;
        let name = format!("last-backup-{}.json", client_identity(flags)?.identity.mesh());
        let file = match &flags.cert {
            Some(cert) => cert.with_file_name(name),
            None => flags.data_dir.path.join(name),
        };
        Ok(Self { servers, file, unasked: BTreeSet::new() })
    }

    /// Fails if the mesh or the last backup has had another service, unless `--without` names its node.
    pub(super) async fn check(&mut self, instances: &mut Instances, mesh: &MeshTarget) -> anyhow::Result<()> {
        let mut known = Vec::from_iter(self.last()?);
        for (node, check) in instances.entry.backup_checks().await? {
            match check {
                Ok(check) => {
                    if let Some(service) =
                        check.unusable_stores.iter().find(|it| !self.servers.contains_key(*it))
                    {
                        return Err(unusable_store(service, &node).into());
                    }
                    known.extend(check.absent_stores);
                }
                Err(_) if mesh.without.contains(&node) => {}
                Err(failure) => {
                    tracing::debug!(target: "qmesh::cli", %failure, "{node} could not be asked");
                    self.unasked.insert(node);
                }
            }
        }
        let mut missing = BTreeMap::<_, BTreeSet<_>>::new();
        for (service, node) in known {
            missing.entry(service).or_default().insert(node);
        }
        missing.retain(|service, nodes| {
            !self.servers.contains_key(service) && !mesh.without.iter().any(|node| nodes.contains(node))
        });
        let Some(node) = missing.values().flatten().next() else { return Ok(()) };
        let services =
            Vec::from_iter(missing.iter().filter(|(_, it)| it.contains(node)).map(|(it, _)| &**it));
        let what = format!("{node} served {}, which no node serves now", services.join(", "));
        let hint = format!(
            "start it; or to go on without that data, add `--without {node}`, and if the data is gone for good, run `qmesh \
             doctor --forget {node}`"
        );
        Err(Problem::new(Exit::NotSent, what).hint(hint).into())
    }

    /// Fails if [`check`](Self::check) could not ask a node. That includes those that have been declared dead.
    pub(super) async fn require_all_answers(
        &mut self,
        instances: &mut Instances,
        mesh: &MeshTarget,
    ) -> anyhow::Result<()> {
        let dead = instances.dead_nodes().await?.into_iter().map(|node| node.name);
        self.unasked.extend(dead.filter(|node| !mesh.without.contains(node)));
        let Some(node) = self.unasked.first() else { return Ok(()) };
        let hint =
            format!("`qmesh doctor` says why; to go on without its answer, {}", MeshTarget::remedy(node));
        Err(Problem::new(Exit::NotSent, self.describe_unasked_nodes()).hint(hint).into())
    }

    /// Names the nodes that [`check`](Self::check) could not ask. They serve no data, so the backup goes on without them.
    pub(super) fn warn_of_unasked_nodes(&self) {
        if !self.unasked.is_empty() {
            tracing::warn!(
                target: "qmesh::cli",
                "{}; check that the backup has every service, or add `--require-all-nodes` to fail instead",
                self.describe_unasked_nodes()
            );
        }
    }

    fn describe_unasked_nodes(&self) -> String {
        let nodes = names::join(self.unasked.iter().map(String::as_str));
        format!("{nodes} could not be asked whether a node with data has shut down")
    }

    fn last(&self) -> Result<BTreeMap<String, String>, Problem> {
        let read = match fs::read(&self.file) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(BTreeMap::new()),
            read => read.and_then(|json| Ok(serde_json::from_slice(&json)?)),
        };
        read.map_err(|why| {
            Problem::new(Exit::Failed, format!("{} cannot be read: {why}", text::path(&self.file)))
                .hint("it lists the services of the last backup; delete it to go on")
        })
    }

    /// A directory that is read-only keeps no list.
    pub(super) fn remember(&self) {
        let json = serde_json::json!(self.servers).to_string();
        if let Err(error) = files::write(&self.file, json, Access::DirectoryOwner)
            && !matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem)
        {
            tracing::warn!(target: "qmesh::cli", %error, "{} was not written", self.file.display());
        }
    }
}
