//! Signs a change of the policy, and waits until the nodes obey it.

use std::{process::ExitCode, time::Duration};

use qmesh::{
    diagnostics::ControlClient,
    policy::{Change, ChangeError, ChangeRequest, PolicyStatus, Right},
};
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::{self, OutputFormat},
};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::status::print_nodes;
use crate::{
    connect::operator::{OperatorArgs, SigningKey},
    operator_dir::OperatorDir,
};

/// How long to wait until all nodes obey a changed policy. The nodes that do not are then named.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between queries while a command waits for a policy to spread, or for a drain.
pub(crate) const STATUS_INTERVAL: Duration = Duration::from_millis(100);

const SEE_STATUS: &str = "`qmesh policy status` shows what is in force";

/// A signing key, and a node that takes its changes.
pub(crate) struct Editor {
    pub(super) key: SigningKey,
    pub(super) dir: OperatorDir,
    pub(crate) node: ControlClient,
    /// See [`ChangeRequest`].
    pub(super) replaces: Vec<u64>,
    pub(crate) force: bool,
}

impl Editor {
    /// # Errors
    /// The key cannot be opened, or no node responds.
    pub(crate) async fn connect(mesh: &OperatorArgs) -> anyhow::Result<Self> {
        let (node, key, dir) = mesh.connect_to_change().await?;
        Ok(Self { key, dir, node, replaces: Vec::new(), force: false })
    }

    /// Makes the change, and waits for it to spread. Also returns whether anything has changed.
    ///
    /// # Errors
    /// The change is refused, or the node stops responding.
    pub(crate) async fn change(&mut self, change: Change) -> anyhow::Result<(bool, PolicyStatus)> {
        // A file ends the lockout of a mesh that has lost its state, so the revocations go first.
        if let (Change::Apply(_) | Change::Restore(_), SigningKey::Operator(operator)) = (&change, &self.key)
        {
            for list in self.dir.revocations(operator.credentials()) {
                self.node.revoke(&list).await?;
            }
        }
        let mut request = ChangeRequest::new(self.key.signer(), &change);
        (request.replaces, request.force) = (&self.replaces, self.force);
        let has_changed = self.node.submit_change(request).await.map_err(|error| refusal(&error))?.is_some();
        let deadline = Instant::now() + SPREAD_TIMEOUT;
        loop {
            let status = self.node.policy_status().await?;
            if status.lagging.is_empty() || Instant::now() >= deadline {
                if has_changed && !shows(&status, &change) {
                    let what = "a concurrent change has replaced this one, or conflicts with it";
                    return Err(Problem::new(Exit::Failed, what).hint(SEE_STATUS).into());
                }
                self.dir.record(
                    self.node.node(),
                    &status,
                    matches!(change, Change::Apply(_) | Change::Restore(_) | Change::Undo),
                );
                return Ok((has_changed, status));
            }
            sleep(STATUS_INTERVAL).await;
        }
    }

    /// Makes the change, and prints which nodes obey it.
    ///
    /// # Errors
    /// As [`change`](Self::change).
    pub(crate) async fn change_and_report(
        mut self,
        change: Change,
        output: OutputFormat,
    ) -> anyhow::Result<ExitCode> {
        let (has_changed, status) = self.change(change).await?;
        self.node.close().await;
        report(has_changed, &status, output)?;
        Ok(exit_code(is_everywhere(&status)))
    }
}

pub(crate) fn is_everywhere(status: &PolicyStatus) -> bool {
    status.lagging.is_empty() && status.too_old.is_empty()
}

pub(crate) fn exit_code(is_success: bool) -> ExitCode {
    if is_success { ExitCode::SUCCESS } else { ExitCode::from(Exit::Failed as u8) }
}

fn refusal(error: &ChangeError) -> Problem {
    let problem = Problem::new(Exit::Failed, error.to_string());
    match error {
        ChangeError::Unsafe(_) => problem.hint("nothing was changed; if you mean it, add --force"),
        ChangeError::NotGranted(Right::Policy) => {
            problem.hint("the right to roll out suffices for `qmesh canary start`")
        }
        ChangeError::NotGranted(_) => problem,
        ChangeError::Unseen { .. } => {
            problem.hint("nothing was changed; `qmesh policy diff FILE` compares yours with it")
        }
        _ => problem.hint(SEE_STATUS),
    }
}

/// Whether no concurrent change has overridden this one.
fn shows(status: &PolicyStatus, change: &Change) -> bool {
    match change {
        Change::Apply(policy) => status.source == policy.source(),
        Change::Drain(drained) => status.drained.contains(drained),
        Change::Undrain(drained) => !status.drained.contains(drained),
        _ => true,
    }
}

pub(super) fn to_json(has_changed: bool, status: &PolicyStatus) -> serde_json::Value {
    let mut report = json!(status);
    (report["changed"], report["minority"]) = (has_changed.into(), status.is_minority().into());
    report
}

/// Prints the result of a change.
///
/// # Errors
/// Standard output cannot be written to.
pub(crate) fn report(has_changed: bool, status: &PolicyStatus, output: OutputFormat) -> anyhow::Result<()> {
    if output == OutputFormat::Json {
        return Ok(output::json(&to_json(has_changed, status))?);
    }
    if !has_changed {
        output::line("nothing has changed")?;
    }
    print_nodes(status)
}
