//! A connection to the node that hosts a mailbox. A mailbox trusts only callers connected directly to its
//! node.

use std::time::Duration;

use qmesh::{
    CallError, Failure, Outcome, Receiver,
    calls::{DynamicError, ServiceError, StreamAnswer},
    diagnostics::ControlClient,
    identity::Credentials,
};
use qmesh_services::mailbox::{MailboxError, SERVICE};
use qmesh_terminal::exit::{Exit, Problem};
use serde::{Deserialize as _, de::DeserializeOwned};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::{
    connect::{
        self, Target,
        identity::{NamedIdentity, act_as, client_identity},
    },
    stock_calls::{TIMEOUTS, connect_to_server, describe, open_stream, suggest_start_command},
};

/// The command that runs a node with mailboxes.
const SERVE_COMMAND: &str = "qmesh mailbox serve";
/// Timeout of a call, and also the time limit for following redirects while a mailbox moves between nodes.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// Delay before a mailbox that is moving is queried again.
pub(super) const MOVE_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Flags that select the first node to contact, and the client identity.
#[derive(Debug, clap::Args)]
pub(crate) struct MailboxTarget {
    /// Act as client/NAME, using a certificate from the CA in the data directory (default: cli).
    #[arg(long = "as", value_name = "NAME", conflicts_with = "cert")]
    pub(super) client: Option<String>,
    #[command(flatten)]
    pub(super) target: Target,
}

/// A connection to a node that serves mailboxes.
pub(super) struct MailboxConnection {
    target: Target,
    caller: NamedIdentity,
    client: ControlClient,
}

impl MailboxConnection {
    pub(super) async fn open(MailboxTarget { client, target }: MailboxTarget) -> anyhow::Result<Self> {
        let caller =
            client_identity(&target.identity).map_err(|error| suggest_start_command(error, SERVE_COMMAND))?;
        let caller = act_as(caller, client.as_deref())?;
        let client = Box::pin(connect_to_server(&target, &caller, SERVICE, SERVE_COMMAND)).await?;
        Ok(Self { target, caller, client })
    }

    /// Reconnects after the connection to the node was lost.
    pub(super) async fn reopen(&mut self) -> anyhow::Result<()> {
        self.client = Box::pin(connect_to_server(&self.target, &self.caller, SERVICE, SERVE_COMMAND)).await?;
        Ok(())
    }

    pub(super) fn into_parts(self) -> (Target, NamedIdentity, ControlClient) {
        (self.target, self.caller, self.client)
    }

    pub(super) fn credentials(&self) -> anyhow::Result<Credentials> {
        Ok(self.caller.identity.client_credentials(&self.caller.name)?)
    }

    pub(super) async fn call<T: DeserializeOwned>(
        &mut self,
        method: &str,
        arguments: &Value,
    ) -> anyhow::Result<T> {
        let deadline = Instant::now() + CALL_TIMEOUT;
        loop {
            match self.client.call(SERVICE, method, arguments.clone(), CALL_TIMEOUT).await? {
                Ok(response) => return Ok(serde_json::from_value(response)?),
                Err(error) => self.follow_redirect(error, deadline).await?,
            }
        }
    }

    /// Calls a method that takes a stream.
    pub(super) async fn upload<T: DeserializeOwned>(
        &mut self,
        method: &str,
        arguments: &Value,
        items: impl Fn() -> Receiver<Value>,
    ) -> anyhow::Result<T> {
        let (method_info, deadline) =
            (describe(&mut self.client, SERVICE, method).await?, Instant::now() + CALL_TIMEOUT);
        loop {
            match self.client.call_with_streams(&method_info, arguments, Some(items()), TIMEOUTS).await {
                Ok(StreamAnswer::Value(response)) => return Ok(serde_json::from_value(response)?),
                Ok(StreamAnswer::Items(_)) => anyhow::bail!("{SERVICE}/{method} returns a stream"),
                Err(error) => self.follow_redirect(error, deadline).await?,
            }
        }
    }

    /// Calls a method that returns a stream.
    pub(super) async fn download(
        &mut self,
        method: &str,
        arguments: &Value,
    ) -> anyhow::Result<Receiver<Value>> {
        let deadline = Instant::now() + CALL_TIMEOUT;
        loop {
            match open_stream(&mut self.client, SERVICE, method, arguments).await? {
                Ok(items) => return Ok(items),
                Err(error) => self.follow_redirect(error, deadline).await?,
            }
        }
    }

    /// Prepares a retry after a redirect. If `error` says that the mailbox is on another node, connects to
    /// that node. If it says that the mailbox is moving, waits briefly. Returns any other error, and any
    /// error after `deadline`.
    async fn follow_redirect(&mut self, error: DynamicError, deadline: Instant) -> anyhow::Result<()> {
        let error = match error {
            CallError::Failed(failure) => MailboxError::Failed(failure),
            CallError::Service(ServiceError(encoded)) => serde_json::from_value(encoded)?,
        };
        match error {
            MailboxError::Elsewhere(node) if Instant::now() < deadline => {
                let next = Box::pin(connect::to_node_known_by(&mut self.client, &self.caller, &node)).await?;
                std::mem::replace(&mut self.client, next).close().await;
            }
            MailboxError::Moving if Instant::now() < deadline => sleep(MOVE_RETRY_DELAY).await,
            error => return Err(problem(error).into()),
        }
        Ok(())
    }

    pub(super) async fn close(self) {
        self.client.close().await;
    }
}

/// The mailbox's own error, as opposed to a failure in reaching it.
pub(super) fn rejection(problem: &Problem) -> Option<MailboxError> {
    MailboxError::deserialize(problem.fact("mailbox")).ok()
}

/// Whether no retry can succeed.
pub(super) fn is_permanent(problem: &Problem) -> bool {
    let failure = || Failure::deserialize(problem.fact("failure")).ok().map(MailboxError::Failed);
    problem.is_usage() || rejection(problem).or_else(failure).is_some_and(|error| error.is_permanent())
}

pub(super) fn problem(error: MailboxError) -> Problem {
    let (exit, hint) = match &error {
        MailboxError::Failed(failure) => return failure.clone().into(),
        MailboxError::Invalid(why) => return Problem::usage(why),
        MailboxError::Refused(_) => (
            Exit::NotExecuted,
            "a mailbox belongs to the node or client of its name: act as that client with --as NAME or --cert FILE\n\
             its owner can allow others with `qmesh mailbox set`",
        ),
        MailboxError::Full(_) => {
            (Exit::NotExecuted, "nothing was stored; `qmesh mailbox list` shows the mailboxes")
        }
        // The node that holds the mailbox is unavailable.
        MailboxError::Away(_) => (
            Exit::NotExecuted,
            "start that node, or send with --or-second-node\nif it runs, it has lost its store: see `qmesh doctor`\n\
             if it is lost for good: qmesh mailbox forget NODE",
        ),
        _ if error.outcome() == Outcome::Unknown => {
            (Exit::Unknown, "a send is safe to repeat with the same --id")
        }
        _ => (Exit::NotExecuted, "nothing has changed: a retry is safe"),
    };
    Problem::new(exit, error.to_string()).hint(hint).facts(json!({ "mailbox": error }))
}
