//! The transport over which a backup client reaches each instance.

use std::collections::BTreeMap;

use qmesh::{NodeRef, Receiver, ServiceClient as _};

use crate::mailbox::{
    self, MailboxError,
    backup::{
        SERVICE,
        protocol::{BackupClient, CALL_MAX, Status, Wanted, Written},
    },
};

/// Calls the methods of [`Backup`](super::protocol::Backup) on a named node.
#[expect(async_fn_in_trait, reason = "callers know the type, and with it whether its futures are `Send`")]
pub trait Transport {
    /// Returns the nodes that accept mailbox calls, and whether each serves backups.
    async fn instances(&mut self) -> Result<BTreeMap<String, bool>, MailboxError>;

    /// Calls `status`.
    async fn status(&mut self, node: &str, after: Option<String>) -> Result<Status, MailboxError>;

    /// Calls `export`.
    async fn export(&mut self, node: &str, wanted: Wanted) -> Result<Receiver<String>, MailboxError>;

    /// Calls `import`.
    async fn import(
        &mut self,
        node: &str,
        run: &str,
        records: Receiver<String>,
    ) -> Result<Written, MailboxError>;
}

/// Reaches the instances from a node of their mesh.
#[derive(Debug)]
pub struct FromNode {
    node: NodeRef,
    any_instance: BackupClient,
}

impl FromNode {
    pub(super) fn new(node: NodeRef) -> Self {
        Self { any_instance: node.client(), node }
    }
}

// === impl FromNode ===

impl Transport for FromNode {
    async fn instances(&mut self) -> Result<BTreeMap<String, bool>, MailboxError> {
        // Wait until the directory has been filled.
        self.node.knows_mesh().await;
        let snapshot = self.node.directory().snapshot();
        let names = |service| {
            snapshot.endpoints(service).iter().map(|record| record.name.clone()).collect::<Vec<_>>()
        };
        let mut instances: BTreeMap<_, _> =
            names(mailbox::SERVICE).into_iter().map(|name| (name, false)).collect();
        for name in names(SERVICE) {
            instances.entry(name).and_modify(|has_backups| *has_backups = true);
        }
        Ok(instances)
    }

    async fn status(&mut self, node: &str, after: Option<String>) -> Result<Status, MailboxError> {
        Ok(self.any_instance.at(node).status(node, after).timeout(CALL_MAX).fail_fast().await?)
    }

    async fn export(&mut self, node: &str, wanted: Wanted) -> Result<Receiver<String>, MailboxError> {
        Ok(self.any_instance.at(node).export(node, wanted).timeout(CALL_MAX).fail_fast().await?)
    }

    async fn import(
        &mut self,
        node: &str,
        run: &str,
        records: Receiver<String>,
    ) -> Result<Written, MailboxError> {
        Ok(self.any_instance.at(node).import(node, run, records).timeout(CALL_MAX).fail_fast().await?)
    }
}
