//! The mailboxes and topics of `qmesh dev`. Unused mailboxes leave the mesh to any other instance.

use std::{fs, path::Path, time::Duration};

use anyhow::Context as _;
use qmesh::{Address, Node, NodeRef, Role};
use qmesh_services::{
    mailbox::{self, Embedded, MailboxService, Provisional, Store as _},
    topics::{self, Topics},
};

use crate::hosting::Plan;

/// Time for the calls in flight when the instance withdraws.
const STOP_GRACE: Duration = Duration::from_secs(1);

/// Serves topics on a running node, and mailboxes unless they belong on another one. Returns the services' names.
///
/// # Errors
/// The data directory cannot be read, or a service does not start.
pub(crate) async fn serve(node: &Node, plan: &Plan<'_>) -> anyhow::Result<&'static [&'static str]> {
    let is_private = node.addresses().iter().all(Address::is_loopback);
    let node = NodeRef::from(node);
    let folder = node.folder().context("mailboxes need a data directory")?;
    let topics = Topics::new();
    let _until_the_node_stops = Box::pin(node.serve(topics.server())).await?;
    if let Some(why) = expected_instance(plan, folder, is_private)?
        && is_unused(folder).await
    {
        tracing::info!(target: "qmesh::cli", "this node leaves the mailboxes to `qmesh mailbox serve`, because {why}");
        return Ok(&[topics::SERVICE]);
    }
    let fate = Provisional::default();
    let service = MailboxService::new(Embedded::in_data_dir()).consoles(format!("node/{}", node.name()));
    let served = Box::pin(node.serve(service.topics(&topics).provisional(&fate).server())).await?;
    let group = node.task_group("mailbox-withdrawal");
    node.spawn(async move {
        group.supervise(|| fate.withdrawn()).await;
        group.run(served.drain(STOP_GRACE)).await;
        tracing::info!(target: "qmesh::cli", peer = fate.successor(), "another node serves the mailboxes now");
    });
    Ok(&[mailbox::SERVICE, topics::SERVICE])
}

/// Returns why the mesh may have another instance. While that is down, this node must not take its messages.
fn expected_instance(plan: &Plan<'_>, own_folder: &Path, is_private: bool) -> anyhow::Result<Option<String>> {
    let has_joined = !plan.identity.joined_as(Role::Node).is_empty();
    let has_seeds = plan.hosting.seed.iter().flatten().next().is_some();
    if has_joined || has_seeds || (!is_private && own_folder.join("peers.json").exists()) {
        return Ok(Some("the mesh may have other hosts".to_owned()));
    }
    let nodes = plan.data_dir.join("nodes");
    let unreadable = || format!("cannot read {}", nodes.display());
    for entry in fs::read_dir(&nodes).with_context(unreadable)? {
        let folder = entry.with_context(unreadable)?.path();
        let has_served =
            [mailbox::STORE_RECORD, Embedded::MAILBOX_FILE].iter().any(|file| folder.join(file).exists());
        if has_served && folder.file_name() != own_folder.file_name() {
            return Ok(Some(format!("the node in {} has served them", folder.display())));
        }
    }
    Ok(None)
}

/// Whether the node's own store is unused. An unreadable one counts as used, so that the service reports it.
async fn is_unused(folder: &Path) -> bool {
    let path = folder.join(Embedded::MAILBOX_FILE);
    if !path.exists() {
        return true;
    }
    let mut store = Embedded::file(path);
    let is_unused = store.open(None).await.is_ok() && Provisional::is_unused(&mut store).await == Ok(true);
    store.close().await.is_ok() && is_unused
}
