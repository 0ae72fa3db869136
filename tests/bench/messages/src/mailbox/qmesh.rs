//! A qmesh mailbox in the embedded store, with limits that no load reaches.

use std::{fs, future::pending, path::Path};

use anyhow::{Result, ensure};
use bytes::Bytes;
use qmesh::Node;
use qmesh_bench_harness::usage::Process;
use qmesh_services::mailbox::{
    Deliveries, Durability, Embedded, MailboxService, Mailboxes, Message, Receive, SERVICE,
};

use super::{Delivered, NAME, PREFETCH, Receiver, Sender, System, data};
use crate::{
    child::{self, Child, Role},
    compare::Trial,
    node,
};

pub(super) struct Qmesh {
    mailboxes: Mailboxes,
    _node: Node,
    server: Child,
}

/// Serves mailboxes, and reports the port to the driver.
pub(crate) async fn serve(system: &str, folder: &Path) -> Result<()> {
    fs::create_dir(data(folder))?;
    let service = MailboxService::new(Embedded::file(data(folder).join("mailboxes.db"))).limits(|limits| {
        (limits.messages, limits.sender_messages, limits.rows) = (1 << 30, 1 << 30, 1 << 30);
        (limits.bytes, limits.sender_bytes) = (1 << 40, 1 << 40);
    });
    let node = node::builder("post", system, folder)?.serve(service.server()).start().await?;
    child::send_report(&node::port(&node)?)?;
    pending().await
}

// === impl Qmesh, Mailboxes, Deliveries ===

impl System for Qmesh {
    type Sender = Mailboxes;

    async fn start(Trial { system, folder, .. }: Trial<'_>) -> Result<Self> {
        let mut server = Child::start(&Role::Mailbox { system: system.into(), folder: folder.into() })?;
        let port = server.receive_report().await?;
        // A mailbox belongs to the node with the same name.
        let node = node::joining(NAME, system, folder, port)?.start().await?;
        node::wait_for(&node, system, SERVICE, 1).await;
        Ok(Self { mailboxes: Mailboxes::new(&node), _node: node, server })
    }

    fn usage(&self) -> Process {
        self.server.usage
    }

    async fn sender(&self) -> Result<Mailboxes> {
        Ok(self.mailboxes.clone())
    }

    async fn receiver(&self) -> Result<impl Receiver> {
        Ok(self.mailboxes.receive(Receive::of(NAME).prefetch(PREFETCH)).await?)
    }

    async fn stored(&self) -> Result<u64> {
        let reports = self.mailboxes.overview().await?;
        Ok(reports.iter().flat_map(|report| &report.mailboxes).map(|mailbox| mailbox.messages).sum())
    }
}

impl Sender for Mailboxes {
    async fn send(&self, payload: Bytes) -> Result<()> {
        let receipt = Self::send(self, Message::to(NAME, payload)).await?;
        ensure!(
            receipt.durability == Durability::Synced,
            "expected a synced receipt, got {:?}",
            receipt.durability
        );
        Ok(())
    }
}

impl Receiver for Deliveries {
    async fn next(&mut self) -> Result<Delivered> {
        let delivery = Self::next(self).await?;
        Ok(Delivered {
            payload: delivery.payload.clone(),
            ack: Box::pin(async { Ok(delivery.ack().await?) }),
        })
    }
}
