//! `qmesh tree`: what a node runs.

use std::{collections::BTreeMap, process::ExitCode};

use qmesh::{ActorInfo, ActorRow, ActorState, Failure, Reason};
use serde_json::json;

use crate::{
    branches::branches,
    connect::{self, Target},
    exit::{Exit, Problem},
    output::{self, OutputFormat, Shade, Table, TableCell, faint},
    text,
};

/// Whose tree.
#[derive(Debug, clap::Args)]
#[command(after_help = "Rows:
  service/NAME      a service; `running: NAME` is its job or method now
  client/NUMBER     a command line that is connected, such as this one
  connection/NAME   all that belongs to another node:
    session         keeps the encrypted connection with it
    channel/NUMBER  carries calls over that connection
  gossip            exchanges the list of nodes and services with other nodes
  listener/ADDRESS  accepts connections at this address
  listener/unix-N   accepts connections from this host, on a Unix socket;
                    N is its place among the listeners, from 0
  peers             follows which nodes join and leave
  renewal           renews the certificate of the node
  revocations       keeps the list of revoked certificates up to date
  seeds             looks for nodes through which to join the mesh

FOR is the time since the state began, OLDEST how long the oldest call in the queue waits.")]
pub(crate) struct Args {
    /// The node whose tree it is, by name or by how its id begins (default: the one that is asked).
    #[arg(value_name = "NAME", conflicts_with = "all")]
    name: Option<String>,
    /// The same, as other commands have it.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["name", "all"])]
    of: Option<String>,
    /// The trees of all nodes of the mesh.
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    target: Target,
}

/// An actor, and its name behind the branch that leads to it.
struct TreeLine {
    line: String,
    actor: ActorRow,
}

/// Shows the supervision tree of a node, or of all.
///
/// # Errors
/// No node answers, or not the one that is meant.
pub(crate) async fn run(args: Args, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let mut client = args.target.connect().await?;
    let asked = client.node().to_owned();
    if args.all {
        let trees = client.trees().await;
        client.close().await;
        return show_all(trees?, output);
    }
    let (of, actors) = match args.name.or(args.of) {
        None => (asked, client.tree().await.map(Ok)),
        Some(typed) => {
            let nodes = client.nodes().await?;
            // Of one that it does not know, the node says whom it knows.
            let other = connect::find_node(&nodes, &typed).map_or(typed, |node| node.name.clone());
            let mut actors = client.tree_of(&other).await;
            if let Ok(Err(unknown)) = &actors
                && unknown.reason() == Reason::NoEndpoint
                && let Some(found) = args.target.connect_to_unknown(&other).await
            {
                // It may be killed, or refuse other nodes.
                client.close().await;
                client = found?;
                actors = client.tree().await.map(Ok);
            }
            (other, actors)
        }
    };
    client.close().await;
    let actors = actors?.map_err(|failure| unanswered(&of, &failure))?;
    if output == OutputFormat::Json {
        output::json(&actors)?;
        return Ok(ExitCode::SUCCESS);
    }
    print(actors)?;
    let program = text::program();
    output::prose(faint(&format!(
        "\nwhat {of} runs, and for how long; --help explains each row\n\
         a listener accepts connections; unix-N is a Unix socket, for this host only\n\
         another node: {program} tree NAME; all nodes: --all"
    )))?;
    Ok(ExitCode::SUCCESS)
}

fn unanswered(node: &str, failure: &Failure) -> Problem {
    let hint = "see who is there: `qmesh nodes`";
    let silent = || Problem::new(Exit::NoNode, format!("{node} does not answer"));
    match failure.reason() {
        Reason::ConnectionLost | Reason::DeadlineExceeded => silent().hint(hint),
        // Other nodes still list it, and the node that was asked has tried to reach it.
        Reason::Unreachable if failure.endpoint().is_some() => silent().hint(failure.detail()).more(hint),
        _ => Problem::new(Exit::NoNode, failure.detail()).hint(hint),
    }
}

fn show_all(
    trees: BTreeMap<String, Result<Vec<ActorInfo>, Failure>>,
    output: OutputFormat,
) -> anyhow::Result<ExitCode> {
    if output == OutputFormat::Json {
        let told = |tree| match tree {
            Ok(actors) => json!({ "actors": actors }),
            Err(failure) => json!({ "failed": failure }),
        };
        output::json(&trees.into_iter().map(|(node, tree)| (node, told(tree))).collect::<BTreeMap<_, _>>())?;
        return Ok(ExitCode::SUCCESS);
    }
    for (place, (node, tree)) in trees.into_iter().enumerate() {
        let gap = if place > 0 { "\n" } else { "" };
        output::line(faint(&format!("{gap}{node}")))?;
        match tree {
            Ok(actors) => print(actors)?,
            Err(failure) => output::line(failure.to_string())?,
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn print(actors: Vec<ActorInfo>) -> anyhow::Result<()> {
    let headings = ["ACTOR", "STATE", "FOR", "RESTARTS", "QUEUE", "OLDEST", "LAST FAILURE"];
    let mut table = Table::new(headings).spare(&["FOR", "OLDEST", "QUEUE", "RESTARTS", "LAST FAILURE"]);
    for TreeLine { line, actor } in lines(actors) {
        table.row(row(line, &actor));
    }
    Ok(table.print()?)
}

/// The actors in the order of the tree, each with its name behind the branch that leads to it.
fn lines(actors: Vec<ActorInfo>) -> Vec<TreeLine> {
    let rows = ActorRow::tree(actors);
    let branches = branches(rows.iter().map(|row| row.depth));
    branches
        .into_iter()
        .zip(rows)
        .map(|(branch, row)| TreeLine { line: format!("{branch}{}", row.name), actor: row })
        .collect()
}

fn row(line: String, row: &ActorRow) -> [TableCell; 7] {
    let actor = &row.actor;
    let shade = match actor.state {
        ActorState::Running if actor.connected != Some(false) => Shade::Good,
        ActorState::Failed => Shade::Bad,
        _ => Shade::Odd,
    };
    let restarts = if actor.restarts == 0 { Shade::Faint } else { Shade::Odd };
    let queue = actor.queue_depth.map(|depth| depth.to_string());
    // The age of nothing says nothing.
    let oldest = actor.oldest_ms.filter(|_| actor.queue_depth.is_some_and(|depth| depth > 0));
    [
        TableCell::new(line, Shade::Plain),
        TableCell::new(row.doing.clone(), shade),
        TableCell::new(text::duration_ms(actor.since_ms), Shade::Faint),
        TableCell::new(actor.restarts.to_string(), restarts),
        TableCell::new(queue.unwrap_or_default(), Shade::Plain),
        TableCell::new(oldest.map(text::duration_ms).unwrap_or_default(), Shade::Plain),
        TableCell::new(actor.last_failure.clone().unwrap_or_default(), Shade::Odd),
    ]
}

#[cfg(test)]
mod tests {
    use qmesh::Outcome;

    use super::*;

    fn actor(path: &str) -> ActorInfo {
        let info = serde_json::json!({
            "path": path, "kind": "node", "state": "running", "restarts": 0, "since_ms": 0,
            "last_failure": null, "queue_depth": null, "oldest_ms": null,
        });
        serde_json::from_value(info).unwrap()
    }

    #[test]
    fn a_node_without_an_answer_is_named() {
        let told =
            |reason, detail| unanswered("b", &Failure::new(Outcome::Unknown, reason, detail)).to_string();
        assert_eq!(told(Reason::ConnectionLost, "the peer fell silent"), "b does not answer");
        assert_eq!(told(Reason::Unreachable, "b fell silent 3s ago"), "b fell silent 3s ago");
    }

    #[test]
    fn a_tree_is_indented_also_where_names_hold_slashes() {
        let actors = [
            "node",
            "node/connection/b",
            "node/connection/b/channel/10",
            "node/connection/b/channel/9",
            "node/connection/b/session",
            "node/listener/quic://[::1]:4433",
        ]
        .map(actor);
        let lines: Vec<_> = lines(actors.into()).into_iter().map(|TreeLine { line, .. }| line).collect();
        assert_eq!(
            lines,
            [
                "node",
                "├─ connection/b",
                "│  ├─ channel/9",
                "│  ├─ channel/10",
                "│  └─ session",
                "└─ listener/quic://[::1]:4433",
            ]
        );
    }
}
