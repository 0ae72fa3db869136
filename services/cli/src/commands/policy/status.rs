//! `qmesh policy status`: shows the policy in force, and which nodes obey it.

use std::process::ExitCode;

use qmesh::{__cli::local_time, policy::PolicyStatus};
use qmesh_terminal::{
    output::{self, OutputFormat, bold, faint},
    text,
};

use crate::{commands::canary, connect::Target};

pub(super) async fn run(target: &Target, output: OutputFormat) -> anyhow::Result<ExitCode> {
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
        output::line(format!("applied {applied}; {undo} can be undone\n"))?;
    }
    for (index, line) in status.source.lines().enumerate() {
        output::line(format!("{} {line}", faint(&format!("{:>4}", index + 1))))?;
    }
    for canary in &status.canaries {
        output::line("")?;
        canary::print(canary)?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Prints which nodes obey the newest policy, the active faults, and what is drained.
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
    for (line, left) in &status.faults {
        output::line(format!("line {line} injects faults for another {}", text::duration_ms(*left)))?;
    }
    if !status.drained.is_empty() {
        let drained: Vec<_> = status.drained.iter().map(ToString::to_string).collect();
        output::prose(format!("drained: {}", drained.join(", ")))?;
    }
    Ok(())
}
