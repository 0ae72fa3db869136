//! `qmesh subject`: prints the caller name of a JWT's subject.

use std::process::ExitCode;

use clap::builder::NonEmptyStringValueParser;
use qmesh_gateway::JwtIssuer;
use qmesh_terminal::output::{self, OutputFormat};
use serde_json::json;

/// Arguments of `qmesh subject`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  qmesh subject system:serviceaccount:shop:web")]
pub(crate) struct Args {
    /// The exact value of the claim `sub`, or of the claim that --jwt-name-claim names.
    #[arg(value_name = "SUBJECT", value_parser = NonEmptyStringValueParser::new())]
    subject: String,
}

/// Prints the name.
///
/// # Errors
/// Standard output cannot be written to.
pub(crate) fn run(Args { subject }: &Args, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let caller = JwtIssuer::caller_of(subject).to_string();
    match output {
        OutputFormat::Json => output::json(&json!({ "subject": subject, "caller": caller }))?,
        OutputFormat::Table => output::line(caller)?,
    }
    Ok(ExitCode::SUCCESS)
}
