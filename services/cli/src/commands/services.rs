//! `qmesh services`: lists the services of the mesh with their nodes, or the methods of one
//! service.

use std::{process::ExitCode, time::Duration};

use qmesh::{ControlClient, ControlError, MethodInfo, ServiceInfo};
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::{self, OutputFormat, Shade, Table, TableCell, faint},
    text,
};

use crate::{
    connect::Target,
    parse::names::{self, Match},
};

/// Arguments of `qmesh services`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// List the methods of this service, for example echo.Echo.
    #[arg(value_name = "SERVICE")]
    service: Option<String>,
    #[command(flatten)]
    target: Target,
}

/// How long to wait for the description of a service.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for a service that the node does not know yet.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(1);

/// Lists the services, or the methods of one.
///
/// # Errors
/// No node responds, or no node serves the service.
pub(crate) async fn run(args: Args, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let client = args.target.connect().await?;
    match &args.service {
        Some(service) => methods(client, service, output).await?,
        None => services(client, output).await?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn services(mut client: ControlClient, output: OutputFormat) -> anyhow::Result<()> {
    let services = client.services().await;
    let connected_node = client.node().to_owned();
    client.close().await;
    let services = services?;
    if output == OutputFormat::Json {
        return Ok(output::json(&services)?);
    }
    if services.is_empty() {
        return Ok(output::line("no node serves anything; start one that does: qmesh serve echo.Echo")?);
    }
    let mut table = Table::new(["SERVICE", "NODES", "VERSION"]).droppable(&["VERSION"]);
    for service in &services {
        table.row([
            TableCell::new(service.name.clone(), Shade::Name),
            TableCell::new(nodes(service), Shade::Plain),
            TableCell::new(service.versions.join(", "), Shade::Plain),
        ]);
    }
    table.print()?;
    Ok(output::line(faint(&format!("\nas seen by node {connected_node}")))?)
}

/// The error for a service name that no node serves.
#[derive(Debug)]
pub(crate) struct UnknownService {
    /// The names of the known services, joined for display.
    pub(crate) known: String,
    /// The most similar known name.
    pub(crate) similar: Option<String>,
}

/// Resolves the service name that the user typed to the service's full name.
///
/// # Errors
/// The outer error means that the node does not respond. The inner error means that no node serves the
/// service.
pub(crate) async fn find(
    client: &mut ControlClient,
    typed: &str,
) -> Result<Result<String, UnknownService>, ControlError> {
    let services = client.services().await?;
    let known = || services.iter().map(|known| known.name.as_str());
    let similar = match names::find(typed, known()) {
        Match::Same(name) => return Ok(Ok(name.to_owned())),
        Match::Close(name) => Some(name.to_owned()),
        Match::None => None,
    };
    Ok(Err(UnknownService { known: names::join(known()), similar }))
}

async fn methods(mut client: ControlClient, typed: &str, output: OutputFormat) -> anyhow::Result<()> {
    let (service, time_limit) = match find(&mut client, typed).await? {
        Ok(name) => (name, DESCRIBE_TIMEOUT),
        Err(missing) if missing.similar.is_some() => {
            return Err(missing.typo_error(typed, Exit::NotSent).into());
        }
        Err(_) => (typed.to_owned(), DISCOVERY_TIMEOUT),
    };
    let described = client.methods(&service, time_limit).await;
    client.close().await;
    let methods = described?.map_err(Problem::from)?;
    if output == OutputFormat::Json {
        return Ok(output::json(&methods)?);
    }
    let mut table = Table::new(["METHOD", "STREAMS", ""]);
    for method in &methods {
        table.row([
            TableCell::new(method.signature.clone(), Shade::Name),
            TableCell::new(streams(method).to_owned(), Shade::Plain),
            TableCell::new(if method.one_way { "no answer" } else { "" }.to_owned(), Shade::Faint),
        ]);
    }
    table.print()?;
    if is_http(methods.iter().map(|method| &method.signature)) {
        output::line(format!(
            "\n{service} is an HTTP service\n{}",
            text::with_program_name(&http_hint(&service))
        ))?;
    } else if methods.iter().any(|method| is_untyped(&method.signature)) {
        output::line(text::with_program_name(&format!(
            "\nFor the types, run `qmesh contract show {service}`."
        )))?;
    }
    Ok(())
}

/// Whether a signature has `_` in place of types. Python and Node.js services have such signatures.
pub(crate) fn is_untyped(signature: &str) -> bool {
    [": _", " -> _", "<_>"].iter().any(|placeholder| signature.contains(placeholder))
}

/// Whether these are the signatures of an HTTP service, which has one method per verb, and `other` for the rest.
pub(crate) fn is_http<'a>(mut signatures: impl Iterator<Item = &'a String>) -> bool {
    signatures.any(|signature| signature == "other(request: HttpRequest) -> HttpResponse")
}

/// The error for a command that needs a contract, but was given an HTTP service.
pub(crate) fn http_error(service: &str) -> Problem {
    Problem::usage(format!(
        "{service} is an HTTP service, which has no contract and takes only HTTP requests"
    ))
    .hint(http_hint(service))
}

fn http_hint(service: &str) -> String {
    format!(
        "open a port: qmesh forward {service} --port 9000\nthen send a request: curl http://127.0.0.1:9000/"
    )
}

// === impl UnknownService ===

impl UnknownService {
    /// The error for a likely typo of a known name.
    pub(crate) fn typo_error(&self, typed: &str, exit: Exit) -> Problem {
        Problem::new(exit, format!("no node serves {typed}{}", self.did_you_mean()))
            .hint(format!("known services: {}", self.known))
    }

    /// Returns a one-line description.
    pub(crate) fn describe(&self, typed: &str) -> String {
        format!("no node serves {typed} now; known services: {}{}", self.known, self.did_you_mean())
    }

    fn did_you_mean(&self) -> String {
        names::did_you_mean(self.similar.as_deref().map_or(Match::None, Match::Close))
    }
}

/// The direction of the streams, as the service sees it.
const fn streams(method: &MethodInfo) -> &'static str {
    match (method.upload, method.download) {
        (false, false) => "",
        (true, false) => "in",
        (false, true) => "out",
        (true, true) => "in, out",
    }
}

/// Lists the nodes that serve the service, including those still warming up.
fn nodes(service: &ServiceInfo) -> String {
    let warming = service.warming.iter().map(|node| format!("{node} (warming up)"));
    service.nodes.iter().cloned().chain(warming).collect::<Vec<_>>().join(", ")
}
