//! A mesh with workflows, and a durable ledger that shows their effects.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use qmesh::{
    Codec, NodeRef,
    prelude::*,
    raw::{RawBody, RawRequest},
    testing::{MemoryStore, Mesh, each_seed},
};
use qmesh_workflows::{Flow, Run, RunInfo, RunStatus, Stop, Workflow, WorkflowServer};
use tokio::time::{sleep, timeout};

use crate::trigger::Trigger;

pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const DAY: Duration = Duration::from_hours(24);
pub(crate) const MAIN: Workflow<u32, String> = Workflow::new("test.Main");
pub(crate) const CHILD: Workflow<u32, String> = Workflow::new("test.Child");

#[qmesh::service(name = "test.Ledger")]
pub(crate) trait Ledger {
    /// Returns the number of lines. The line `strict` needs the line `allowed`.
    async fn add(&mut self, line: String) -> Result<usize, String>;
    #[idempotent]
    async fn lines(&self) -> Vec<String>;
}

impl Ledger for Vec<String> {
    async fn add(&mut self, line: String) -> Result<usize, String> {
        match &*line {
            "strict" if !self.iter().any(|it| it == "allowed") => return Err("not allowed".to_owned()),
            "slow" => sleep(3 * SECOND).await,
            "never" => sleep(30 * SECOND).await,
            _ => {}
        }
        self.push(line);
        Ok(self.len())
    }

    async fn lines(&self) -> Self {
        self.clone()
    }
}

type Program = Box<dyn Fn() -> Vec<WorkflowServer> + Send>;
/// What steps have done. It is a dependency of each workflow.
pub(crate) type Notes = Arc<Mutex<Vec<String>>>;

/// The last node only calls.
pub(crate) struct Site {
    pub(crate) mesh: Mesh,
    pub(crate) store: MemoryStore,
    pub(crate) trigger: Trigger,
    pub(crate) notes: Notes,
    program: Arc<Mutex<Program>>,
}

pub(crate) fn simulate(test: impl AsyncFn()) {
    each_seed([0], |_| async { timeout(600 * SECOND, Box::pin(test())).await.unwrap() });
}

pub(crate) fn ledger(flow: &Flow) -> LedgerClient {
    flow.client::<LedgerClient>().by_key(flow.id().split(['/', '~']).next().unwrap())
}

/// A step that adds its name to the notes.
pub(crate) async fn note(flow: &mut Flow, name: &str) -> Result<(), Stop> {
    let notes = flow.dependency::<Notes>();
    flow.step(name, async |_| {
        notes.lock().push(name.to_owned());
        Ok::<_, Stop>(())
    })
    .await
}

impl Site {
    pub(crate) async fn of(main: impl Fn() -> WorkflowServer + Send + 'static) -> Self {
        Self::new(1, 0, move || vec![main()]).await
    }

    pub(crate) async fn new(
        servers: usize,
        seed: u64,
        program: impl Fn() -> Vec<WorkflowServer> + Send + 'static,
    ) -> Self {
        let (store, trigger, notes) = (MemoryStore::new(), Trigger::default(), Notes::default());
        let program = Arc::new(Mutex::<Program>::new(Box::new(program)));
        let shared = (store.clone(), trigger.clone(), Arc::clone(&notes), Arc::clone(&program));
        let mesh = Mesh::builder().nodes(servers + 1).seed(seed).furnish(move |site, node| {
            if site.number() == servers {
                return node;
            }
            let (store, trigger, notes, program) = &shared;
            let store = || trigger.around(store.clone(), site.number());
            let node = node.serve(LedgerServer::per_key(|_| Vec::<String>::new()).durable(store()));
            let workflows =
                program.lock()().into_iter().map(|it| it.dependency(Arc::clone(notes)).durable(store()));
            workflows.fold(node, qmesh::NodeBuilder::serve)
        });
        Self { mesh: Box::pin(mesh.build()).await, store, trigger, notes, program }
    }

    pub(crate) fn caller(&self) -> NodeRef {
        (&self.mesh.node(self.mesh.len() - 1)).into()
    }

    pub(crate) async fn start(&self, id: &str, input: u32) -> Run<String> {
        MAIN.start(self.caller(), id, &input).await.unwrap()
    }

    pub(crate) fn ledger(&self, id: &str) -> LedgerClient {
        self.caller().client::<LedgerClient>().by_key(id)
    }

    pub(crate) async fn lines(&self, id: &str) -> Vec<String> {
        self.ledger(id).lines().await.unwrap()
    }

    /// Kills the first server, and starts it again.
    pub(crate) async fn crash(&self) {
        self.mesh.crash(0);
        self.mesh.restart(0).await;
        self.mesh.agree(20 * SECOND).await;
    }

    pub(crate) async fn deploy(&self, main: impl Fn() -> WorkflowServer + Send + 'static) {
        *self.program.lock() = Box::new(move || vec![main()]);
        self.crash().await;
    }

    pub(crate) async fn fast_forward(&self, time: Duration) {
        self.mesh.fast_forward(&self.store, time).await;
    }

    /// Calls a companion. The items of a stream are joined.
    pub(crate) async fn admin(&self, service: &str, method: &str, arguments: &'static str) -> String {
        let (download, arguments) = (method == "export", arguments.into());
        let request = RawRequest { method: method.into(), arguments, download, ..RawRequest::default() };
        match self.caller().raw_client(service, Codec::Json).call(request).await.unwrap().body {
            RawBody::Value(value) => String::from_utf8(value.to_vec()).unwrap(),
            RawBody::Items(items) => items
                .collect()
                .await
                .unwrap()
                .iter()
                .map(|it| serde_json::from_slice::<String>(it).unwrap())
                .collect(),
        }
    }
}

pub(crate) async fn until(run: &Run<String>, status: RunStatus) -> RunInfo {
    for _ in 0..600 {
        match run.status().await {
            Ok(info) if info.status == status => return info,
            _ => sleep(SECOND / 10).await,
        }
    }
    panic!("not {status}: {:?}", run.status().await);
}

/// Waits until the run is blocked, and checks its message.
pub(crate) async fn blocked(run: &Run<String>, message: &str) {
    let detail = until(run, RunStatus::Blocked).await.detail;
    assert!(detail.contains(message), "{detail}");
}

/// The output of a run, or its error.
pub(crate) async fn end(run: &Run<String>) -> String {
    run.result().await.unwrap_or_else(|error| format!("error: {error}"))
}
