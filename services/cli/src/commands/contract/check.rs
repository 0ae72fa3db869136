//! `qmesh contract check`: reports which contract changes break which callers.

use std::{path::PathBuf, process::ExitCode};

use qmesh_schema::{Break, Client};
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::{self, OutputFormat, Shade, Table, TableCell},
    text,
};

use super::{
    lock_file,
    running::{self, ServiceSelection},
};
use crate::{connect::Target, parse::names};

#[derive(Debug, clap::Args)]
#[command(after_help = "The exit code is 1 if a change breaks old callers.")]
pub(super) struct Args {
    /// The lock file that existing callers were built against.
    #[arg(value_name = "OLD", default_value = lock_file::DEFAULT_NAME)]
    old: PathBuf,
    /// The lock file with the changes (default: the running mesh).
    #[arg(value_name = "NEW")]
    new: Option<PathBuf>,
    /// Check only this service. May be repeated.
    #[arg(long = "service", value_name = "SERVICE")]
    services: Vec<String>,
    /// Also fail if new callers break when they call the old service.
    #[arg(long)]
    both_ways: bool,
    #[command(flatten)]
    target: Target,
}

pub(super) async fn run(args: Args, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let mut old = lock_file::read(&args.old)?;
    let mut checked: Vec<_> = old.descriptions().map(|description| description.service.clone()).collect();
    if let Some(unknown) = args.services.iter().find(|service| !checked.contains(service)) {
        let problem = Problem::usage(format!("{} has no contract {unknown}", args.old.display()));
        return Err(problem
            .hint(format!("it has {}", names::join(checked.iter().map(String::as_str))))
            .into());
    }
    let is_checked =
        |name: &str| args.services.is_empty() || args.services.iter().any(|service| service == name);
    checked.retain(|name| is_checked(name));
    old.retain(is_checked);
    let mut new = if let Some(path) = &args.new {
        lock_file::read(path)?
    } else {
        // Start from the old lock file, so that the running contracts get the field numbers that an export
        // would assign.
        let (mut new, running) =
            (old.clone(), running::fetch(&args.target, ServiceSelection::IfRunning(&checked), output).await?);
        new.retain(|_| false);
        new.update(&running.descriptions)?;
        new
    };
    new.retain(is_checked);
    let mut breaks = qmesh_schema::check(&old, &new)?;
    for removed in breaks
        .iter_mut()
        .filter(|breakage| args.new.is_none() && new.description(&breakage.service).is_none())
    {
        "is served by no node".clone_into(&mut removed.change);
    }
    print(&breaks, checked.len(), output)?;
    let fails = breaks.iter().any(|breakage| args.both_ways || !breakage.old_callers.is_empty());
    Ok(if fails { ExitCode::from(Exit::Failed as u8) } else { ExitCode::SUCCESS })
}

/// Describes a change, and the old callers that it breaks, in one line.
pub(super) fn describe_break(breakage: &Break) -> String {
    format!("{} {} ({})", location(breakage), breakage.change, format_clients(&breakage.old_callers))
}

fn print(breaks: &[Break], contracts: usize, output: OutputFormat) -> std::io::Result<()> {
    if output == OutputFormat::Json {
        return output::json(&breaks);
    }
    let contracts = text::count(contracts, "contract");
    if breaks.is_empty() {
        return output::line(format!("no change in {contracts} breaks a caller"));
    }
    let mut table = Table::new(["WHERE", "CHANGE", "BREAKS OLD CALLERS", "BREAKS NEW CALLERS"]);
    for breakage in breaks {
        table.row([
            TableCell::new(location(breakage), Shade::Name),
            TableCell::new(breakage.change.clone(), Shade::Plain),
            TableCell::new(format_clients(&breakage.old_callers), Shade::Bad),
            TableCell::new(format_clients(&breakage.new_callers), Shade::Warning),
        ]);
    }
    table.print()?;
    output::prose(if breaks.iter().any(|breakage| !breakage.old_callers.is_empty()) {
        "\nold callers break when they call the new service; new callers break when they call the old service"
    } else {
        "\nno old caller breaks: update the services first, and their callers afterwards"
    })
}

fn location(breakage: &Break) -> String {
    format!("{} {}", breakage.service, breakage.place).trim_end().to_owned()
}

fn format_clients(clients: &[Client]) -> String {
    match clients {
        [Client::Rust, Client::Grpc, Client::Json, Client::GraphQl, Client::TypeScript] => "all".to_owned(),
        some => some.iter().map(Client::to_string).collect::<Vec<_>>().join(", "),
    }
}
