//! The handle that `run_with` passes to a program: its settings, its node and its shutdown signal.

use std::{
    env,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use qmesh_transport::{Address, Identity};
use serde::de::DeserializeOwned;
use tokio::sync::SetOnce;

use crate::{
    builder::NodeBuilder,
    call::Cancel,
    console::OpenConsole,
    handle::Node,
    run::{
        Probes,
        args::NodeArgs,
        console,
        hosting::Plan,
        identity::NodeIdentity,
        logs::{LogFormat, Logs},
        parse::names,
        problem::ProgramError,
        reload::Reloader,
        rules,
        settings::Settings,
        terminal,
    },
    telemetry::Telemetry,
};

/// A handle to the program that [`run_with`](crate::run_with) runs. Cheap to clone; all clones refer to the
/// same program.
#[derive(Clone)]
pub struct Program(Arc<Inner>);

struct Inner {
    start: StartParams,
    started: SetOnce<RunningNode>,
    /// Cancelled when shutdown starts.
    end: Arc<Cancel>,
    /// Whether the program's work (the closure passed to `run_with`) has called `draining`.
    opted_in_to_drain: AtomicBool,
}

/// A program's startup parameters.
pub(super) struct StartParams {
    pub(super) args: NodeArgs,
    pub(super) settings: Settings,
    pub(super) telemetry: Telemetry,
    pub(super) probes: Probes,
    pub(super) logs: Logs,
}

/// A program's running node, and the resources tied to it.
struct RunningNode {
    node: Node,
    identity: Identity,
    /// The console stops when this is dropped.
    _console: Mutex<Option<OpenConsole>>,
}

impl Program {
    pub(super) fn new(start: StartParams) -> Self {
        Self(Arc::new(Inner {
            start,
            started: SetOnce::new(),
            end: Arc::default(),
            opted_in_to_drain: AtomicBool::new(false),
        }))
    }

    /// Reads the program's own settings from the named table of the settings file. An environment variable
    /// overrides each field: `QMESH_SHOP_PORT` for `port` in the table `shop`. Fields of type
    /// [`Duration`](std::time::Duration) are written as `"10m"`.
    ///
    /// ```no_run
    /// #[derive(serde::Deserialize)]
    /// struct Shop {
    ///     port: u16,
    ///     #[serde(default)]
    ///     tidy_every: std::time::Duration,
    /// }
    ///
    /// # fn read(program: &qmesh::Program) -> qmesh::ProgramResult {
    /// let shop: Shop = program.settings("shop")?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Fails if a value is missing or invalid, or if the table has an unknown key. The error names the file,
    /// the line and the key.
    pub fn settings<T: DeserializeOwned>(&self, table: &str) -> Result<T, ProgramError> {
        self.0.start.settings.program_settings(table)
    }

    /// Starts the program's node with the configured settings and the services that `serve` adds.
    ///
    /// # Errors
    /// Fails if a setting is invalid, if the node cannot start, or if the program has already started a node.
    pub async fn start(&self, serve: impl FnOnce(NodeBuilder) -> NodeBuilder) -> Result<Node, ProgramError> {
        let already_started = || {
            ProgramError::failed("a program can start only one node")
                .hint("serve all services in one call of `Program::start`")
        };
        if self.0.started.initialized() {
            return Err(already_started());
        }
        let StartParams { args, telemetry, probes, .. } = &self.0.start;
        let console = args.console.checked()?;
        let rules = args.authorize.as_deref().map(rules::read).transpose()?;
        let NodeIdentity { identity, name: certificate_name } = args.identity.of_node()?;
        let mut hosting = args.hosting.clone();
        if args.mdns {
            hosting.listen_in_the_network();
        }
        if let Some(changed) = args.name.as_ref().and_then(names::Name::notice) {
            tracing::warn!(target: "qmesh::run", "{changed}");
        }
        let chosen_name = args.name.as_ref().map(|name| name.as_str().to_owned()).or(certificate_name);
        let plan = Plan {
            is_numbered: chosen_name.is_none(),
            name: &chosen_name.unwrap_or_else(program_name),
            identity: &identity,
            data_dir: &args.identity.data_dir.path,
            hosting: &hosting,
            mdns: args.mdns,
            rules: rules.as_ref(),
            telemetry,
            probes,
        };
        let node = plan.start(serve).await?;
        let console = console::open(console, &node)?;
        let (mesh, url) = (identity.mesh().to_owned(), console.as_ref().map(OpenConsole::url));
        let started = RunningNode { node: node.clone(), identity, _console: Mutex::new(console) };
        self.0.started.set(started).map_err(|_another| already_started())?;
        announce(&node, &mesh, url.as_deref(), args);
        Ok(node)
    }

    /// Resolves when a signal starts the shutdown. Work that has called this method may then run for up to
    /// the [drain timeout](crate::Config::drain_timeout), and can still call other services. Other work is
    /// dropped as soon as the node's calls have finished.
    ///
    /// ```ignore
    /// axum::serve(listener, pages).with_graceful_shutdown(program.draining()).await?;
    /// ```
    pub fn draining(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        self.0.opted_in_to_drain.store(true, Relaxed);
        let end = Arc::clone(&self.0.end);
        async move { end.cancelled().await }
    }

    /// Waits until [`start`](Self::start) has succeeded, and returns the node. Use it in work that runs
    /// concurrently with `start`.
    pub async fn started(&self) -> Node {
        self.0.started.wait().await.node.clone()
    }

    /// The parsed command line, including the values from the environment and the settings file.
    pub(super) fn matches(&self) -> &clap::ArgMatches {
        &self.0.start.settings.matches
    }

    /// Signals shutdown to the work. Returns whether the work opted in to draining.
    pub(super) fn end(&self) -> bool {
        self.0.end.cancel();
        self.0.opted_in_to_drain.load(Relaxed)
    }

    /// The node, if it has started.
    pub(super) fn node(&self) -> Option<&Node> {
        self.0.started.get().map(|started| &started.node)
    }

    /// Waits until the node has started, and returns its settings reloader.
    pub(super) async fn reloader(&self) -> Reloader {
        let RunningNode { node, identity, .. } = self.0.started.wait().await;
        let StartParams { settings, logs, .. } = &self.0.start;
        Reloader {
            settings: settings.clone(),
            node: node.clone(),
            identity: identity.clone(),
            logs: logs.clone(),
        }
    }
}

/// The executable's name, normalized to a valid node name.
pub(super) fn program_name() -> String {
    let file = env::args_os().next();
    let stem = file.as_deref().and_then(|file| Path::new(file).file_stem());
    let name = stem.and_then(|stem| names::to_node_name(&stem.to_string_lossy()).ok());
    name.unwrap_or_else(|| "node".to_owned())
}

/// Prints that the node is running, with its addresses.
fn announce(node: &Node, mesh: &str, console: Option<&str>, args: &NodeArgs) {
    // With JSON logs, log the text instead of printing it, because a log collector expects only JSON on
    // standard error.
    let say = |text: &str| match args.log_format {
        LogFormat::Text => terminal::say(text),
        LogFormat::Json => tracing::info!(target: "qmesh::run", "{text}"),
    };
    let addresses: Vec<_> = node.addresses().iter().map(Address::to_string).collect();
    let separator = if args.log_format == LogFormat::Text { ",\n  " } else { ", " };
    say(&format!("node {} is running at {}, in mesh {mesh}", node.name(), addresses.join(separator)));
    if let Some(console) = console {
        say(&format!("console: {console}"));
    }
    if let Some(metrics) = args.hosting.metrics {
        say(&format!("metrics: {}", metrics.url("metrics")));
    }
}

impl_debug!(Program, it => { node: it.node() });
