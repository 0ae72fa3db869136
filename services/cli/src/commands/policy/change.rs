//! Signs a change of the policy, and waits until the nodes obey it.

use std::{process::ExitCode, time::Duration};

use qmesh::{
    Authority, ControlClient,
    policy::{Change, PolicyStatus},
};
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::{self, OutputFormat},
};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::status::print_nodes;
use crate::{connect::authority::MeshArgs, operator_dir::OperatorDir};

/// How long to wait until all nodes obey a changed policy. The nodes that do not are then named.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between queries while a command waits for a policy to spread, or for a drain.
pub(crate) const STATUS_INTERVAL: Duration = Duration::from_millis(100);

/// The root CA, and a node that takes its changes.
pub(crate) struct Editor {
    authority: Authority,
    dir: OperatorDir,
    pub(crate) node: ControlClient,
}

impl Editor {
    /// # Errors
    /// The CA cannot be opened, or no node responds.
    pub(crate) async fn connect(mesh: &MeshArgs) -> anyhow::Result<Self> {
        let authority = mesh.authority.open()?;
        let dir = OperatorDir::new(&mesh.authority.dir(), authority.mesh());
        Ok(Self { node: mesh.connect(&authority).await?, authority, dir })
    }

    /// Makes the change, and waits for it to spread. Also returns whether anything has changed.
    ///
    /// # Errors
    /// The change is refused, or the node stops responding.
    pub(crate) async fn change(&mut self, change: Change) -> anyhow::Result<(bool, PolicyStatus)> {
        let check = "`qmesh policy status` shows what is in force";
        let number = self.node.change_policy(&self.authority, &change).await;
        let number = number.map_err(|error| Problem::new(Exit::Failed, error.to_string()).hint(check))?;
        let deadline = Instant::now() + SPREAD_TIMEOUT;
        loop {
            let status = self.node.policy_status().await?;
            if status.lagging.is_empty() || Instant::now() >= deadline {
                if number.is_some_and(|number| !shows(&status, &change, number)) {
                    let what = "a concurrent change has replaced this one: run the command again";
                    return Err(Problem::new(Exit::Failed, what).hint(check).into());
                }
                self.dir.record(self.node.node(), &status, matches!(change, Change::Apply(_)));
                return Ok((number.is_some(), status));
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
        let is_everywhere = status.lagging.is_empty() && status.too_old.is_empty();
        Ok(if is_everywhere { ExitCode::SUCCESS } else { ExitCode::from(Exit::Failed as u8) })
    }
}

/// Whether the change with this number is in force. Concurrent changes may have the same number.
fn shows(status: &PolicyStatus, change: &Change, number: u64) -> bool {
    match change {
        Change::Apply(policy) => status.source == policy.source(),
        Change::Drain(drained) => status.drained.contains(drained),
        Change::Undrain(drained) => !status.drained.contains(drained),
        _ => status.number == number,
    }
}

/// Prints the result of a change.
///
/// # Errors
/// Standard output cannot be written to.
pub(crate) fn report(has_changed: bool, status: &PolicyStatus, output: OutputFormat) -> anyhow::Result<()> {
    if output == OutputFormat::Json {
        let mut report = json!(status);
        report["changed"] = has_changed.into();
        return Ok(output::json(&report)?);
    }
    if !has_changed {
        output::line("nothing has changed")?;
    }
    print_nodes(status)
}
