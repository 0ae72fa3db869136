//! `qmesh policy apply`, `undo` and `diff`: show what a file changes, and replace only one that was seen.

use std::{process::ExitCode, time::SystemTime};

use qmesh::policy::{Change, Policy, PolicyStatus};
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::{self, OutputFormat, Shade, shaded},
};
use serde_json::json;
use similar::TextDiff;

use super::change::{Editor, exit_code, is_everywhere, report, to_json};
use crate::connect::operator::OperatorArgs;

/// Flags of the commands that replace the file in force.
#[derive(Debug, clap::Args)]
pub(super) struct ReplaceArgs {
    /// The file that you have seen, by the number in the first line of `policy diff`. The command fails if the file has changed
    /// since. Needed to remove lines of another author's file. Repeat it to replace a conflicting file too.
    #[arg(long, value_name = "NUMBER")]
    replaces: Vec<u64>,
    /// Go on although a service loses its last version, or a split no longer limits its versions.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    pub(super) mesh: OperatorArgs,
}

/// Applies a file that was last changed at `written_at`, or undoes one.
pub(super) async fn run(
    mut editor: Editor,
    change: Change,
    written_at: Option<SystemTime>,
    args: ReplaceArgs,
    output: OutputFormat,
) -> anyhow::Result<ExitCode> {
    let before = editor.node.policy_status().await?;
    (editor.replaces, editor.force) = (args.replaces, args.force);
    if editor.replaces.is_empty() {
        let is_unseen = removes_denial(&change, &before) && editor.dir.has_missed(&before, written_at);
        check_author(&editor, &change, &before, is_unseen, output)?;
        editor.replaces.push(before.applied.as_ref().map_or(before.number, |it| it.number));
    }
    let (has_changed, status) = editor.change(change).await?;
    editor.node.close().await;
    let diff = diff(&before, &status.source, "now in force");
    if output == OutputFormat::Json {
        let mut report = to_json(has_changed, &status);
        (report["diff"], report["replaced"]) = (diff.into(), json!(before.applied.filter(|_| has_changed)));
        output::json(&report)?;
    } else {
        print_diff(&diff)?;
        report(has_changed, &status, output)?;
    }
    Ok(exit_code(is_everywhere(&status) && status.conflicts.is_empty()))
}

/// Refuses to take away lines that somebody else has applied. A file that has them all was evidently made from theirs.
/// The users of one key have one name, so `is_unseen` says that another of them has applied the file.
fn check_author(
    editor: &Editor,
    change: &Change,
    before: &PolicyStatus,
    is_unseen: bool,
    output: OutputFormat,
) -> anyhow::Result<()> {
    let is_foreign = |by: &str| by != editor.key.signer().name() || is_unseen;
    let Some(theirs) = before.applied.as_ref().filter(|it| is_foreign(&it.by)) else { return Ok(()) };
    let mut facts = json!({"number": theirs.number, "by": theirs.by});
    if let Change::Apply(policy) = change {
        let diff = diff(before, policy.source(), "yours");
        if !diff.lines().skip(1).any(|line| line.starts_with('-')) {
            return Ok(());
        }
        if output == OutputFormat::Table {
            print_diff(&diff)?;
        }
        facts["diff"] = diff.into();
    }
    let what = format!("this would replace the file that {} has applied, so nothing was changed", theirs.by);
    let hint =
        format!("once you have seen that file (`qmesh policy status`), add --replaces {}", theirs.number);
    Err(Problem::new(Exit::Failed, what).hint(hint).facts(facts).into())
}

fn removes_denial(change: &Change, before: &PolicyStatus) -> bool {
    let Change::Apply(policy) = change else { return false };
    Policy::parse(&before.source).is_ok_and(|in_force| !policy.keeps_denials_of(&in_force))
}

/// A unified diff from the file in force to `source`. Empty if they are equal.
pub(super) fn diff(in_force: &PolicyStatus, source: &str, name: &str) -> String {
    let [old, new] = [&*in_force.source, source].map(|source| source.lines().collect::<Vec<_>>());
    let title = in_force
        .applied
        .as_ref()
        .map_or_else(|| "in force".to_owned(), |it| format!("policy {} by {}", it.number, it.by));
    let diff = TextDiff::configure().newline_terminated(false).diff_slices(&old, &new);
    diff.unified_diff().missing_newline_hint(false).header(&title, name).to_string()
}

pub(super) fn print_diff(diff: &str) -> anyhow::Result<()> {
    for line in diff.lines() {
        let shade = match line.as_bytes().first() {
            Some(b'+') => Shade::Good,
            Some(b'-') => Shade::Bad,
            _ => Shade::Plain,
        };
        output::line(shaded(line, shade))?;
    }
    Ok(())
}
