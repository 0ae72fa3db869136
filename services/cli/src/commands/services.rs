//! `qmesh services`: lists the services of the mesh with their nodes, or the methods of one
//! service.

use std::{
    io::{self, IsTerminal as _},
    process::ExitCode,
    time::Duration,
};

use qmesh::{
    __cli::has_placeholder_types,
    diagnostics::{ControlClient, ControlError, MethodInfo, ServiceInfo},
};
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::{self, OutputFormat, Shade, Table, TableCell, faint},
    text,
};

use crate::{
    connect::Target,
    parse::names::{self, Match},
    service_list,
};

/// Arguments of `qmesh services`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// List the methods of this service, for example echo.Echo.
    #[arg(value_name = "SERVICE")]
    service: Option<String>,
    /// Also list qmesh's internal services. JSON output always does.
    #[arg(long, conflicts_with = "service")]
    internal: bool,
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
        None => services(client, args.internal, output).await?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn services(
    mut client: ControlClient,
    shows_internal: bool,
    output: OutputFormat,
) -> anyhow::Result<()> {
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
    let (internal, own): (Vec<_>, Vec<_>) = services.iter().partition(|service| service.internal);
    let (unfolded, folded): (Vec<_>, Vec<_>) = internal.into_iter().partition(|service| {
        shows_internal || own.is_empty() || service.nodes.is_empty() || !service.warming.is_empty()
    });
    for service in own.into_iter().chain(unfolded) {
        table.row([
            TableCell::new(service.name.clone(), Shade::Name),
            TableCell::new(nodes(service), Shade::Plain),
            TableCell::new(service.versions.join(", "), Shade::Plain),
        ]);
    }
    table.print()?;
    if !folded.is_empty() {
        let names: Vec<_> = folded.iter().map(|service| service.name.as_str()).collect();
        let count = text::count(names.len(), "internal service");
        // Scripts search this output for the name of a service.
        let listed =
            if io::stdout().is_terminal() { service_list::packages(&names) } else { names.join(", ") };
        output::prose(faint(&format!("+ {count} (see --internal): {listed}")))?;
    }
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
    let known =
        if services.is_empty() { "none".to_owned() } else { service_list::in_brief(known(), &services) };
    Ok(Err(UnknownService { known, similar }))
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
    } else if methods.iter().any(|method| has_placeholder_types(&method.signature, method.one_way)) {
        output::line(text::with_program_name(&format!(
            "\nFor the types, run `qmesh contract show {service}`."
        )))?;
    }
    Ok(())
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
