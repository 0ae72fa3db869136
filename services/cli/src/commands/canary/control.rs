//! `qmesh canary start`, `abort`, `promote`, `pause`, `resume` and `readmit`.

use std::{collections::BTreeSet, process::ExitCode};

use qmesh::policy::{CanaryState, Change, Policy, RolloutAction};
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::{OutputFormat, notice},
};
use serde_json::json;

use crate::{
    commands::policy::{
        change::{Editor, exit_code, is_everywhere, report},
        status::print_canary,
    },
    connect::operator::OperatorArgs,
    parse::names,
};

#[derive(Debug, clap::Args)]
pub(super) struct StartArgs {
    /// The service.
    service: String,
    /// The version of the canary's instances.
    #[arg(id = "service_version", value_name = "VERSION")]
    version: String,
    /// The percentage of the calls in each step (default: 5,25,50).
    #[arg(long, value_delimiter = ',', value_name = "PERCENT")]
    steps: Option<Vec<f64>>,
    /// The minimum duration of a step (default: 2m).
    #[arg(long, value_name = "DURATION")]
    hold: Option<String>,
    /// The percentage of additional calls that the canary may fail (default: 0.5).
    #[arg(long, value_name = "PERCENT")]
    tolerance: Option<f64>,
    /// Abort the canary unless it is promoted within this time (default: no limit).
    #[arg(long, value_name = "DURATION")]
    deadline: Option<String>,
    /// The percentage of the stable version's instances that the canary needs for all calls (default: 0).
    #[arg(long, value_name = "PERCENT")]
    capacity: Option<f64>,
    /// Let calls fail while no stable instance is left, instead of sending them to the canary.
    #[arg(long)]
    no_fallback: bool,
    /// Go on although the service has no other version in use.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    mesh: OperatorArgs,
}

#[derive(Debug, clap::Args)]
pub(super) struct ControlArgs {
    /// The service (default: the only one whose canary is not promoted).
    service: Option<String>,
    /// The version (default: that of the service's canary).
    #[arg(id = "service_version", value_name = "VERSION")]
    version: Option<String>,
    #[command(flatten)]
    mesh: OperatorArgs,
}

#[derive(Debug, clap::Args)]
pub(super) struct ForceArgs {
    /// Go on although too few instances would be left for the service's calls.
    #[arg(long)]
    pub(super) force: bool,
    #[command(flatten)]
    pub(super) control: ControlArgs,
}

pub(super) async fn start(args: &StartArgs, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let keys = [
        ("version", json!(args.version)),
        ("steps", json!(args.steps)),
        ("hold", json!(args.hold)),
        ("tolerance", json!(args.tolerance)),
        ("deadline", json!(args.deadline)),
        ("capacity", json!(args.capacity)),
        ("fallback", json!(!args.no_fallback)),
    ];
    // These JSON values are also TOML, so the file's parser checks them.
    let keys: Vec<_> = keys
        .iter()
        .filter(|(_, value)| !value.is_null())
        .map(|(key, value)| format!("{key} = {value}"))
        .collect();
    let file = format!("service.{}.canary = {{ {} }}", json!(args.service), keys.join(", "));
    let policy = Policy::parse(&file).map_err(|error| Problem::usage(error.what))?;
    let mut editor = Editor::connect(&args.mesh).await?;
    editor.force = args.force;
    // With a mistyped name, the new version would get a full share.
    if !args.force {
        let services = editor.node.services().await?.into_iter().map(|it| it.name).collect();
        let service = names::resolve("service", &args.service, &services)?;
        if service != args.service {
            return Err(Problem::usage(format!("write the name of the service in full: {service}")).into());
        }
    }
    for remark in editor.node.review_policy(&policy).await? {
        if remark.is_error {
            return Err(Problem::usage(remark.what).into());
        }
        notice(&remark.what, output);
    }
    change(editor, Change::Start(policy), &args.service, output).await
}

pub(super) async fn run(
    action: RolloutAction,
    args: ControlArgs,
    force: bool,
    output: OutputFormat,
) -> anyhow::Result<ExitCode> {
    let mut editor = Editor::connect(&args.mesh).await?;
    editor.force = force;
    let mut services: BTreeSet<_> = editor.node.services().await?.into_iter().map(|it| it.name).collect();
    // The status waits for unresponsive nodes, which should not delay an abort.
    let service = if let Some(service) = args.service.clone().filter(|it| services.contains(it)) {
        service
    } else {
        let status = editor.node.policy_status().await?;
        services.extend(
            status
                .canaries
                .iter()
                .map(|it| it.service.clone())
                .chain(status.excluded.into_iter().map(|it| it.service)),
        );
        let open: Vec<_> = status.canaries.iter().filter(|it| it.state != CanaryState::Promoted).collect();
        match (&args.service, &open[..]) {
            (Some(typed), _) => names::resolve("service", typed, &services)?,
            (None, [only]) => only.service.clone(),
            (None, _) => {
                return Err(Problem::usage("name the service")
                    .hint("`qmesh canary status` lists the canaries")
                    .into());
            }
        }
    };
    change(
        editor,
        Change::Rollout { service: service.clone(), version: args.version, action },
        &service,
        output,
    )
    .await
}

async fn change(
    mut editor: Editor,
    change: Change,
    service: &str,
    output: OutputFormat,
) -> anyhow::Result<ExitCode> {
    let is_unforced_abort =
        !editor.force && matches!(change, Change::Rollout { action: RolloutAction::Abort, .. });
    let (has_changed, status) = editor.change(change).await?;
    editor.node.close().await;
    report(has_changed, &status, output)?;
    status
        .canaries
        .iter()
        .filter(|it| output == OutputFormat::Table && it.service == service)
        .try_for_each(print_canary)?;
    // The other version's last instance may have died since the check.
    if is_unforced_abort && !status.in_use.contains_key(service) {
        let what = format!("the abort is in force, but {service} has no instance in use");
        return Err(Problem::new(Exit::Failed, what).hint("start an instance of another version").into());
    }
    Ok(exit_code(is_everywhere(&status)))
}
