//! Keeps a backup of the whole mesh from omitting a service whose node has shut down.
//!
//! The nodes remember who has served what, until they restart. So the operator's directory also remembers what its last
//! backup had.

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
    commands::state::instances::{Instances, MeshTarget},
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
        let reports = instances.newest().await?.abouts().await?;
        self.unasked.extend(reports.iter().filter(|(_, about)| about.is_err()).map(|(node, _)| node.clone()));
        self.unasked.extend(instances.nodes_of_unknown_release().iter().cloned());
        let abouts = reports.into_values().flatten();
        let mut missing = BTreeMap::<_, BTreeSet<_>>::new();
        for (service, node) in abouts.flat_map(|about| about.absent_stores).chain(self.last()?) {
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
            "start it; or to go on without that data, add `--without {node}`, and if it is gone for good, run `qmesh \
             doctor --forget {node}`"
        );
        Err(Problem::new(Exit::NotSent, what).hint(hint).into())
    }

    /// Names the nodes that [`check`](Self::check) could not ask. They serve no data, so the backup goes on without them.
    pub(super) fn warn_of_unasked_nodes(&self) {
        if !self.unasked.is_empty() {
            tracing::warn!(
                target: "qmesh::cli",
                "{} could not be asked whether a node with data has shut down; check that the backup has every service",
                names::join(self.unasked.iter().map(String::as_str))
            );
        }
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
