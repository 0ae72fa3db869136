//! `qmesh contract export`: writes the contracts of running services to a lock file.

use std::{path::PathBuf, process::ExitCode};

use anyhow::Context as _;
use qmesh_schema::{Contract, Lock};
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::{self, OutputFormat, Shade, Table, TableCell, notice},
};
use serde::Serialize;

use super::{
    lock_file::{self, Guard},
    running::{self, ServiceSelection},
};
use crate::connect::Target;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The services to export, for example shop.Cart (default: all running services). Other contracts stay in
    /// the file.
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    /// The file to create or update.
    #[arg(long, value_name = "FILE", default_value = lock_file::DEFAULT_NAME)]
    lock: PathBuf,
    /// Remove contracts that no node serves. Their field numbers stay reserved.
    #[arg(long)]
    prune: bool,
    #[command(flatten)]
    target: Target,
}

/// The export result for one contract.
#[derive(Serialize)]
struct Exported {
    service: String,
    /// `new`, `changed`, `unchanged`, `removed`, or `kept` for a contract that stays in the file but was not
    /// part of this export.
    state: &'static str,
    /// The methods that only Rust clients can call.
    rust_only: Vec<String>,
}

pub(super) async fn run(args: Args, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let running = running::fetch(&args.target, ServiceSelection::Named(&args.services), output).await?;
    if running.descriptions.is_empty() {
        let problem = Problem::new(Exit::NotSent, "no running service has a contract");
        return Err(problem.hint("start the services, then export them").into());
    }
    let unwritable = || format!("cannot write {}", args.lock.display());
    let file = Guard::new(&args.lock).with_context(unwritable)?;
    let old = lock_file::read_if_present(&args.lock)?.unwrap_or_default();
    let mut new = old.clone();
    for description in &running.descriptions {
        let updated = new.update(std::slice::from_ref(description));
        updated.with_context(|| format!("cannot export {}", description.service))?;
    }
    let is_exported = |name: &str| running.descriptions.iter().any(|description| description.service == name);
    if args.prune {
        new.retain(|name| is_exported(name) || running.services.iter().any(|service| service == name));
    }
    let exported = summary(&old, &new, is_exported)?;
    let breaks = qmesh_schema::check(&old, &new)?;
    if new != old {
        file.replace(&new).with_context(unwritable)?;
    }
    print(&exported, output)?;
    for found in breaks.iter().filter(|found| !found.old_callers.is_empty()) {
        notice(&format!("breaks old callers: {}", super::check::describe_break(found)), output);
    }
    Ok(ExitCode::SUCCESS)
}

fn summary(old: &Lock, new: &Lock, is_exported: impl Fn(&str) -> bool) -> anyhow::Result<Vec<Exported>> {
    let mut exported = Vec::new();
    for description in new.descriptions() {
        let state = match old.description(&description.service) {
            None => "new",
            Some(before) if before != description => "changed",
            Some(_) if is_exported(&description.service) => "unchanged",
            Some(_) => "kept",
        };
        let contract =
            Contract::new(description.clone(), new).with_context(|| description.service.clone())?;
        let rust_only = contract.rust_only().iter().map(|method| method.name.clone()).collect();
        exported.push(Exported { service: description.service.clone(), state, rust_only });
    }
    for removed in old.descriptions().filter(|before| new.description(&before.service).is_none()) {
        exported.push(Exported { service: removed.service.clone(), state: "removed", rust_only: Vec::new() });
    }
    Ok(exported)
}

fn print(exported: &[Exported], output: OutputFormat) -> std::io::Result<()> {
    if output == OutputFormat::Json {
        return output::json(&exported);
    }
    let mut table = Table::new(["SERVICE", "STATE", "RUST ONLY"]);
    for Exported { service, state, rust_only } in exported {
        table.row([
            TableCell::new(service.clone(), Shade::Name),
            TableCell::new((*state).to_owned(), Shade::Plain),
            TableCell::new(rust_only.join(", "), Shade::Warning),
        ]);
    }
    table.print()
}
