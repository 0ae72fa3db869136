//! What the mailbox instances report about a node that is being drained.

use std::time::Duration;

use qmesh::{CallError, Reason, calls::DynamicError, diagnostics::ControlClient};
use qmesh_services::mailbox;
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::{self, OutputFormat},
};

/// Timeout for the reports of the mailbox instances.
const OVERVIEW_TIMEOUT: Duration = Duration::from_secs(10);

/// Where the mailboxes of a node are, according to the other instances.
#[derive(PartialEq, Eq)]
pub(super) enum Location {
    /// In the node's file.
    OnNode,
    /// In a shared store, or handed over.
    Elsewhere,
    /// No running instance knows the node.
    Unlisted,
    /// The instances cannot be asked, for this reason.
    Unknown(String),
}

pub(super) async fn locate(node: &mut ControlClient, drained: &str) -> anyhow::Result<Location> {
    if node.services().await?.iter().all(|it| it.name != mailbox::SERVICE) {
        return Ok(Location::Unlisted);
    }
    let reports = match overview(node).await? {
        Ok(reports) => reports,
        Err(why) => return Ok(Location::Unknown(why.to_string())),
    };
    let newest = reports.iter().filter_map(|it| it.members.get(drained)).max();
    Ok(match newest.map(|member| member.standing) {
        Some(mailbox::Standing::Left) => Location::Elsewhere,
        Some(_) => Location::OnNode,
        None if reports.iter().any(|it| it.is_shared == Some(true)) => Location::Elsewhere,
        None if reports.iter().any(|it| it.silent.is_none()) => Location::Unlisted,
        None => Location::Unknown("no mailbox instance has responded".to_owned()),
    })
}

/// Checks that the instances whose cooperation a handover needs respond.
pub(super) async fn check(
    node: &mut ControlClient,
    drained: &str,
    output: OutputFormat,
) -> anyhow::Result<()> {
    let unchecked = |why: &str| {
        Problem::new(Exit::Failed, format!("cannot check that the mailboxes of {drained} can move: {why}"))
            .hint("the rules must let those nodes call mailbox.Mailbox/*")
            .add_hint("--force skips all checks")
    };
    let reports = match overview(node).await? {
        Ok(reports) => reports,
        // Access rules do not restrict a drain, and its wait reveals a handover that fails.
        Err(CallError::Failed(failure)) if failure.reason() == Reason::Refused => {
            output::notice(
                &format!("it is not checked that the mailboxes of {drained} can move: {failure}"),
                output,
            );
            return Ok(());
        }
        Err(why) => return Err(unchecked(&why.to_string()).into()),
    };
    let has_successor = reports.iter().any(|it| it.node != drained && it.silent.is_none());
    if let Some(why) =
        reports.iter().filter(|it| it.node == drained || !has_successor).find_map(|it| it.silent.as_ref())
    {
        return Err(unchecked(why).into());
    }
    Ok(())
}

/// The reports of all mailbox instances, or why the call has failed.
async fn overview(
    node: &mut ControlClient,
) -> anyhow::Result<Result<Vec<mailbox::NodeReport>, DynamicError>> {
    Ok(match node.call(mailbox::SERVICE, "overview", serde_json::json!({}), OVERVIEW_TIMEOUT).await? {
        Ok(overview) => Ok(serde_json::from_value(overview)?),
        Err(why) => Err(why),
    })
}
