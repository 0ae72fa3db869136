//! `qmesh nodes`: lists the nodes that are alive, and those that fell silent.

use std::{process::ExitCode, time::Duration};

use qmesh::NodeInfo;
use tokio::time::timeout;

use crate::{
    connect::Target,
    health,
    output::{self, OutputFormat, Shade, Table, TableCell, faint},
    text,
};

/// How long to wait for what other nodes say of nodes that they refuse.
const OTHERS_MAX: Duration = Duration::from_millis(500);

/// Lists the nodes.
///
/// # Errors
/// No node answers.
pub(crate) async fn run(target: Target, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let mut client = target.connect().await?;
    let mut nodes = client.nodes().await?;
    if output == OutputFormat::Json {
        client.close().await;
        // Programs get the nodes that are alive. `qmesh doctor -o json` reports the others.
        output::json(&nodes)?;
        return Ok(ExitCode::SUCCESS);
    }
    // An error here is no reason to fail: the node has answered the main question.
    let about = client.about().await.ok();
    let others = timeout(OTHERS_MAX, client.abouts()).await.ok().and_then(Result::ok).unwrap_or_default();
    let asked = client.node().to_owned();
    client.close().await;
    let others: Vec<_> = others.into_values().filter_map(Result::ok).collect();
    let refused = health::count_refused(about.iter().chain(&others));
    nodes.extend(about.map(|about| about.gone).unwrap_or_default());
    let headings = ["NODE", "STATE", "ID", "ADDRESS", "SERVICES", "ZONE", "PATH", "RTT"];
    let mut table = Table::new(headings).spare(&["ID", "ZONE", "RTT", "PATH", "ADDRESS", "SERVICES"]);
    for node in &nodes {
        table.row(row(node, &asked));
    }
    table.print()?;
    for node in nodes.iter().filter(|node| !node.blocked.is_empty()) {
        let (path, why) = (node.path.as_deref().unwrap_or_default(), node.blocked.values());
        let why = why.map(String::as_str).collect::<Vec<_>>().join("; ");
        output::prose(format!(
            "{asked} talks to {} over {path}, as a better path does not work: {why}",
            node.name
        ))?;
    }
    output::line(faint(&format!("\nas seen by node {asked}")))?;
    if refused > 0 {
        let are = if refused == 1 { "is" } else { "are" };
        let (nodes, program) = (text::count(refused, "node"), text::program());
        output::prose(format!("{nodes} {are} refused by others: {program} doctor says why"))?;
    }
    Ok(ExitCode::SUCCESS)
}

fn row(node: &NodeInfo, asked: &str) -> [TableCell; 8] {
    let state = match node.state.as_str() {
        "ready" => Shade::Good,
        "gone" => Shade::Bad,
        _ => Shade::Odd,
    };
    let round_trip = match node.round_trip_us {
        _ if node.name == asked => TableCell::new("-".to_owned(), Shade::Faint),
        _ if node.gone_ms.is_some() => TableCell::new("-".to_owned(), Shade::Faint),
        _ if !node.connected => TableCell::new("no session".to_owned(), Shade::Odd),
        Some(us) => TableCell::new(text::duration_us(us), Shade::Plain),
        None => TableCell::new("-".to_owned(), Shade::Faint),
    };
    [
        TableCell::new(node.name.clone(), Shade::Name),
        TableCell::new(
            node.gone_ms
                .map_or_else(|| node.state.clone(), |since| format!("gone {}", text::duration_ms(since))),
            state,
        ),
        TableCell::new(node.id.chars().take(6).collect(), Shade::Faint),
        TableCell::new(text::addresses(&node.addresses).join("\n"), Shade::Plain),
        TableCell::new(node.services.join(", "), Shade::Plain),
        TableCell::new(node.zone.clone().unwrap_or_default(), Shade::Plain),
        TableCell::new(
            node.path.clone().unwrap_or_else(|| "-".to_owned()),
            if node.blocked.is_empty() { Shade::Plain } else { Shade::Odd },
        ),
        round_trip,
    ]
}
