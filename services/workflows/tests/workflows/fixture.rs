//! A mesh with workflows, and a durable ledger that shows their effects.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use qmesh::{
    Code, Codec, NodeRef, Status,
    prelude::*,
    raw::{RawBody, RawRequest},
    testing::{MemoryStore, Mesh, each_seed},
};
use qmesh_workflows::{
    Attempt, Flow, Run, RunInfo, RunStatus, Stop, Workflow, WorkflowError, WorkflowServer,
};
use tokio::time::{sleep, timeout};

use crate::trigger::Trigger;

pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const DAY: Duration = Duration::from_hours(24);
pub(crate) const MAIN: Workflow<u32, String> = Workflow::new("test.Main");
pub(crate) const CHILD: Workflow<u32, String> = Workflow::new("test.Child");

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Quote {
    pub(crate) discount: Option<u32>,
}

#[qmesh::service(name = "test.Ledger")]
pub(crate) trait Ledger {
    /// Returns the number of lines. The line `strict` needs the line `allowed`.
    async fn add(&mut self, line: String) -> Result<usize, String>;
    #[idempotent]
    async fn lines(&self) -> Vec<String>;
    #[idempotent]
    async fn quote(&self) -> Quote;
}

impl Ledger for Vec<String> {
    async fn add(&mut self, line: String) -> Result<usize, String> {
        match &*line {
            "strict" if !self.iter().any(|it| it == "allowed") => return Err("not allowed".to_owned()),
            "slow" => sleep(3 * SECOND).await,
            "never" => sleep(30 * SECOND).await,
            "panic" => panic!("a defect"),
            _ => {}
        }
        self.push(line);
        Ok(self.len())
    }

    async fn lines(&self) -> Self {
        self.clone()
    }

    async fn quote(&self) -> Quote {
        Quote { discount: Some(500) }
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

/// A step that notes its effect with its key, for [`Site::keys`], and then takes this long.
pub(crate) async fn effect(flow: &mut Flow, what: &str, time: Duration) -> Result<(), Stop> {
    let notes = flow.dependency::<Notes>();
    let step = flow.step("effect", |attempt: Attempt| {
        notes.lock().push(format!("{what}: {attempt}"));
        async move {
            sleep(time).await;
            Ok::<_, Stop>(())
        }
    });
    step.await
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

    /// Sets the program of the servers that start from now on.
    pub(crate) fn install(&self, main: impl Fn() -> WorkflowServer + Send + 'static) {
        self.install_all(move || vec![main()]);
    }

    pub(crate) fn install_all(&self, program: impl Fn() -> Vec<WorkflowServer> + Send + 'static) {
        *self.program.lock() = Box::new(program);
    }

    pub(crate) async fn deploy(&self, main: impl Fn() -> WorkflowServer + Send + 'static) {
        self.install(main);
        self.crash().await;
    }

    pub(crate) async fn fast_forward(&self, time: Duration) {
        self.mesh.fast_forward(&self.store, time).await;
    }

    /// Makes no call, because that would activate a run.
    pub(crate) async fn wait_for_notes(&self, count: usize) {
        eventually(|| self.notes.lock().len() >= count).await;
    }

    /// The keys of each [`effect`]. Panics if a key names two.
    pub(crate) fn keys(&self) -> BTreeMap<String, BTreeSet<String>> {
        let notes = self.notes.lock().clone();
        let mut effects = BTreeMap::new();
        let mut keys = BTreeMap::<String, BTreeSet<String>>::new();
        for note in &notes {
            let (what, key) = note.split_once(": ").unwrap();
            assert_eq!(*effects.entry(key).or_insert(what), what, "the key {key} names two effects");
            keys.entry(what.to_owned()).or_default().insert(key.to_owned());
        }
        keys
    }

    /// The lines of a backup of the main workflow.
    pub(crate) async fn back_up(&self) -> Vec<Bytes> {
        let arguments = "{}".into();
        let request =
            RawRequest { method: "export".into(), arguments, download: true, ..RawRequest::default() };
        match self.caller().raw_client("state.test.Main", Codec::Json).call(request).await.unwrap().body {
            RawBody::Items(lines) => lines.collect().await.unwrap(),
            RawBody::Value(value) => panic!("not a stream: {value:?}"),
        }
    }

    pub(crate) async fn restore(&self, backup: Vec<Bytes>) {
        let arguments = r#"{"replace":true}"#.into();
        let upload = Some(Receiver::of(backup));
        let request = RawRequest { method: "import".into(), arguments, upload, ..RawRequest::default() };
        self.caller().raw_client("state.test.Main", Codec::Json).call(request).await.unwrap();
    }

    /// A run of the main workflow with its journal.
    pub(crate) async fn export(&self, id: &str) -> String {
        self.admin("workflow.test.Main", "export", &format!(r#"{{"id":"{id}"}}"#)).await
    }

    /// Calls a companion. The items of a stream are joined.
    pub(crate) async fn admin(&self, service: &str, method: &str, arguments: &str) -> String {
        let (download, arguments) = (method == "export", arguments.to_owned().into());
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

pub(crate) async fn eventually(condition: impl Fn() -> bool) {
    let holds = async {
        while !condition() {
            sleep(SECOND / 100).await;
        }
    };
    timeout(30 * SECOND, holds).await.expect("the runs continue");
}

/// The code with which a run has rejected a request.
pub(crate) fn code<T>(result: Result<T, impl Into<WorkflowError>>) -> Option<Code> {
    if let Err(WorkflowError::Rejected(Status { code, .. })) = result.map_err(Into::into) {
        Some(code)
    } else {
        None
    }
}

/// Checks that a run has rejected a request with this message.
pub(crate) fn refused<T>(result: Result<T, impl Into<WorkflowError>>, message: &str) {
    let error: WorkflowError = result.err().expect("the request is refused").into();
    assert!(error.to_string().contains(message), "{error}");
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
