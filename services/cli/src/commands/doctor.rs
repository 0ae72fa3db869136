//! `qmesh doctor`: diagnoses problems in the mesh, and suggests fixes.

use std::{collections::BTreeMap, path::PathBuf, process::ExitCode};

use qmesh::{
    Authority,
    diagnostics::{ControlClient, Diagnosis, Finding, Severity},
    identity::Credentials,
};
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::{self, OutputFormat, Shade, coloured, faint, has_colours},
    text,
};
use serde_json::json;

use crate::{
    connect::{
        Target,
        authority::{self, AuthorityArgs},
        identity,
    },
    operator_dir::{self, OperatorDir},
    session_path::SessionPath,
};

/// Arguments of `qmesh doctor`.
#[derive(Debug, clap::Args)]
#[command(after_help = "The exit code is 0 if nothing is wrong, and 1 if there is a finding.")]
pub(crate) struct Args {
    /// Also list the path of each session, and why no better path is used.
    #[arg(long)]
    paths: bool,
    /// Remove a permanently dead node from the mesh, instead of running the checks.
    #[arg(long, value_name = "NODE", conflicts_with = "paths")]
    forget: Option<String>,
    /// The CA directory, whose revocations and last policy the mesh should have (default: `authority` in the
    /// data directory). Without --cert, it also issues the certificate of this command.
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    #[command(flatten)]
    target: Target,
}

/// Indentation of a finding's text, which follows the label `warning`.
const INDENT: usize = 9;

/// Queries all nodes, and prints the findings.
///
/// # Errors
/// No node responds.
pub(crate) async fn run(args: Args, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let flags = &args.target.identity;
    let ca = AuthorityArgs { dir: args.dir, data_dir: flags.data_dir.clone() };
    let caller = match ca.dir.is_some().then(|| ca.open()).transpose()? {
        Some(named) if flags.cert.is_none() => authority::client_of(&named),
        _ => identity::client_identity(flags)?,
    };
    let mut client = args.target.connect_as(&caller).await?;
    if let Some(name) = &args.forget {
        return forget(client, name, output).await;
    }
    let credentials = caller.identity.client_credentials(&caller.name)?;
    let is_own_ca =
        flags.cert.is_none() || Authority::open(&ca.dir()).is_ok_and(|it| credentials.trusts(&it));
    if ca.dir.is_some() && !is_own_ca {
        return Err(Problem::usage("--dir and --cert belong to different meshes: leave one out").into());
    }
    let dirs = [is_own_ca.then(|| ca.dir()), flags.cert.as_ref().map(|file| file.with_file_name("."))];
    let dirs: Vec<_> = dirs.iter().flatten().map(|dir| OperatorDir::new(dir, credentials.mesh())).collect();
    let mut diagnosis = client.diagnose().await?;
    let forgotten = forgotten(&mut client, &diagnosis, &credentials, &dirs).await?;
    diagnosis.findings.splice(..0, forgotten);
    for (service, error) in &diagnosis.unchecked {
        tracing::warn!(target: "qmesh::cli", error, "{service} is not checked");
    }
    let found = &diagnosis.findings;
    client.close().await;
    let paths = args.paths.then(|| paths(&diagnosis));
    match output {
        OutputFormat::Json => {
            let nodes: Vec<_> = diagnosis.nodes.keys().collect();
            let mut report = json!({ "nodes": nodes, "versions": versions(&diagnosis), "findings": found });
            if !diagnosis.unchecked.is_empty() {
                report["unchecked"] = json!(diagnosis.unchecked);
            }
            if let Some(paths) = paths {
                report["paths"] = json!(paths);
            }
            output::json(&report)?;
        }
        OutputFormat::Table => {
            for path in paths.iter().flatten() {
                output::prose(path.describe())?;
            }
            print(&diagnosis)?;
        }
    }
    Ok(if found.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(Exit::Failed as u8) })
}

/// Compares the mesh with what the operator's directories know, and keeps a copy of a newer policy there.
async fn forgotten(
    client: &mut ControlClient,
    diagnosis: &Diagnosis,
    credentials: &Credentials,
    dirs: &[OperatorDir],
) -> anyhow::Result<Vec<Finding>> {
    let known: Vec<_> = dirs.iter().flat_map(|dir| dir.revocations(credentials)).collect();
    // Ask again, so that a change during the diagnosis does not look like a loss.
    let (own, mut found) = (client.about().await?, Vec::new());
    let newest = diagnosis
        .nodes
        .values()
        .map(qmesh::diagnostics::About::policy_number)
        .fold(own.policy_number(), u64::max);
    let is_current = own.policy_number() == newest && newest > 0;
    let status = if is_current { Some(client.policy_status().await?) } else { None };
    found.extend(dirs.iter().find_map(|dir| dir.forgotten_policy(newest, status.as_ref())));
    let lists = client.revocations().await?;
    // The node may also have the lists of CAs that this command does not trust.
    let enforced: Vec<_> = lists.iter().filter_map(|list| credentials.read_revocations(list).ok()).collect();
    found.extend(operator_dir::forgotten_revocations(&own.node, &known, &enforced));
    if let Some(status) = status.filter(|_| found.is_empty()) {
        dirs.iter().for_each(|dir| dir.record(&own.node, &status, false));
    }
    Ok(found)
}

async fn forget(mut client: ControlClient, name: &str, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let responses = client.forget(name).await?;
    client.close().await;
    let forgotten_by: Vec<_> = responses
        .iter()
        .filter(|(_, was_known)| matches!(was_known, Ok(true)))
        .map(|(node, _)| node)
        .collect();
    if forgotten_by.is_empty() {
        let what = if responses.contains_key(name) {
            format!("{name} is still a member of the mesh")
        } else {
            format!("no node remembers a dead node `{name}`")
        };
        return Err(Problem::usage(what)
            .hint(text::with_program_name("`qmesh doctor` names the dead nodes"))
            .into());
    }
    let unresponsive: BTreeMap<_, _> = responses
        .iter()
        .filter_map(|(node, response)| Some((node, response.as_ref().err()?.to_string())))
        .collect();
    match output {
        OutputFormat::Json => {
            output::json(&json!({ "forgotten": name, "by": forgotten_by, "silent": unresponsive }))?
        }
        OutputFormat::Table => {
            output::line(format!("{} forgot {name}", text::count(forgotten_by.len(), "node")))?;
            for (node, why) in unresponsive {
                output::prose(format!("{node} may still list it: {why}"))?;
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn paths(diagnosis: &Diagnosis) -> Vec<SessionPath<'_>> {
    let mut paths = Vec::new();
    for (node, about) in &diagnosis.nodes {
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

/// The nodes that run each version of qmesh.
fn versions(diagnosis: &Diagnosis) -> BTreeMap<&str, Vec<&str>> {
    let mut versions = BTreeMap::<_, Vec<_>>::new();
    for (node, about) in &diagnosis.nodes {
        versions.entry(about.version.as_str()).or_default().push(node.as_str());
    }
    versions
}

fn print(diagnosis: &Diagnosis) -> anyhow::Result<()> {
    let (colours, width) = (has_colours(&std::io::stdout()), output::terminal_width());
    for finding in &diagnosis.findings {
        let (label, shade) = match finding.severity {
            Severity::Error => ("error", Shade::Bad),
            _ => ("warning", Shade::Warning),
        };
        let label = coloured(&format!("{label:<8}"), shade, colours);
        let what = output::wrap(&format!("{label} {}", finding.what), INDENT, width);
        let advice = format!("{}{}", " ".repeat(INDENT), text::with_program_name(&finding.advice));
        output::line(format!("{what}\n{}", faint(&output::wrap(&advice, INDENT, width))))?;
    }
    for (version, nodes) in versions(diagnosis) {
        output::error_line(format!("qmesh {version} on {}", text::count(nodes.len(), "node")));
    }
    let nodes = text::count(diagnosis.nodes.len(), "node");
    let verdict = match diagnosis.findings.len() {
        0 => coloured("nothing is wrong", Shade::Good, colours),
        count => text::count(count, "finding"),
    };
    let unchecked = Vec::from_iter(diagnosis.unchecked.keys().map(String::as_str)).join(", ");
    let unchecked = if unchecked.is_empty() { unchecked } else { format!("; not checked: {unchecked}") };
    output::line(format!("{nodes} checked, {verdict}{unchecked}"))?;
    Ok(())
}
