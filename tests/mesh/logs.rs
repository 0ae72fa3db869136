//! Each line that a service logs identifies its call, in every format of `tracing`.

use std::{
    io::{self, Write},
    sync::{Arc, LazyLock, Mutex},
};

use futures_util::StreamExt as _;
use opentelemetry::trace::TracerProvider as _;
use qmesh::{Context, Receiver, diagnostics::Sampling};
use qmesh_tests::{TestMesh, millis, secs, spans::Spans, watch};
use serde_json::Value;
use tokio::time::sleep;
use tracing::{
    Dispatch, Subscriber, info, info_span,
    subscriber::{DefaultGuard, NoSubscriber},
    warn,
};
use tracing_subscriber::{EnvFilter, Layer as _, fmt, layer::SubscriberExt as _};

/// Each method logs its own name.
#[qmesh::service(name = "tests.Talk")]
pub(crate) trait Talk {
    async fn quick(&self);
    /// Sleeps before it logs a warning, so the runtime moves the handler to a separate task. Returns the
    /// trace id.
    async fn slow(&self, cx: &Context) -> Option<String>;
    async fn alone(&mut self);
    #[oneway]
    async fn tell(&mut self);
    async fn watch(&self) -> Receiver<u64>;
    /// Spawns a task that logs after the handler has returned.
    async fn spawn(&self, cx: &Context);
    /// Logs inside a span that the handler creates.
    async fn trace(&self);
}

struct LoggingService;

impl Talk for LoggingService {
    async fn quick(&self) {
        info!("quick");
    }

    async fn slow(&self, cx: &Context) -> Option<String> {
        sleep(millis(10)).await;
        warn!("slow");
        cx.trace_id()
    }

    async fn alone(&mut self) {
        sleep(millis(10)).await;
        info!("alone");
    }

    async fn tell(&mut self) {
        info!("tell");
    }

    async fn watch(&self) -> Receiver<u64> {
        Receiver::from_stream(futures_util::stream::iter([Ok(1)]).inspect(|_item| info!("watch")))
    }

    async fn spawn(&self, cx: &Context) {
        cx.spawn(async {
            sleep(millis(10)).await;
            info!("spawn");
        });
    }

    async fn trace(&self) {
        info_span!("own").in_scope(|| info!("trace"));
    }
}

impl LoggingService {
    #[expect(clippy::unused_async, reason = "a job is asynchronous")]
    async fn load(&mut self, _cx: &Context) {
        info!("load");
    }

    async fn save(&mut self, _cx: &Context) {
        sleep(millis(1)).await;
        info!("save");
    }
}

/// The captured log output.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<u8>>>);

impl Write for Log {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Sets the subscriber of this thread.
///
/// While only one subscriber exists, the first thread that reaches a span decides for all threads whether
/// `tracing` enables that span. That thread may run a test without a subscriber, so this function keeps a
/// second subscriber alive.
pub(crate) fn subscribe(subscriber: impl Subscriber + Send + Sync + 'static) -> DefaultGuard {
    static SECOND_SUBSCRIBER: LazyLock<Dispatch> = LazyLock::new(|| Dispatch::new(NoSubscriber::default()));
    LazyLock::force(&SECOND_SUBSCRIBER);
    tracing::subscriber::set_default(subscriber)
}

impl Log {
    fn lines(&self) -> Vec<String> {
        let lines = String::from_utf8(self.0.lock().unwrap().clone()).unwrap();
        lines.lines().filter(|line| line.contains("mesh::logs")).map(str::to_owned).collect()
    }

    /// Logs as JSON from now on.
    fn json(&self) -> DefaultGuard {
        let log = self.clone();
        let lines = fmt().json().with_env_filter(EnvFilter::new("info")).with_writer(move || log.clone());
        subscribe(lines.finish())
    }

    /// Logs warnings from now on, in the CLI's format.
    fn warnings(&self) -> DefaultGuard {
        let log = self.clone();
        let lines = fmt().compact().with_ansi(false).with_env_filter(EnvFilter::new("warn"));
        subscribe(lines.with_writer(move || log.clone()).finish())
    }
}

#[tokio::test(start_paused = true)]
async fn every_line_of_a_service_names_its_call_and_its_trace() {
    let log = Log::default();
    let _logging = log.json();
    let mesh = TestMesh::new();
    let server =
        TalkServer::new(|| LoggingService).started(LoggingService::load).stopping(LoggingService::save);
    // `host_and_guest` starts the serving node `node-0` and the calling node `guest`.
    let [host, guest] = mesh.host_and_guest(|host| host.serve(server)).await;
    let talk = guest.client::<TalkClient>();
    talk.quick().await.unwrap();
    let trace = talk.slow().await.unwrap().unwrap();
    talk.alone().await.unwrap();
    talk.tell().await.unwrap();
    assert_eq!(talk.watch().await.unwrap().collect().await.unwrap(), [1]);
    talk.spawn().await.unwrap();
    sleep(secs(1)).await;
    TestMesh::shut_down([host, guest]).await;

    let lines: Vec<Value> = log.lines().iter().map(|line| serde_json::from_str(line).unwrap()).collect();
    let logged: Vec<_> = lines.iter().map(|line| line["fields"]["message"].as_str().unwrap()).collect();
    assert_eq!(logged, ["load", "quick", "slow", "alone", "tell", "watch", "spawn", "save"]);
    for line in &lines {
        let (logged, span) = (&line["fields"]["message"], &line["span"]);
        assert_eq!(span["service"], "tests.Talk", "{line}");
        assert_eq!(line["spans"].as_array().unwrap().len(), 1, "expected exactly one span: {line}");
        if ["load", "save"].contains(&logged.as_str().unwrap()) {
            assert_eq!((&span["name"], &span["job"]), (&"job".into(), logged), "{line}");
        } else {
            assert_eq!((&span["method"], &span["caller"]), (logged, &"node/guest".into()), "{line}");
            assert_eq!(span["trace"].as_str().unwrap().len(), 32, "{line}");
        }
    }
    assert_eq!(lines[2]["span"]["trace"], trace);
}

#[tokio::test(start_paused = true)]
async fn a_warning_names_its_call_even_if_only_warnings_are_logged() {
    let log = Log::default();
    let _logging = log.warnings();
    let mesh = TestMesh::new();
    let nodes = mesh.host_and_guest(|host| host.serve(TalkServer::new(|| LoggingService))).await;
    let talk = nodes[1].client::<TalkClient>();
    talk.quick().await.unwrap();
    let trace = talk.slow().await.unwrap().unwrap();
    TestMesh::shut_down(nodes).await;
    let lines = log.lines();
    let call = format!("slow service=tests.Talk method=slow caller=node/guest trace={trace}");
    assert!(lines.len() == 1 && lines[0].contains(" call:") && lines[0].ends_with(&call), "{lines:?}");
}

#[tokio::test]
async fn a_line_within_a_trace_names_that_trace_once() {
    let log = Log::default();
    let _logging = log.warnings();
    let parent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-00";
    qmesh::trace::within(parent, qmesh::trace::within(parent, async { warn!("consumed") })).await;
    assert!(
        log.lines()[0].ends_with(" consumed trace=0af7651916cd43dd8448eb211c80319c"),
        "{:?}",
        log.lines()
    );
}

#[tokio::test(start_paused = true)]
async fn application_spans_follow_the_sampling_decision_of_the_call() {
    for (sampling, exported) in [(Sampling::Always, vec!["own", "call"]), (Sampling::Never, Vec::new())] {
        let (mesh, mut spans) = (TestMesh::new(), Spans::default());
        let host = mesh.node("node-0").serve(TalkServer::new(|| LoggingService));
        let nodes = [
            spans.record("host", host, Sampling::Always).start().await.unwrap(),
            spans.record("guest", mesh.node("guest"), sampling).start().await.unwrap(),
        ];
        watch::converged(&nodes, secs(10)).await;
        let layer = tracing_opentelemetry::layer().with_tracer(spans.provider("host").tracer("a program"));
        let layer = layer.with_filter(EnvFilter::new("mesh=info,qmesh::call=info"));
        let exporting = subscribe(tracing_subscriber::registry().with(layer));
        nodes[1].client::<TalkClient>().trace().await.unwrap();
        sleep(secs(1)).await;
        drop(exporting);
        let all = spans.all();
        let names = all.iter().map(|(_, span)| &*span.name);
        let own: Vec<_> = names.filter(|name| ["own", "call"].contains(name)).collect();
        assert_eq!(own, exported, "{sampling:?}");
        if !own.is_empty() {
            // `tree` also checks that all spans are in one trace.
            assert!(spans.tree().iter().any(|line| line.trim() == "host: call"), "{:?}", spans.tree());
        }
        TestMesh::shut_down(nodes).await;
    }
}
