//! `qmesh policy status`: shows the policy in force, and which nodes obey it.

use std::process::ExitCode;

use qmesh::{
    __cli::local_time,
    policy::{CanaryState, CanaryStatus, PolicyStatus},
};
use qmesh_terminal::{
    output::{self, OutputFormat, Shade, bold, faint, shaded},
    text,
};

use crate::connect::operator::OperatorArgs;

pub(super) async fn run(target: &OperatorArgs, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let mut node = target.connect().await?;
    let status = node.policy_status().await?;
    node.close().await;
    if output == OutputFormat::Json {
        output::json(&status)?;
        return Ok(ExitCode::SUCCESS);
    }
    print_nodes(&status)?;
    if status.unix_ms > 0 {
        let (applied, undo) =
            (local_time::date_and_time(status.unix_ms), text::count(status.undo_steps, "step"));
        let by = status
            .applied
            .as_ref()
            .map(|it| format!(", and put in force as policy {} by {}", it.number, it.by))
            .unwrap_or_default();
        output::prose(format!("applied {applied}{by}; {undo} can be undone"))?;
        output::line("")?;
    }
    print_source(&status.source)?;
    for conflict in &status.conflicts {
        output::line(format!("\nthe conflicting policy {}:", conflict.number))?;
        print_source(&conflict.source)?;
    }
    if !status.changes.is_empty() {
        output::line("\nlatest changes:")?;
    }
    for change in &status.changes {
        output::line(format!(
            "  {}  {} {}",
            faint(&local_time::date_and_time(change.number)),
            change.by,
            change.what
        ))?;
    }
    for canary in &status.canaries {
        output::line("")?;
        print_canary(canary)?;
    }
    Ok(ExitCode::SUCCESS)
}

fn print_source(source: &str) -> anyhow::Result<()> {
    for (index, line) in source.lines().enumerate() {
        output::line(format!("{} {line}", faint(&format!("{:>4}", index + 1))))?;
    }
    Ok(())
}

/// Prints which nodes obey the newest policy, its conflicts, the active faults, and what is out of use.
pub(super) fn print_nodes(status: &PolicyStatus) -> anyhow::Result<()> {
    let PolicyStatus { number, in_force, too_old, lagging, absent, .. } = status;
    if *number == 0 {
        let next = text::with_program_name("qmesh policy apply FILE");
        return Ok(output::line(format!("the mesh has no policy; apply one: {next}"))?);
    }
    let all = text::count(in_force.len() + too_old.len() + lagging.len(), "node");
    let (number, count) = (bold(&number.to_string()), in_force.len());
    output::prose(format!("policy {number} is in force on {count} of {all}: {}", in_force.join(", ")))?;
    for (node, why) in too_old.iter().chain(lagging) {
        output::prose(format!("  {node} does not obey it: {why}"))?;
    }
    if !absent.is_empty() {
        output::prose(format!("  dead, and will get it on returning: {}", absent.join(", ")))?;
    }
    let (warning, known) =
        (shaded("warning:", Shade::Warning), count + too_old.len() + lagging.len() + absent.len());
    if 2 * (count + too_old.len()) <= known {
        let part = if status.is_minority() { "a minority" } else { "half" };
        output::prose(format!(
            "{warning} it has reached only {part} of the {known} known nodes: in a partition, the others go on with their own policy"
        ))?;
    }
    let file = status.applied.as_ref().map_or(status.number, |it| it.number);
    for conflict in &status.conflicts {
        output::prose(format!(
            "{warning} policy {0} by {1} was applied concurrently, and its restrictions apply too. Merge the files, and \
             run `qmesh policy apply FILE --replaces {file} --replaces {0}`",
            conflict.number, conflict.by
        ))?;
    }
    for excluded in status.excluded.iter().filter(|it| !it.instances.is_empty()) {
        output::prose(format!("{excluded}; it still runs on {}", excluded.instances.join(", ")))?;
    }
    for (line, left) in &status.faults {
        output::line(format!("line {line} injects faults for another {}", text::duration_ms(*left)))?;
    }
    if !status.drained.is_empty() {
        let drained: Vec<_> = status.drained.iter().map(ToString::to_string).collect();
        output::prose(format!("drained: {}", drained.join(", ")))?;
    }
    Ok(())
}

pub(crate) fn state_name(status: &CanaryStatus) -> String {
    if status.is_paused { "paused".to_owned() } else { status.state.to_string() }
}

/// Prints a canary, with the figures of both versions.
///
/// # Errors
/// Standard output cannot be written to.
pub(crate) fn print_canary(status: &CanaryStatus) -> anyhow::Result<()> {
    let CanaryStatus { service, version, state, percent, steps, judge, why, stable, canary, .. } = status;
    let shade = match state {
        CanaryState::Aborted => Shade::Bad,
        CanaryState::Waiting => Shade::Warning,
        _ => Shade::Good,
    };
    let (service, state) = (bold(service), shaded(&state_name(status), shade));
    let steps: Vec<_> = steps.iter().map(|step| format!("{step}%")).collect();
    output::prose(format!("{service} {version} is {state}, with {percent}% of the calls: {why}"))?;
    // The figures of a rollout that a command has ended are lost when its judge stops.
    if judge.is_some() || status.state <= CanaryState::Waiting {
        output::line(format!("  canary  {canary}\n  stable  {stable}"))?;
    }
    output::line(format!("  steps   {}", steps.join(", ")))?;
    if let Some(unix_ms) = status.deadline_unix_ms {
        output::line(format!("  until   {}", local_time::date_and_time(unix_ms)))?;
    }
    Ok(judge.iter().try_for_each(|judge| output::line(format!("  judge   {judge}")))?)
}
