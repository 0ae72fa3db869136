//! One service for all tests of actors. A test runs closures in its handlers, and reads what its turns have noted.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    },
    thread,
    time::Duration,
};

use parking_lot::Mutex;
use qmesh::{
    Context, Failure, Later, Myself, Node, NodeBuilder, Outcome, Pipe, Reason, ReplyTo, Server,
    ServiceClient as _, Timer,
    diagnostics::{Events, MeshEvent},
    testing::Mesh,
};
use qmesh_tests::{EXPECTED_PANIC, TestMesh, expect_panics, millis, secs, watch};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};

pub(super) const SERVICE: &str = "tests.Actor";
pub(super) const NOTHING: [&str; 0] = [];
/// The node of [`mesh`] that calls.
pub(super) const CALLER: usize = 0;

pub(super) type Answer = Result<u32, String>;
pub(super) type ProbeServer = Server<ActorContract, Probe>;
type Script = Box<dyn FnOnce(&mut Probe, &Context) + Send>;

#[qmesh::service(name = "tests.Actor")]
pub(crate) trait Actor {
    /// Runs the journal's next script.
    async fn script(&mut self, cx: &Context);
    /// Notes `text`, takes this long, and returns the number of the state.
    async fn write(&mut self, text: String, ms: u64) -> u32;
    /// Takes this long, and returns the number of the state.
    async fn read(&self, ms: u64) -> u32;
    #[oneway]
    async fn post(&mut self, text: String);
    async fn fall(&mut self);
    /// Loses its reply and its state in every other attempt.
    #[idempotent]
    async fn stumble(&self, cx: &Context) -> Later<Result<u32, String>>;
    /// Calls itself this often, each time from a private message.
    async fn relay(&self, cx: &Context, left: u32);
    /// Notes `waits`, and leaves its reply in the state.
    async fn wait(&mut self) -> Later<Result<u32, String>>;
    /// Like `wait`, after this time.
    async fn watch(&self, ms: u64) -> Later<Result<u32, String>>;
    /// Blocks its thread until the journal's gate opens.
    #[blocking]
    async fn block(&self, cx: &Context, is_nested: bool);
    #[blocking]
    async fn block_alone(&mut self) -> u32;
}

/// What outlives the states of the service.
#[derive(Default)]
pub(super) struct Journal {
    notes: Mutex<Vec<(Instant, String)>>,
    scripts: Mutex<VecDeque<Script>>,
    pub(super) created: AtomicU32,
    pub(super) dropped: AtomicU32,
    pub(super) stumbles: AtomicU32,
    /// The number of threads that have reached the gate.
    pub(super) blocked: AtomicU32,
    pub(super) is_gate_open: AtomicBool,
}

/// A state of the service.
pub(super) struct Probe {
    pub(super) journal: Arc<Journal>,
    /// Counts from 1.
    pub(super) number: u32,
    pub(super) timer: Timer,
    pub(super) pipe: Pipe,
    pub(super) replies: Mutex<VecDeque<ReplyTo<Answer>>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Service,
    Entity,
}

pub(super) const KINDS: [Kind; 2] = [Kind::Service, Kind::Entity];

/// A node that serves the actor, and a client on that node.
pub(super) struct Stage {
    pub(super) mesh: TestMesh,
    pub(super) node: Node,
    pub(super) client: ActorClient,
    pub(super) journal: Arc<Journal>,
}

impl Actor for Probe {
    async fn script(&mut self, cx: &Context) {
        let script = self.journal.scripts.lock().pop_front();
        script.expect("the test has added a script")(self, cx);
    }

    async fn write(&mut self, text: String, ms: u64) -> u32 {
        self.journal.note(text);
        self.read(ms).await
    }

    async fn read(&self, ms: u64) -> u32 {
        if ms > 0 {
            sleep(millis(ms)).await;
        }
        self.number
    }

    async fn post(&mut self, text: String) {
        self.journal.note(text);
    }

    async fn fall(&mut self) {
        panic!("{EXPECTED_PANIC}");
    }

    async fn stumble(&self, cx: &Context) -> Later<Answer> {
        if !self.journal.stumbles.fetch_add(1, Relaxed).is_multiple_of(2) {
            return Later::ready(Ok(self.number));
        }
        cx.myself(self).after(Duration::ZERO, Self::trip).detach();
        self.watch(0).await
    }

    async fn relay(&self, cx: &Context, left: u32) {
        cx.myself(self).tell(Self::pass_on, left).unwrap();
    }

    async fn wait(&mut self) -> Later<Answer> {
        self.watch(0).await
    }

    async fn watch(&self, ms: u64) -> Later<Answer> {
        self.read(ms).await;
        self.journal.note("waits");
        let (reply, later) = qmesh::later();
        self.replies.lock().push_back(reply);
        later
    }

    async fn block(&self, cx: &Context, is_nested: bool) {
        if is_nested {
            cx.blocking(|| self.journal.pass_gate()).await;
        } else {
            self.journal.pass_gate();
        }
    }

    async fn block_alone(&mut self) -> u32 {
        self.journal.pass_gate();
        self.number
    }
}

impl Probe {
    pub(super) fn new(journal: &Arc<Journal>) -> Self {
        Self {
            journal: Arc::clone(journal),
            number: journal.created.fetch_add(1, Relaxed) + 1,
            timer: Timer::default(),
            pipe: Pipe::default(),
            replies: Mutex::default(),
        }
    }

    pub(super) fn hear(&mut self, _cx: &Context, text: &'static str) {
        self.journal.note(text);
    }

    pub(super) fn tick(&mut self, _cx: &Context) {
        self.journal.note("tick");
    }

    pub(super) fn save(&mut self, _cx: &Context) {
        self.journal.note("saved");
    }

    /// A `&self` turn that takes this long.
    pub(super) async fn ponder(&self, _cx: &Context, time: Duration) {
        sleep(time).await;
        self.journal.note("pondered");
    }

    /// A `&mut self` turn that takes this long.
    pub(super) async fn labour(&mut self, _cx: &Context, time: Duration) {
        sleep(time).await;
        self.journal.note("laboured");
    }

    pub(super) fn refuse(&mut self, _cx: &Context, why: &'static str) -> Result<(), &'static str> {
        Err(why)
    }

    pub(super) fn trip(&mut self, _cx: &Context) {
        panic!("{EXPECTED_PANIC}");
    }

    /// Sends the oldest deferred reply, and notes whether its caller still waited.
    pub(super) fn answer(&mut self, _cx: &Context, answer: Answer) {
        let sent = self.oldest_reply().send(answer);
        self.journal.note(if sent.is_ok() { "sent" } else { "given back" });
    }

    pub(super) fn oldest_reply(&mut self) -> ReplyTo<Answer> {
        self.replies.get_mut().pop_front().expect("a call waits")
    }

    async fn pass_on(&self, cx: &Context, left: u32) -> Result<(), Failure> {
        let Some(left) = left.checked_sub(1) else {
            self.journal.note("relayed");
            return Ok(());
        };
        cx.client::<ActorClient>().relay(left).await
    }
}

impl Drop for Probe {
    fn drop(&mut self) {
        self.journal.dropped.fetch_add(1, Relaxed);
    }
}

impl Journal {
    pub(super) fn server(self: &Arc<Self>, kind: Kind) -> ProbeServer {
        let journal = Arc::clone(self);
        match kind {
            Kind::Service => ActorServer::new(move || Probe::new(&journal)),
            Kind::Entity => ActorServer::per_key(move |_key| Probe::new(&journal)),
        }
    }

    pub(super) fn note(&self, text: impl Into<String>) {
        self.notes.lock().push((Instant::now(), text.into()));
    }

    /// Removes the notes, and returns their texts.
    pub(super) fn take(&self) -> Vec<String> {
        self.notes.lock().drain(..).map(|(_, text)| text).collect()
    }

    /// Removes the notes, and returns how many milliseconds after `start` each was made.
    pub(super) fn take_times(&self, start: Instant) -> Vec<u128> {
        self.notes.lock().drain(..).map(|(at, _)| (at - start).as_millis()).collect()
    }

    /// Runs `script` in a `&mut self` handler that `client` calls.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        client: &ActorClient,
        script: impl FnOnce(&mut Probe, &Context) -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let (sender, output) = oneshot::channel();
        self.scripts.lock().push_back(Box::new(|probe, cx| assert!(sender.send(script(probe, cx)).is_ok())));
        client.script().await?;
        Ok(output.await.expect("the script has run"))
    }

    /// Blocks this thread until the gate opens.
    pub(super) fn pass_gate(&self) {
        self.blocked.fetch_add(1, Relaxed);
        let end = Instant::now() + secs(20);
        while !self.is_gate_open.load(Relaxed) {
            assert!(Instant::now() < end, "the gate stays closed");
            thread::sleep(millis(1));
        }
    }
}

impl Stage {
    pub(super) async fn start(kind: Kind) -> Self {
        Self::with(kind, |server| server).await
    }

    pub(super) async fn with(kind: Kind, adjust: impl FnOnce(ProbeServer) -> ProbeServer) -> Self {
        Self::on(kind, |node, server| node.serve(adjust(server))).await
    }

    /// Returns once the actor has answered a call.
    pub(super) async fn on(kind: Kind, serve: impl FnOnce(NodeBuilder, ProbeServer) -> NodeBuilder) -> Self {
        expect_panics();
        let (mesh, journal) = (TestMesh::new(), Arc::<Journal>::default());
        let node = Box::pin(serve(mesh.node("node-0"), journal.server(kind)).start()).await.unwrap();
        let client = client_of(&node, kind);
        client.read(0).await.unwrap();
        Self { mesh, node, client, journal }
    }

    /// Starts a second node, and returns it with its client.
    pub(super) async fn guest(&self, kind: Kind) -> (Node, ActorClient) {
        let guest = Box::pin(self.mesh.node("guest").start()).await.unwrap();
        let client = client_of(&guest, kind);
        client.read(0).await.unwrap();
        watch::session_settled(&guest, "node-0").await;
        (guest, client)
    }

    /// Runs `script` in a `&mut self` handler.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        script: impl FnOnce(&mut Probe, &Context) -> T + Send + 'static,
    ) -> T {
        self.journal.run(&self.client, script).await.unwrap()
    }

    pub(super) async fn myself(&self) -> Myself<Probe> {
        self.run(|probe, cx| cx.myself(probe)).await
    }

    /// The number of the state that answers a call now.
    pub(super) async fn state(&self) -> u32 {
        self.client.read(0).await.unwrap()
    }

    /// Takes the notes after this time.
    pub(super) async fn notes_after(&self, time: Duration) -> Vec<String> {
        sleep(time).await;
        self.journal.take()
    }
}

/// A mesh whose first node calls, and whose other nodes serve.
pub(super) async fn mesh(kind: Kind, nodes: usize) -> (Mesh, Arc<Journal>, ActorClient) {
    let journal = Arc::<Journal>::default();
    let served = Arc::clone(&journal);
    let mesh = Mesh::builder().nodes(nodes).furnish(move |site, node| {
        if site.number() == CALLER { node } else { node.serve(served.server(kind)) }
    });
    let mesh = mesh.build().await;
    let client = client_of(&mesh.node(CALLER), kind);
    client.read(0).await.unwrap();
    sleep(secs(5)).await;
    (mesh, journal, client)
}

pub(super) fn client_of(node: &Node, kind: Kind) -> ActorClient {
    match kind {
        Kind::Service => node.client(),
        Kind::Entity => node.client::<ActorClient>().by_key("ada"),
    }
}

pub(super) fn how(failure: &Failure) -> (Outcome, Reason) {
    (failure.outcome(), failure.reason())
}

/// The job and the error of the next event `job_failed`.
pub(super) async fn next_failed_job(events: &mut Events) -> (String, String) {
    let is_wanted = |event: &MeshEvent| matches!(event, MeshEvent::JobFailed { .. });
    match watch::events_until(events, &["job_failed"], is_wanted).await.pop() {
        Some(MeshEvent::JobFailed { job, why, .. }) => (job, why),
        other => panic!("{other:?}"),
    }
}
