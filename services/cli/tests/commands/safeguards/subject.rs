//! A mesh in which one node serves a kind of service, and another calls it.

use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use qmesh::{
    Config, Node, NodeRef,
    server::Served,
    testing::{MemoryStore, Mesh},
};
use qmesh_host::Host;
use qmesh_test_support::clock;
use tempfile::TempDir;

use super::{
    backend::{Backend, RelayServer, RelayTo},
    caller::{Caller, Kind},
    grpc,
    rust::{self, ActorServer, Count},
    worker,
};

/// How much faster than real time the clock runs beside a socket.
const SPEED: u32 = 10;

pub(super) struct Subject {
    pub(super) server: Node,
    pub(super) caller: Caller,
    pub(super) backend: Backend,
    host: Option<Host>,
    served: Vec<Served>,
    folder: TempDir,
    _mesh: Mesh,
}

impl Subject {
    pub(super) fn start(kind: Kind) -> LocalBoxFuture<'static, Self> {
        Self::with_exclusive_timeout(kind, None)
    }

    /// The timeout applies to the kinds that are Rust actors.
    pub(super) fn with_exclusive_timeout(
        kind: Kind,
        timeout: Option<Duration>,
    ) -> LocalBoxFuture<'static, Self> {
        match kind {
            Kind::Worker | Kind::LimitedWorker | Kind::Imported => clock::run_while_idle(SPEED),
            _ => tokio::time::pause(),
        }
        Box::pin(async move {
            let mesh = Mesh::builder().nodes(2).config(Config::default()).build().await;
            let server = mesh.node(0);
            let mut subject = Self {
                caller: Caller::new(kind, NodeRef::from(&mesh.node(1))),
                backend: Backend::new(NodeRef::from(&server)),
                server,
                host: None,
                served: Vec::new(),
                folder: tempfile::tempdir().unwrap(),
                _mesh: mesh,
            };
            subject.serve_relay().await;
            Box::pin(subject.serve(timeout)).await;
            subject.caller.call("ping", Duration::from_secs(10)).await.unwrap();
            subject
        })
    }

    pub(super) async fn shut_down(&self) {
        self.host.iter().for_each(Host::close);
        self.server.shutdown().await;
    }

    async fn serve_relay(&mut self) {
        let caller = self.caller.clone();
        let backend = self.backend.clone();
        let relay = RelayServer::new(move || RelayTo(caller.clone(), backend.clone()));
        self.served.push(self.caller.node.serve(relay).await.unwrap());
    }

    async fn serve(&mut self, timeout: Option<Duration>) {
        let node = &NodeRef::from(&self.server);
        let outside = self.caller.node.clone();
        let backend = self.backend.clone();
        let folder = self.folder.path();
        let entities = || ActorServer::per_key(|_| Count::default());
        let served = match self.caller.kind {
            Kind::Plain => rust::actor(node, ActorServer::new(Count::default), backend, timeout).await,
            Kind::Entity => rust::actor(node, entities(), backend, timeout).await,
            Kind::Durable => {
                rust::actor(node, entities().durable(MemoryStore::new()), backend, timeout).await
            }
            Kind::Workflow => rust::workflow(node, backend).await,
            Kind::Http => rust::http(node, backend).await,
            Kind::Imported => grpc::import(node, outside, folder, backend).await,
            kind @ (Kind::Worker | Kind::LimitedWorker) => {
                let concurrency = (kind == Kind::LimitedWorker).then_some(2);
                self.host = Some(worker::attach(node, outside, folder, backend, concurrency).await);
                return;
            }
        };
        self.served.push(served);
    }
}
