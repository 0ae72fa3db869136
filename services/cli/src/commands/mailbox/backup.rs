//! Code shared by `qmesh mailbox export` and `import`: connections to all instances of the mailbox service,
//! the progress bar, and errors.

use std::{collections::BTreeMap, io, time::Duration};

use indicatif::{ProgressBar, ProgressStyle};
use qmesh::{
    CallError, Failure, Outcome, Reason, Receiver,
    calls::{DynamicError, ServiceError, StreamAnswer},
    diagnostics::{ControlClient, MethodInfo, StreamTimes},
};
use qmesh_services::mailbox::{
    self, MailboxError,
    backup::{
        __cli::{Status, Transport, Wanted, Written},
        BackupError, Backups, Contents, SERVICE,
    },
};
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::{self, OutputFormat},
    text,
};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::connection::{MailboxConnection, MailboxTarget, problem};
use crate::{
    connect::{self, Target, identity::NamedIdentity},
    parse::durations,
};

/// Response timeout for an instance.
const TIMEOUTS: StreamTimes = StreamTimes { answer: Duration::from_secs(60), idle: None };

/// Flags for connecting to the instances.
#[derive(Debug, clap::Args)]
pub(crate) struct InstanceArgs {
    /// How long to wait for an unavailable node or a stalled handover (default: 30s).
    #[arg(long, value_name = "DURATION", value_parser = durations::parse_seconds)]
    wait: Option<Duration>,
    #[command(flatten)]
    target: MailboxTarget,
}

/// One connection per instance of the mailbox service, since an instance trusts only callers connected
/// directly to its node.
pub(crate) struct Connections {
    target: Target,
    caller: NamedIdentity,
    /// The open connections, by node name. A connection is dropped when a call on it fails.
    open: BTreeMap<String, ControlClient>,
    /// The methods of the backup service, fetched before the first streaming call.
    methods: Vec<MethodInfo>,
}

/// A progress bar on a terminal. Dropping it removes the bar.
pub(crate) struct ProgressBarGuard(ProgressBar);

impl InstanceArgs {
    pub(crate) fn of(target: &Target) -> Self {
        Self { wait: None, target: MailboxTarget { client: None, target: target.clone() } }
    }

    /// Connects to the mesh. `total` is the number of messages, if it is known.
    pub(crate) async fn open(
        self,
        total: Option<u64>,
        output: OutputFormat,
    ) -> anyhow::Result<(Backups<Connections>, ProgressBarGuard)> {
        let (target, caller, client) = MailboxConnection::open(self.target).await?.into_parts();
        let open = BTreeMap::from([(client.node().to_owned(), client)]);
        let backups = Backups::over(Connections { target, caller, open, methods: Vec::new() });
        let is_drawn = output == OutputFormat::Table && output::is_drawn_on(&io::stderr());
        let bar = if is_drawn { ProgressBar::no_length() } else { ProgressBar::hidden() };
        let style =
            |template| ProgressStyle::with_template(template).map(|style| style.progress_chars("━━─"));
        let with_total = style("{wide_bar:.cyan/8} {human_pos} of {human_len} messages")?;
        bar.set_style(style("{spinner} {human_pos} messages")?);
        bar.tick();
        let bar_handle = bar.clone();
        let backups =
            self.wait.into_iter().fold(backups, Backups::retry_deadline).on_progress(move |progress| {
                if let Some(total) = progress.expected.or(total) {
                    bar_handle.set_length(total.max(progress.done));
                    bar_handle.set_style(with_total.clone());
                }
                bar_handle.set_position(progress.done);
            });
        Ok((backups, ProgressBarGuard(bar)))
    }
}

impl Connections {
    /// Takes an arbitrary connection out of the pool, or opens one if the pool is empty.
    async fn take_any(&mut self) -> Result<ControlClient, MailboxError> {
        match self.open.pop_first() {
            Some((_, client)) => Ok(client),
            None => Box::pin(self.target.connect_as(&self.caller)).await.map_err(unreachable),
        }
    }

    /// Takes the connection to `node` out of the pool, or opens one if the pool has none.
    async fn take(&mut self, node: &str) -> Result<ControlClient, MailboxError> {
        if let Some(client) = self.open.remove(node) {
            return Ok(client);
        }
        let mut any = self.take_any().await?;
        let client =
            Box::pin(connect::to_node_known_by(&mut any, &self.caller, node)).await.map_err(unreachable)?;
        self.put_back(any);
        Ok(client)
    }

    fn put_back(&mut self, client: ControlClient) {
        self.open.insert(client.node().to_owned(), client);
    }

    async fn call_with_streams(
        &mut self,
        node: &str,
        method: &str,
        arguments: Value,
        upload: Option<Receiver<Value>>,
    ) -> Result<StreamAnswer, MailboxError> {
        let mut client = self.take(node).await?;
        if self.methods.is_empty() {
            self.methods = client.methods(SERVICE, TIMEOUTS.answer).await.map_err(unreachable)??;
        }
        let method = self.methods.iter().find(|known| known.name == method).ok_or_else(bad_reply)?;
        let answer =
            client.call_with_streams(method, &arguments, upload, TIMEOUTS).await.map_err(service_error)?;
        self.put_back(client);
        Ok(answer)
    }
}

fn unreachable(why: impl std::fmt::Display) -> MailboxError {
    Failure::new(Outcome::Unknown, Reason::Unreachable, why.to_string()).into()
}

fn bad_reply() -> MailboxError {
    let why = format!("{SERVICE} sent an unexpected response; use the same qmesh version as the node");
    Failure::new(Outcome::Unknown, Reason::BadReply, why).into()
}

fn decode<T: DeserializeOwned>(answer: Value) -> Result<T, MailboxError> {
    serde_json::from_value(answer).map_err(|_other_shape| bad_reply())
}

fn service_error(error: DynamicError) -> MailboxError {
    match error {
        CallError::Failed(failure) => failure.into(),
        CallError::Service(ServiceError(encoded)) => decode(encoded).unwrap_or_else(|bad| bad),
    }
}

/// Builds the error for the user. `resulting_state` describes the state that the failed command leaves
/// behind.
pub(crate) fn explain(error: &BackupError, resulting_state: &str) -> Problem {
    let (exit, hint) = match error {
        // A node that holds mailboxes is unavailable.
        BackupError::Away(_) => {
            (Exit::Failed, Some("start that node; if it is lost for good: qmesh mailbox forget NODE"))
        }
        BackupError::Damaged { line: 1, .. } => (Exit::Failed, Some("decompress a compressed backup first")),
        BackupError::Moved => (Exit::Failed, Some("try again")),
        BackupError::Directory(error) => return problem(error.clone()).add_hint(resulting_state),
        BackupError::Instance { error: MailboxError::Refused(_), .. } => (
            Exit::NotExecuted,
            Some("grant access on each node with `qmesh mailbox serve --owner 'client/NAME=*'`"),
        ),
        BackupError::Instance { error: MailboxError::Full(_), .. } => (
            Exit::Failed,
            Some("consume messages, free disk space, or raise the limits of `qmesh mailbox serve`"),
        ),
        // `Divided`: two nodes disagree about their store or their member list.
        BackupError::Divided(..) | BackupError::HandOver(_) | BackupError::Instance { .. } => {
            (Exit::Failed, Some("`qmesh doctor` says what is wrong"))
        }
        _ => (Exit::Failed, None),
    };
    let problem = Problem::new(exit, error.to_string()).facts(json!({ "node": error.node() }));
    hint.into_iter().fold(problem, Problem::hint).add_hint(resulting_state)
}

/// Summarizes the contents of a backup.
pub(crate) fn summarize(contents: &Contents) -> String {
    let Contents { mailboxes, settings, messages, dead_letters, .. } = *contents;
    let (messages, dead_letters) =
        (text::count(messages, "message"), text::count(dead_letters, "dead letter"));
    let noun = if mailboxes == 1 { "mailbox" } else { "mailboxes" };
    format!("{messages} and {dead_letters} of {mailboxes} {noun}, {settings} with settings")
}

/// Describes the messages missing from a backup.
pub(crate) fn describe_damage(damaged: u64) -> String {
    format!("the backup lacks {} because of damage in the store", text::count(damaged, "message"))
}

// === impl Connections, ProgressBarGuard ===

impl Transport for Connections {
    async fn instances(&mut self) -> Result<BTreeMap<String, bool>, MailboxError> {
        let mut client = self.take_any().await?;
        let services = client.services().await.map_err(unreachable)?;
        self.put_back(client);
        let nodes = |name| {
            services.iter().filter(move |service| service.name == name).flat_map(|service| &service.nodes)
        };
        Ok(nodes(mailbox::SERVICE)
            .map(|node| (node.clone(), nodes(SERVICE).any(|other| other == node)))
            .collect())
    }

    async fn status(&mut self, node: &str, after: Option<String>) -> Result<Status, MailboxError> {
        let mut client = self.take(node).await?;
        let answer =
            client.call(SERVICE, "status", json!({ "node": node, "after": after }), TIMEOUTS.answer).await;
        let status = answer.map_err(unreachable)?.map_err(service_error)?;
        self.put_back(client);
        decode(status)
    }

    async fn export(&mut self, node: &str, wanted: Wanted) -> Result<Receiver<String>, MailboxError> {
        match self.call_with_streams(node, "export", json!({ "node": node, "wanted": wanted }), None).await? {
            // Replace a non-string item with NUL, so that the exported data fails to parse instead of
            // silently lacking a piece.
            StreamAnswer::Items(pieces) => Ok(pieces.map(|piece| match piece {
                Value::String(text) => text,
                _ => "\0".to_owned(),
            })),
            StreamAnswer::Value(_) => Err(bad_reply()),
        }
    }

    async fn import(
        &mut self,
        node: &str,
        run: &str,
        records: Receiver<String>,
    ) -> Result<Written, MailboxError> {
        let (arguments, upload) = (json!({ "node": node, "run": run }), records.map(Value::String));
        match self.call_with_streams(node, "import", arguments, Some(upload)).await? {
            StreamAnswer::Value(written) => decode(written),
            StreamAnswer::Items(_) => Err(bad_reply()),
        }
    }
}

impl Drop for ProgressBarGuard {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}
