//! Checks new code against the journals of earlier runs.

use std::sync::Arc;

use qmesh::{Identity, Node, StartError, files, identity::Authority, net::MemoryNetwork};

use crate::{driver::Driver, execution::Execution, export::Export, server::WorkflowServer};

/// Why a [`replay`] has failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ReplayError {
    /// The code would block this run.
    #[error("the run {id:?} would be blocked: {why}")]
    Blocked {
        /// The id of the run.
        id: String,
        /// The message that the run would show.
        why: String,
    },
    /// The text is no export of this workflow.
    #[error("the export is invalid: {0}")]
    Invalid(String),
    /// The private node, which gives the function its clients, did not start.
    #[error(transparent)]
    Node(#[from] StartError),
}

/// Replays the output of `qmesh workflow export`, and returns its number of runs. No step runs, and no call is made.
///
/// # Errors
/// The function does not match a journal, or the text has no runs of this workflow.
pub async fn replay(server: WorkflowServer, exported: &str) -> Result<usize, ReplayError> {
    let identity = Identity::issued_by(&Authority::ephemeral("replay").map_err(StartError::from)?);
    let node =
        Box::pin(Node::builder("replay").identity(identity).memory(&MemoryNetwork::new(0)).start()).await?;
    let result = replay_on(&node, server, exported).await;
    node.shutdown().await;
    result
}

async fn replay_on(node: &Node, server: WorkflowServer, exported: &str) -> Result<usize, ReplayError> {
    let (settings, mut count) = (Arc::new(server.settings), 0);
    // The program has read the file itself, so the text may begin with a byte order mark.
    let exported = files::decode(exported.as_bytes()).map_err(|why| ReplayError::Invalid(why.to_string()))?;
    for export in Export::parse(&exported) {
        let export = export.map_err(ReplayError::Invalid)?;
        let (history, Export { workflow, id, run, .. }) = (export.history(), export);
        if workflow != *server.name {
            return Err(ReplayError::Invalid(format!(
                "the run {id:?} is of {workflow}, not {}",
                server.name
            )));
        }
        let mut history = history.map_err(|why| ReplayError::Invalid(format!("the run {id:?}: {why}")))?;
        history.journal.unblock(0);
        let execution =
            Arc::new(Execution::new(Arc::clone(&settings), node.into(), &workflow, &id, run, history));
        Driver::replay(&execution, &server.program).finish_replay().await;
        if let Some(why) = execution.inner.lock().blocked.take() {
            return Err(ReplayError::Blocked { id, why });
        }
        count += 1;
    }
    (count > 0).then_some(count).ok_or_else(|| ReplayError::Invalid("it has no runs".to_owned()))
}
