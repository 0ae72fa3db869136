//! `qmesh doctor`: finds what is wrong with the mesh, and says what to do.

mod findings;

use std::{process::ExitCode, time::Duration};

use qmesh::{ControlClient, Severity};
use qmesh_services::mailbox;
use serde_json::json;
use tokio::time::{Instant, sleep};

use self::findings::{Finding, Seen};
use crate::{
    connect::Target,
    exit::Exit,
    output::{self, OutputFormat, Shade, coloured, faint, has_colours},
    session_path::SessionPath,
    text,
};

/// Which mesh.
#[derive(Debug, clap::Args)]
#[command(after_help = "The exit code is 0 if nothing is wrong, and 1 if there is a finding.")]
pub(crate) struct Args {
    /// Also list the path of each session, and why it takes no better one.
    #[arg(long)]
    paths: bool,
    #[command(flatten)]
    target: Target,
}

/// The time until a second look. Findings that are gone by then came from a change that was under
/// way.
const SECOND_LOOK: Duration = Duration::from_secs(2);

/// How long the mailboxes may take for their reports.
const MAILBOXES_MAX: Duration = Duration::from_secs(4);

/// How far the text of a finding is indented, behind `warning`.
const INDENT: usize = 9;

/// Asks all nodes, and prints the findings.
///
/// # Errors
/// No node answers.
pub(crate) async fn run(args: Args, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let mut client = args.target.connect().await?;
    let mut seen = look(&mut client).await?;
    let mut found = findings::find(&seen);
    if !found.is_empty() {
        sleep(SECOND_LOOK).await;
        seen = look(&mut client).await?.since(&seen);
        found = findings::lasting(&found, findings::find(&seen));
    }
    client.close().await;
    let paths = args.paths.then(|| paths(&seen));
    match output {
        OutputFormat::Json => {
            let nodes: Vec<_> = seen.abouts.keys().collect();
            let mut report = json!({ "nodes": nodes, "findings": found });
            if let Some(paths) = paths {
                report["paths"] = json!(paths);
            }
            output::json(&report)?;
        }
        OutputFormat::Table => {
            for path in paths.iter().flatten() {
                output::prose(path.sentence())?;
            }
            print(&seen, &found)?;
        }
    }
    Ok(if found.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(Exit::Failed as u8) })
}

async fn look(client: &mut ControlClient) -> anyhow::Result<Seen> {
    let start = Instant::now();
    let mut seen = Seen::default();
    for (node, about) in client.abouts().await? {
        match about {
            Ok(about) => drop(seen.abouts.insert(node, about)),
            Err(failure) => drop(seen.silent.insert(node, failure.to_string())),
        }
    }
    seen.took_ms = u64::try_from(start.elapsed().as_millis()).unwrap_or(u64::MAX);
    if seen
        .abouts
        .values()
        .flat_map(|about| &about.queues)
        .any(|queue| queue.service == mailbox::SERVICE && queue.ready)
    {
        match client.call(mailbox::SERVICE, "overview", json!({}), MAILBOXES_MAX).await? {
            Ok(reports) => seen.mailboxes = serde_json::from_value(reports)?,
            Err(error) => tracing::warn!(target: "qmesh::cli", %error, "the mailboxes are not checked"),
        }
    }
    Ok(seen)
}

fn paths(seen: &Seen) -> Vec<SessionPath<'_>> {
    let mut paths = Vec::new();
    for (node, about) in &seen.abouts {
        for session in &about.sessions {
            paths.push(SessionPath {
                node,
                peer: &session.peer,
                path: &session.path,
                blocked: &session.blocked,
            });
        }
    }
    paths
}

fn print(seen: &Seen, found: &[Finding]) -> anyhow::Result<()> {
    let (colours, width) = (has_colours(&std::io::stdout()), output::terminal_width());
    for finding in found {
        let (word, shade) = match finding.severity {
            Severity::Error => ("error", Shade::Bad),
            _ => ("warning", Shade::Odd),
        };
        let word = coloured(&format!("{word:<8}"), shade, colours);
        let what = output::wrap(&format!("{word} {}", finding.what), INDENT, width);
        let advice = format!("{}{}", " ".repeat(INDENT), text::as_typed(&finding.advice));
        output::line(format!("{what}\n{}", faint(&output::wrap(&advice, INDENT, width))))?;
    }
    let nodes = text::count(seen.abouts.len(), "node");
    let verdict = match found.len() {
        0 => coloured("nothing is wrong", Shade::Good, colours),
        count => text::count(count, "finding"),
    };
    output::line(format!("{nodes} checked, {verdict}"))?;
    Ok(())
}
