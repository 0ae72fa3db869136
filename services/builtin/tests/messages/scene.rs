//! The test fixture: an in-memory mesh, with a directory for its mailbox files.

use std::{path::PathBuf, time::Duration};

use qmesh::{Authority, MemoryNetwork, NodeBuilder, prelude::*};
use qmesh_services::{
    mailbox::{Delivery, Embedded, Envelope, Limits, MailboxService, Mailboxes, Message},
    topics::Topics,
};
use tempfile::TempDir;

/// The environment of one test: an in-memory network, a CA for its nodes, and a temporary directory.
pub(crate) struct Scene {
    pub(crate) network: MemoryNetwork,
    pub(crate) authority: Authority,
    pub(crate) identity: Identity,
    directory: TempDir,
}

/// A node and its mailbox client.
pub(crate) struct User {
    pub(crate) node: Node,
    pub(crate) mail: Mailboxes,
}

impl Scene {
    pub(crate) fn new() -> Self {
        let authority = Authority::ephemeral("test").unwrap();
        let identity = Identity::issued_by(&authority);
        Self { network: MemoryNetwork::new(3), authority, identity, directory: tempfile::tempdir().unwrap() }
    }

    pub(crate) fn builder(&self, name: &str) -> NodeBuilder {
        let node = Node::builder(name).identity(self.identity.clone()).memory(&self.network);
        ["post", "ada", "bob"].into_iter().fold(node, |node, seed| node.seed(Address::memory(seed)))
    }

    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Returns a mailbox service whose file is called `name`. `bob` owns all mailboxes.
    pub(crate) fn service(&self, name: &str) -> MailboxService {
        MailboxService::new(Embedded::file(self.file(name))).owners("node/bob", "*")
    }

    /// Starts a node that serves mailboxes. `limits` adjusts the default limits.
    pub(crate) async fn instance(&self, name: &str, limits: impl FnOnce(&mut Limits)) -> Node {
        self.builder(name).serve(self.service(name).limits(limits).server()).start().await.unwrap()
    }

    /// Stops a node as if it had crashed.
    pub(crate) async fn crash(&self, node: Node) {
        self.network.crash(node.name());
        drop(node);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }

    /// Starts a node that uses mailboxes but does not serve them.
    pub(crate) async fn user(&self, name: &str) -> User {
        let node = self.builder(name).start().await.unwrap();
        User { mail: Mailboxes::new(&node), node }
    }

    /// Starts a node that serves topics.
    pub(crate) async fn topics(&self, name: &str) -> (Node, Topics) {
        let topics = Topics::new();
        (self.builder(name).serve(topics.server()).start().await.unwrap(), topics)
    }
}

impl User {
    /// Sends each string to the mailbox `bob`.
    pub(crate) async fn send(&self, texts: &[&'static str]) {
        for text in texts {
            self.mail.send(Message::to("bob", *text)).await.unwrap();
        }
    }

    /// Fetches the messages that are ready in the mailbox `bob`.
    pub(crate) async fn fetch_ready(&self) -> Vec<Delivery> {
        self.mail.fetch("bob", Duration::ZERO).await.unwrap()
    }

    pub(crate) async fn peek(&self, mailbox: &str) -> Vec<Envelope> {
        self.mail.peek(mailbox, u32::MAX).await.unwrap()
    }
}

pub(crate) fn text(envelope: &Envelope) -> &str {
    str::from_utf8(&envelope.payload).unwrap()
}

pub(crate) fn texts(deliveries: &[Delivery]) -> Vec<&str> {
    deliveries.iter().map(|delivery| text(delivery)).collect()
}

pub(crate) const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}
