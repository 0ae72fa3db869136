//! A store of one kind, and the processes that serve its users.

use std::{env, process::Stdio};

use qmesh::prelude::*;
use qmesh_test_support::postgres::{Pooler, Server};
use tokio::process::Command;

use super::users::{Confirmed, Users};
use crate::host::{Host, Subprocess};

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Store {
    File,
    Postgres,
    /// PostgreSQL behind PgBouncer in transaction mode.
    Pooled,
}

/// The nodes are `counters` for entities, `post` for mailboxes, and `replicas` for maps and documents.
pub(super) struct Scene {
    nodes: Vec<Subprocess>,
    /// What the nodes connect to. `None` for files, which are in the data directory `.qmesh` of the host.
    url: Option<String>,
    pooler: Option<Pooler>,
    database: Option<Server>,
    /// The setting `accept_store` of the nodes that start later.
    pub(super) accepted: String,
    pub(super) host: Host,
}

impl Scene {
    /// Starts the store's servers, but no node.
    pub(super) fn new(store: Store) -> Self {
        let database = (store != Store::File).then(Server::start);
        let pooler = database.as_ref().filter(|_| store == Store::Pooled).map(|it| Pooler::start(it, 20));
        let url = pooler.as_ref().map(Pooler::url).or_else(|| database.as_ref().map(Server::url));
        Self { nodes: Vec::new(), url, pooler, database, accepted: String::new(), host: Host::new() }
    }

    pub(super) fn database(&self) -> &Server {
        self.database.as_ref().unwrap()
    }

    pub(super) const fn has_database(&self) -> bool {
        self.database.is_some()
    }

    pub(super) const fn is_pooled(&self) -> bool {
        self.pooler.is_some()
    }

    /// Changes the database of the pooler, or else of the nodes that start later.
    pub(super) fn connect_to(&mut self, url: &str) {
        match &self.pooler {
            Some(pooler) => pooler.redirect(url),
            None => self.url = Some(url.to_owned()),
        }
    }

    /// Takes the database from the settings of the nodes that start later.
    pub(super) fn use_files(&mut self) {
        self.url = None;
    }

    pub(super) fn use_database(&mut self) {
        self.url = Some(self.database().url());
    }

    /// Starts the nodes without waiting for them, and returns another node to call them from.
    pub(super) async fn start(&mut self) -> Node {
        let mut counters = Command::new(env::current_exe().unwrap());
        counters.args(["--ignored", "--exact", "store_faults::users::serve_counters"]).stdout(Stdio::null());
        counters.current_dir(self.host.path()).env("COUNTERS_STORE", self.url.as_deref().unwrap_or_default());
        let mut post = self.host.command(&["mailbox", "serve", "--name", "post"]);
        let mut replicas = self.host.command(&["map", "serve", "--name", "replicas"]);
        if let Some(url) = &self.url {
            post.args(["--postgres", url]);
            replicas.args(["--state-store", url]);
        }
        self.nodes.extend([counters, post, replicas].map(|mut it| {
            Subprocess::start(it.env("QMESH_ACCEPT_STORE", &self.accepted).stdin(Stdio::null()))
        }));
        self.caller().await
    }

    /// Returns the error with which `post` exits.
    pub(super) async fn mailbox_refusal(&self) -> String {
        let url = Vec::from_iter(self.url.as_deref().map(|url| ("QMESH_POSTGRES", url)));
        let run = self.host.run_with(&["mailbox", "serve", "--name", "post"], &url).await;
        assert_eq!(run.code, 1, "{run:?}");
        run.stderr
    }

    pub(super) async fn caller(&self) -> Node {
        let identity = Identity::dev(self.host.path().join(".qmesh")).unwrap();
        Node::builder("caller").identity(identity).start().await.unwrap()
    }

    /// Starts the nodes, and waits until each user has written.
    pub(super) async fn start_with_users(&mut self) -> Users {
        Box::pin(Users::start(self.start().await)).await
    }

    pub(super) fn signal(&self, signal: &str) {
        self.nodes.iter().for_each(|node| node.signal(signal));
    }

    pub(super) async fn kill(&mut self) {
        for node in self.nodes.drain(..) {
            node.kill().await;
        }
    }

    pub(super) async fn stop(&mut self) {
        self.signal("TERM");
        for node in self.nodes.drain(..) {
            node.wait_for_exit().await;
        }
    }

    /// Checks that the users still write, that no service has restarted, and that new nodes read every write once.
    pub(super) async fn check_after_kill(&mut self, users: Users) {
        let confirmed = users.stop().await;
        for node in ["counters", "post", "replicas"] {
            let tree = self.host.json(&["tree", "--node", node]).await.to_string();
            assert!(
                tree.contains(r#""last_failure":null"#) && !tree.contains(r#""last_failure":""#),
                "{tree}"
            );
        }
        self.kill().await;
        assert_eq!(Box::pin(Confirmed::read(&self.start().await)).await, confirmed);
        self.kill().await;
    }
}
