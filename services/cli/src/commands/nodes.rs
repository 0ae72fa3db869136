//! `qmesh nodes`: lists live and unresponsive nodes.

use std::{process::ExitCode, time::Duration};

use qmesh::diagnostics::{NodeInfo, ServiceInfo};
use qmesh_terminal::{
    output::{self, OutputFormat, Shade, Table, TableCell, faint},
    text,
};
use tokio::time::timeout;

use crate::{connect::Target, health, service_list, session_path::SessionPath};

/// Timeout for asking the other nodes which peers they refuse.
const OTHER_REPORTS_TIMEOUT: Duration = Duration::from_millis(500);

/// Lists the nodes.
///
/// # Errors
/// No node responds.
pub(crate) async fn run(target: Target, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let mut client = target.connect().await?;
    let mut nodes = client.nodes().await?;
    if output == OutputFormat::Json {
        client.close().await;
        // JSON output lists only live nodes. `qmesh doctor -o json` reports the rest.
        output::json(&nodes)?;
        return Ok(ExitCode::SUCCESS);
    }
    // Ignore errors in these extra queries, since the main query succeeded.
    let about = client.about().await.ok();
    let services = client.services().await.unwrap_or_default();
    let other_reports =
        timeout(OTHER_REPORTS_TIMEOUT, client.abouts()).await.ok().and_then(Result::ok).unwrap_or_default();
    let connected_node = client.node().to_owned();
    client.close().await;
    let other_reports: Vec<_> = other_reports.into_values().filter_map(Result::ok).collect();
    let refused = health::count_refused(about.iter().chain(&other_reports));
    // `about` is the connected node's report on itself. Its `gone` lists the dead nodes.
    nodes.extend(about.map(|about| about.gone).unwrap_or_default());
    let headings = ["NODE", "STATE", "ID", "ADDRESS", "SERVICES", "ZONE", "PATH", "RTT"];
    let mut table = Table::new(headings).droppable(&["ID", "ZONE", "RTT", "PATH", "ADDRESS", "SERVICES"]);
    for node in &nodes {
        table.row(row(node, &connected_node, &services));
    }
    table.print()?;
    for why in nodes.iter().filter_map(|node| explain_path(node, &connected_node)) {
        output::prose(why)?;
    }
    output::line("")?;
    output::prose(faint("PATH: how a node is reached (unix is a Unix socket); RTT: round-trip time"))?;
    output::line(faint(&format!("as seen by node {connected_node}")))?;
    if refused > 0 {
        let are = if refused == 1 { "is" } else { "are" };
        let (nodes, program) = (text::count(refused, "node"), text::program());
        output::prose(format!("{nodes} {are} refused by others: {program} doctor says why"))?;
    }
    Ok(ExitCode::SUCCESS)
}

/// If the session to `node` does not use the best path that both sides support, explains why.
fn explain_path(node: &NodeInfo, connected_node: &str) -> Option<String> {
    // `blocked` lists the better paths that were tried without success.
    if node.blocked.is_empty() {
        return None;
    }
    let path = node.path.as_deref()?;
    Some(SessionPath { node: connected_node, peer: &node.name, path, blocked: &node.blocked }.describe())
}

fn row(node: &NodeInfo, connected_node: &str, services: &[ServiceInfo]) -> [TableCell; 8] {
    let state = match node.state.as_str() {
        "ready" => Shade::Good,
        "gone" => Shade::Bad,
        _ => Shade::Warning,
    };
    let round_trip = match node.round_trip_us {
        _ if node.name == connected_node => TableCell::new("-".to_owned(), Shade::Faint),
        _ if node.gone_ms.is_some() => TableCell::new("-".to_owned(), Shade::Faint),
        _ if !node.connected => TableCell::new("no session".to_owned(), Shade::Warning),
        Some(us) => TableCell::new(text::duration_us(us), Shade::Plain),
        None => TableCell::new("-".to_owned(), Shade::Faint),
    };
    let announced = text::addresses(&node.addresses).into_iter().map(str::to_owned);
    let addresses: Vec<_> =
        announced.chain(node.observed.iter().map(|seen| format!("{seen} (seen)"))).collect();
    let path = node.relay.as_ref().map(|relay| format!("relay {relay}")).or_else(|| node.path.clone());
    [
        TableCell::new(node.name.clone(), Shade::Name),
        TableCell::new(
            node.gone_ms
                .map_or_else(|| node.state.clone(), |since| format!("gone {}", text::duration_ms(since))),
            state,
        ),
        TableCell::new(node.id.chars().take(6).collect(), Shade::Faint),
        TableCell::new(addresses.join("\n"), Shade::Plain),
        TableCell::new(
            service_list::in_brief(node.services.iter().map(String::as_str), services),
            Shade::Plain,
        ),
        TableCell::new(node.zone.clone().unwrap_or_default(), Shade::Plain),
        TableCell::new(
            path.unwrap_or_else(|| "-".to_owned()),
            if node.blocked.is_empty() { Shade::Plain } else { Shade::Warning },
        ),
        round_trip,
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_worse_path_is_explained_with_each_reason() {
        let node = serde_json::json!({
            "name": "b", "id": "b0", "state": "ready", "addresses": [], "services": [], "zone": null,
            "incarnation": 1, "connected": true, "round_trip_us": null, "path": "tcp",
            "blocked": {"quic": "no answer", "unix": "permission denied"},
        });
        let mut node: NodeInfo = serde_json::from_value(node).unwrap();
        assert_eq!(
            explain_path(&node, "a").as_deref(),
            Some("a talks to b over tcp, as a better path does not work: no answer; permission denied")
        );
        let mut gone = node.clone();
        gone.path = None;
        assert_eq!(explain_path(&gone, "a"), None, "there is no session to explain");
        node.blocked.clear();
        assert_eq!(explain_path(&node, "a"), None);
    }
}
