//! Calls a workflow's two services: its runs, and the companion that reads their store.

use std::collections::{BTreeMap, BTreeSet};

use qmesh::{CallError, Status, calls::ServiceError, diagnostics::ControlClient};
use qmesh_terminal::exit::{Exit, Problem};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Map, Value, json};

use crate::{
    commands::state,
    connect::{EndOfHeading, Target, identity::client_identity},
    stock_calls::{TIMEOUTS, connect_to_server},
};

/// The start of the companion's name.
const ADMIN_PREFIX: &str = "workflow.";

#[derive(Debug, clap::Args)]
pub(super) struct Workflow {
    /// The workflow, for example shop.Order.
    #[arg(value_name = "WORKFLOW")]
    name: String,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    _end: EndOfHeading,
}

/// A connection to a node that serves the workflow.
pub(super) struct Connection {
    pub(super) client: ControlClient,
    pub(super) workflow: String,
}

/// A run, as all commands print it in JSON.
#[derive(Serialize)]
pub(super) struct Run {
    pub(super) workflow: String,
    pub(super) id: String,
    #[serde(flatten)]
    pub(super) info: Info,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Info {
    pub(super) status: String,
    pub(super) detail: String,
    pub(super) version: u32,
    pub(super) started_ms: u64,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) attributes: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) untaken_signals: BTreeMap<String, u32>,
    #[serde(flatten)]
    pub(super) rest: Map<String, Value>,
}

#[derive(Deserialize)]
struct Listed {
    id: String,
    run: Info,
}

#[derive(Deserialize)]
struct Found {
    runs: Vec<Listed>,
    next: Option<String>,
}

// === impl Connection ===

impl Connection {
    pub(super) async fn open(Workflow { name, target, .. }: &Workflow) -> anyhow::Result<Self> {
        Self::to(name, target).await
    }

    pub(super) async fn to(workflow: &str, target: &Target) -> anyhow::Result<Self> {
        let (caller, admin) = (client_identity(&target.identity)?, format!("{ADMIN_PREFIX}{workflow}"));
        let error = match Box::pin(connect_to_server(target, &caller, &admin, "cargo run")).await {
            Ok(client) => return Ok(Self { client, workflow: workflow.to_owned() }),
            Err(error) => error,
        };
        let known = Box::pin(served(target)).await?;
        if known.iter().any(|it| it == workflow) {
            return Err(error);
        }
        let problem = Problem::new(Exit::NotSent, format!("no node serves the workflow {workflow}"));
        Err(problem.hint(format!("known workflows: {}", known.join(", "))).into())
    }

    pub(super) fn admin(&self) -> String {
        format!("{ADMIN_PREFIX}{}", self.workflow)
    }

    /// The next runs by id. The last page is empty.
    pub(super) async fn list(
        &mut self,
        status: Option<&str>,
        after: Option<&str>,
    ) -> Result<Vec<Run>, Problem> {
        let page: Vec<Listed> = self.call_admin("list", json!({ "status": status, "after": after })).await?;
        Ok(self.runs(page))
    }

    /// The next matches by id, and the id after which the search continues, unless it has ended.
    pub(super) async fn search(
        &mut self,
        filter: &Value,
        after: Option<&str>,
    ) -> Result<(Vec<Run>, Option<String>), Problem> {
        let found: Found = self.call_admin("search", json!({ "filter": filter, "after": after })).await?;
        Ok((self.runs(found.runs), found.next))
    }

    fn runs(&self, page: Vec<Listed>) -> Vec<Run> {
        let run = |Listed { id, run: mut info }| {
            // A list lacks these, and null would pass for their value.
            info.rest.retain(|name, _| name != "progress" && name != "output");
            Run { workflow: self.workflow.clone(), id, info }
        };
        page.into_iter().map(run).collect()
    }

    pub(super) async fn call_admin<T: DeserializeOwned>(
        &mut self,
        method: &str,
        arguments: Value,
    ) -> Result<T, Problem> {
        self.client.set_key(None);
        self.call(&self.admin(), method, arguments).await
    }

    pub(super) async fn call_run(
        &mut self,
        id: &str,
        method: &str,
        arguments: Value,
    ) -> Result<Run, Problem> {
        self.client.set_key(Some(id.to_owned()));
        let workflow = self.workflow.clone();
        Ok(Run { info: self.call(&workflow, method, arguments).await?, workflow, id: id.to_owned() })
    }

    async fn call<T: DeserializeOwned>(
        &mut self,
        service: &str,
        method: &str,
        arguments: Value,
    ) -> Result<T, Problem> {
        let response = self.client.call(service, method, arguments, TIMEOUTS.answer).await;
        let response = response.map_err(|error| Problem::new(Exit::Unknown, error.to_string()))?;
        let response = response.map_err(problem)?;
        serde_json::from_value(response).map_err(|why| {
            Problem::new(Exit::Failed, format!("the response of {service}/{method} is invalid: {why}"))
        })
    }
}

/// The names of the mesh's workflows.
///
/// # Errors
/// There is none.
pub(super) async fn served(target: &Target) -> anyhow::Result<Vec<String>> {
    let mut client = target.connect().await?;
    let services = BTreeSet::from_iter(client.services().await?.into_iter().map(|service| service.name));
    client.close().await;
    let is_workflow = |name: &&String| services.contains(&format!("{ADMIN_PREFIX}{name}"));
    let workflows = Vec::from_iter(services.iter().filter(is_workflow).cloned());
    if workflows.is_empty() {
        let hint = "start a program with one; if it runs, `qmesh doctor` says what is wrong";
        return Err(Problem::new(Exit::NotSent, "no node serves a workflow").hint(hint).into());
    }
    Ok(workflows)
}

/// A service's error keeps its status code as the fact `code`.
pub(super) fn problem(error: CallError<ServiceError<Value>>) -> Problem {
    let code = match &error {
        CallError::Service(ServiceError(status)) => Status::deserialize(status).ok().map(|it| it.code),
        CallError::Failed(_) => None,
    };
    let problem = state::connection::problem(error);
    if code.is_some() { problem.facts(json!({ "code": code })) } else { problem }
}
