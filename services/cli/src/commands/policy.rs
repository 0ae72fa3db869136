//! `qmesh policy`: checks, compares, applies and undoes the mesh's traffic policy.

pub(super) mod change;
mod replace;
pub(super) mod status;

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
};

use clap::Subcommand;
use qmesh::{
    diagnostics::ControlClient,
    files,
    policy::{Change, Policy, Remark},
};
use qmesh_terminal::{
    exit::Problem,
    output::{self, OutputFormat, Shade, notice, shaded},
    text,
};
use serde_json::json;

use crate::connect::operator::OperatorArgs;

/// Arguments of `qmesh policy`.
#[derive(Debug, clap::Args)]
#[command(after_help = "A policy is one TOML file. For example:

  [[limit]]
  callers = [\"client/*\"]
  calls = [\"echo.Echo/*\"]
  per_instance = \"20/s\"

  [service.\"echo.Echo\"]
  timeout = \"2s\"
  canary = { version = \"2.0\" }

Other tables: [[allow]], [[deny]], [[fault]]. Other keys of a service: retries, method, hedge, weights, split, \
testers, ejection.")]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Check a policy file for mistakes, and for names that match nothing in the running mesh.
    Check {
        /// The policy file.
        file: PathBuf,
        /// Check only the file, without a mesh.
        #[arg(long)]
        offline: bool,
        #[command(flatten)]
        target: OperatorArgs,
    },
    /// Show how a file differs from the policy in force. Exits with code 1 if it does.
    Diff {
        /// The policy file.
        file: PathBuf,
        #[command(flatten)]
        target: OperatorArgs,
    },
    /// Put a policy in force, and show what it changes. Exits with code 1 unless all running nodes obey it.
    Apply {
        /// The policy file.
        file: PathBuf,
        #[command(flatten)]
        args: replace::ReplaceArgs,
    },
    /// Show the policy in force, the nodes that obey it, the drains, the canaries and who changed them.
    Status(OperatorArgs),
    /// Restore the policy before the last `apply`.
    Undo(replace::ReplaceArgs),
    /// Restore the policy of a backup, with its drains, aborts and promotions. `qmesh restore` does this if it has the key.
    Restore {
        /// A directory from `qmesh backup`.
        directory: PathBuf,
        #[command(flatten)]
        target: OperatorArgs,
    },
    /// Sign the whole policy again with the root CA, which replaces the signatures of operators.
    Renew(OperatorArgs),
}

/// Runs a `policy` subcommand.
///
/// # Errors
/// The file has a mistake, the CA cannot sign, or no node responds.
pub(crate) async fn run(args: Args, output: OutputFormat) -> anyhow::Result<ExitCode> {
    match args.action {
        Action::Check { file, offline, target } => check(&file, (!offline).then_some(&target), output).await,
        Action::Diff { file, target } => diff(&file, &target, output).await,
        Action::Status(target) => status::run(&target, output).await,
        Action::Apply { file, args } => {
            let policy = read(&file)?;
            let mut editor = change::Editor::connect(&args.mesh).await?;
            let warnings = review(&mut editor.node, &file, &policy).await?;
            warnings
                .iter()
                .for_each(|warning| notice(&format!("warning: {}", locate(&file, warning)), output));
            let written_at = file.metadata().and_then(|it| it.modified()).ok();
            replace::run(editor, Change::Apply(policy), written_at, args, output).await
        }
        Action::Undo(args) => {
            replace::run(change::Editor::connect(&args.mesh).await?, Change::Undo, None, args, output).await
        }
        Action::Restore { directory, target } => {
            super::backup::policy::run(&directory, &target, output).await
        }
        Action::Renew(mesh) => {
            change::Editor::connect(&mesh).await?.change_and_report(Change::Renew, output).await
        }
    }
}

fn read(file: &Path) -> Result<Policy, Problem> {
    let path = text::path(file);
    let source = files::read_text(file, files::BYTES_MAX)
        .map_err(|error| Problem::usage(format!("cannot read {path}: {error}")))?;
    // A failed redirection leaves an empty file, which would remove every rule.
    if source.trim().is_empty() {
        let hint = "to remove all rules, apply a file that has only a comment";
        return Err(Problem::usage(format!("{path} is empty")).hint(hint));
    }
    Policy::parse(&source)
        .map_err(|error| Problem::usage(format!("{path}, {error}")).facts(json!({"line": error.line})))
}

/// Returns the warnings about a policy, and fails if one of its rules cannot work.
async fn review(node: &mut ControlClient, file: &Path, policy: &Policy) -> anyhow::Result<Vec<Remark>> {
    let remarks = node.review_policy(policy).await?;
    match remarks.iter().find(|remark| remark.is_error) {
        Some(error) => Err(Problem::usage(locate(file, error)).facts(json!({"line": error.line})).into()),
        None => Ok(remarks),
    }
}

fn locate(file: &Path, Remark { line, what, .. }: &Remark) -> String {
    format!("{}, line {line}: {what}", text::path(file))
}

async fn check(file: &Path, target: Option<&OperatorArgs>, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let (policy, mut warnings) = (read(file)?, Vec::new());
    if let Some(target) = target {
        let mut node = target.connect().await.map_err(|error| match error.downcast::<Problem>() {
            Ok(problem) => problem.add_hint("to check the file without a mesh, add --offline").into(),
            Err(error) => error,
        })?;
        warnings = review(&mut node, file, &policy).await?;
        node.close().await;
    }
    if output == OutputFormat::Json {
        output::json(&json!({"warnings": warnings}))?;
        return Ok(ExitCode::SUCCESS);
    }
    for warning in &warnings {
        output::prose(format!("{} {}", shaded("warning:", Shade::Warning), locate(file, warning)))?;
    }
    output::line(format!("{} is a valid policy", text::path(file)))?;
    Ok(ExitCode::SUCCESS)
}

async fn diff(file: &Path, target: &OperatorArgs, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let policy = read(file)?;
    let mut node = target.connect().await?;
    let in_force = node.policy_status().await?;
    node.close().await;
    let diff = replace::diff(&in_force, policy.source(), &text::path(file));
    if output == OutputFormat::Json {
        output::json(&json!({"number": in_force.number, "applied": in_force.applied, "diff": diff}))?;
    } else if diff.is_empty() {
        output::line(format!("{} is the policy in force", text::path(file)))?;
    } else {
        replace::print_diff(&diff)?;
    }
    Ok(change::exit_code(diff.is_empty()))
}
