//! `qmesh inspect`: shows the views of any service, and runs their actions.

mod action;
pub(super) mod print;

use std::{process::ExitCode, time::Duration};

use qmesh::{
    CallError, Code, Json, Status,
    diagnostics::ControlClient,
    inspect::{Inspected, Request, View},
};
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::{self, OutputFormat},
    text,
};
use serde_json::json;
use tokio::time::timeout;

use crate::connect::{
    self, Target,
    identity::{NamedIdentity, act_as, client_identity},
};

/// Timeout for a direct connection to the instance. After it, the first node forwards the calls.
const DIRECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for a view.
const VIEW_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for an action.
const ACTION_TIMEOUT: Duration = Duration::from_secs(60);

/// Arguments of `qmesh inspect`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  qmesh inspect
  qmesh inspect shop.Cart entity ada
  qmesh inspect shop.Pantry --run restock --row tea --set count=20")]
pub(crate) struct Args {
    /// The service, or the title of its page in the console (default: list them).
    service: Option<String>,
    /// The view, as the column OPEN of another view names it.
    view: Vec<String>,
    /// The node whose instance to ask. If instances differ, an action needs it.
    #[arg(long, value_name = "NODE", requires = "service")]
    instance: Option<String>,
    /// Show only the rows that match this text.
    #[arg(long, value_name = "TEXT", requires = "service")]
    search: Option<String>,
    /// Show a later page of a table. The previous page prints the value.
    #[arg(long, value_name = "TABLE=CURSOR", value_parser = crate::parse::pairs::parse_pair, requires = "service")]
    after: Vec<(String, String)>,
    #[command(flatten)]
    action: action::ActionArgs,
    /// Act as client/NAME, using a certificate from the CA in the data directory (default: cli).
    #[arg(long = "as", value_name = "NAME", conflicts_with = "cert")]
    client: Option<String>,
    #[command(flatten)]
    target: Target,
}

/// One instance of a service.
struct Instance<'a> {
    client: &'a mut ControlClient,
    node: &'a str,
    service: &'a str,
}

/// Lists the services, prints a view, or runs an action.
///
/// # Errors
/// No node responds, the view or action does not exist, or its call fails.
pub(crate) async fn run(args: Args, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let caller = act_as(client_identity(&args.target.identity)?, args.client.as_deref())?;
    let mut client = args.target.connect_as(&caller).await?;
    let services = client.inspected().await?;
    match &args.service {
        Some(name) => Box::pin(open(&mut client, &caller, find(&services, name)?, &args, output)).await?,
        None if output == OutputFormat::Json => output::json(&services)?,
        None => print::services(&services)?,
    }
    client.close().await;
    Ok(ExitCode::SUCCESS)
}

fn find<'a>(services: &'a [Inspected], name: &str) -> Result<&'a Inspected, Problem> {
    if let Some(exact) = services.iter().find(|it| it.service == name) {
        return Ok(exact);
    }
    let is_meant = |it: &&Inspected| it.subject == name || it.inspection.title.eq_ignore_ascii_case(name);
    match &Vec::from_iter(services.iter().filter(is_meant))[..] {
        [only] => Ok(only),
        [] => Err(Problem::new(Exit::NotSent, format!("no node that responds offers views of {name}"))
            .hint(text::with_program_name("`qmesh inspect` lists the services that have views"))),
        several => {
            let names = Vec::from_iter(several.iter().map(|it| &*it.service)).join(", ");
            Err(Problem::usage(format!("{name} can mean several services"))
                .hint(format!("name one of {names}")))
        }
    }
}

async fn open(
    client: &mut ControlClient,
    caller: &NamedIdentity,
    found: &Inspected,
    args: &Args,
    output: OutputFormat,
) -> anyhow::Result<()> {
    let Inspected { service, nodes, inspection, .. } = found;
    let choose = format!("--instance selects one of {}", nodes.join(", "));
    let connected = nodes.iter().find(|node| inspection.is_shared && *node == client.node());
    let wanted = args.instance.as_ref().or(connected);
    let Some(node) = nodes.iter().find(|node| wanted.is_none_or(|it| it == *node)) else {
        return Err(Problem::usage(format!("no instance of {service} that responds has this name"))
            .hint(choose)
            .into());
    };
    if args.instance.is_none() && !inspection.is_shared && nodes.len() > 1 {
        if args.action.run.is_some() {
            return Err(Problem::usage(format!("{service} has several instances")).hint(choose).into());
        }
        output::notice(&format!("this is the instance on {node}; {choose}"), output);
    }
    // A service may trust only a certificate that it has verified itself.
    if args.target.node.is_none()
        && client.node() != node
        && let Ok(Ok(direct)) = timeout(DIRECT_TIMEOUT, connect::to_node_known_by(client, caller, node)).await
    {
        *client = direct;
    }
    let (mut instance, mut request) = (Instance { client, node, service }, Request::new(&args.view));
    (request.search, request.after) =
        (args.search.clone().unwrap_or_default(), args.after.iter().cloned().collect());
    let mut view = instance.view(&request).await?;
    let is_searchable = view.tables.iter().any(|table| table.is_searchable);
    if args.search.is_some() && !is_searchable {
        return Err(Problem::usage("this view cannot be searched").hint("leave out --search").into());
    }
    if let Some(title) = request.after.keys().find(|title| view.tables.iter().all(|it| it.title != **title)) {
        return Err(Problem::usage(format!("--after: this view has no table {title:?}")).into());
    }
    let Some(label) = &args.action.run else {
        return Ok(if output == OutputFormat::Json { output::json(&view) } else { print::view(&view) }?);
    };
    // The row may be on a later page.
    if let Some(row) =
        args.action.row.as_ref().filter(|_| is_searchable && args.action.offered(&view).is_empty())
    {
        request.search.clone_from(row);
        request.after.clear();
        view = instance.view(&request).await?;
    }
    let action = args.action.find(&view, label)?;
    let reply = instance.call(&action.method, &args.action.arguments(action)?, ACTION_TIMEOUT).await?;
    Ok(if output == OutputFormat::Json { output::json(&reply) } else { print::reply(action, &reply) }?)
}

impl Instance<'_> {
    async fn view(&mut self, request: &Request) -> anyhow::Result<View> {
        let reply = self.call("inspect", &json!({ "request": request }).to_string(), VIEW_TIMEOUT).await?;
        serde_json::from_str(reply.as_str())
            .map_err(|error| anyhow::anyhow!("{}/inspect must return a View: {error}", self.service))
    }

    async fn call(&mut self, method: &str, arguments: &str, timeout: Duration) -> anyhow::Result<Json> {
        let reply = self.client.call_at(self.node, self.service, method, arguments.parse()?, timeout).await;
        let reply = reply.map_err(|error| Problem::new(Exit::Unknown, error.to_string()))?;
        Ok(reply.map_err(|error| match error {
            CallError::Failed(failure) => failure.into(),
            CallError::Service(error) => {
                let status = serde_json::from_str::<Status>(error.0.as_str());
                let may_have_run = matches!(
                    status,
                    Ok(Status { code: Code::Unavailable | Code::Unknown | Code::DeadlineExceeded, .. })
                );
                let what = status.map_or_else(|_| error.to_string(), |status| status.message);
                Problem::new(if may_have_run { Exit::Unknown } else { Exit::ServiceError }, what)
                    .service_error(error.0)
            }
        })?)
    }
}
