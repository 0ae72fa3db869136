//! The startup summary of commands that run a node.

use std::{future::pending, io};

pub(crate) use qmesh::__cli::hosting::{Hosting, Plan};
use qmesh::{
    Address, Node, NodeBuilder,
    diagnostics::{OpenConsole, ServiceInfo},
};
use qmesh_gateway::{PortAddress, Ports};
use qmesh_services::Stock;
use qmesh_terminal::{
    output::{self, OutputFormat, Shade, Table, TableCell, bold},
    text,
};
use serde::Serialize;

use crate::{buffered_log::BufferedLog, service_list};

/// The startup summary of a node.
#[derive(Debug, Serialize)]
pub(crate) struct StartupSummary {
    node: String,
    id: String,
    mesh: String,
    addresses: Vec<String>,
    services: Vec<String>,
    /// Tells which services are internal.
    #[serde(skip)]
    known_services: Vec<ServiceInfo>,
    data_dir: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    metrics: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    console: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    gateway: Option<String>,
    /// The ports of protocols other than HTTP. JSON output prints each of them on a separate line.
    #[serde(skip)]
    listeners: Vec<PortAddress>,
}

/// The JSON output for a non-HTTP listener.
#[derive(Serialize)]
struct Listening {
    protocol: &'static str,
    address: String,
}

/// Resolves when the qtalk peer on standard input disconnects. The caller then stops the node.
pub(crate) async fn input_ended(gateway: Option<&Ports>) {
    let Some(ports) = gateway else { return pending().await };
    ports.input_ended().await;
    tracing::info!(target: "qmesh::cli", "the session on standard input has ended: waiting for open calls");
}

/// Adds built-in services to a node.
pub(crate) fn serve(services: &[Stock], node: NodeBuilder) -> NodeBuilder {
    services.iter().fold(node, |node, stock| stock.serve(node))
}

/// Prints how to stop the node, and then the log lines that were buffered during startup.
///
/// # Errors
/// Standard output cannot be written to.
pub(crate) fn finish_announcement(log: &BufferedLog, output: OutputFormat) -> io::Result<()> {
    if output == OutputFormat::Table {
        output::line("\nCtrl-C shuts the node down. Its log follows.\n")?;
    }
    log.release();
    Ok(())
}

// === impl StartupSummary ===

impl StartupSummary {
    /// Summarizes a running node. `plan` holds the parameters that the node was started with.
    pub(crate) fn new(
        plan: &Plan<'_>,
        services: &[&str],
        node: &Node,
        console: Option<&OpenConsole>,
        gateway: Option<&Ports>,
    ) -> Self {
        let ports = gateway.into_iter().flat_map(Ports::addresses).cloned();
        let (http, listeners): (Vec<_>, _) = ports.partition(|port| matches!(port, PortAddress::Http(_)));
        Self {
            node: node.name().to_owned(),
            id: node.id().to_string(),
            mesh: plan.identity.mesh().to_owned(),
            addresses: node.addresses().iter().map(Address::to_string).collect(),
            services: services.iter().copied().map(str::to_owned).collect(),
            known_services: node.services(),
            data_dir: plan.data_dir.display().to_string(),
            metrics: plan.hosting.metrics.map(|address| address.url("metrics")),
            console: console.map(OpenConsole::url),
            gateway: http.first().map(PortAddress::to_string),
            listeners,
        }
    }

    /// Prints that the node runs.
    ///
    /// # Errors
    /// Standard output cannot be written to.
    pub(crate) fn announce(&self, output: OutputFormat) -> anyhow::Result<()> {
        match output {
            OutputFormat::Json => {
                output::json(self)?;
                for port in &self.listeners {
                    output::json(&Listening { protocol: port.protocol(), address: port.to_string() })?;
                }
            }
            OutputFormat::Table => self.print()?,
        }
        Ok(())
    }

    /// The summary for a log.
    pub(crate) fn in_one_line(&self) -> String {
        let Self { node, mesh, addresses, metrics, console, gateway, .. } = self;
        let ports = [("console", console), ("gateway", gateway), ("metrics", metrics)];
        let ports = ports.iter().filter_map(|(name, url)| Some(format!(", {name} {}", url.as_ref()?)));
        format!(
            "node {node} is running at {}, in mesh {mesh}{}",
            addresses.join(", "),
            String::from_iter(ports)
        )
    }

    fn print(&self) -> anyhow::Result<()> {
        output::line(format!("The node {} is running.\n", bold(&self.node)))?;
        let mut facts = Table::new(["", "", ""]);
        let listeners = self.listeners.iter().map(|port| (port.protocol(), port.to_string()));
        let names = self.services.iter().map(String::as_str);
        let (internal, own): (Vec<_>, Vec<_>) =
            names.partition(|name| service_list::is_internal(name, &self.known_services));
        // A node without other services was started for the internal ones.
        let (named, folded) = if own.is_empty() { (internal, Vec::new()) } else { (own, internal) };
        let node_facts = [
            ("mesh", self.mesh.clone()),
            ("id", self.id.clone()),
            ("address", text::addresses(&self.addresses).join("\n")),
            ("services", named.join(", ")),
            ("internal", service_list::packages(&folded)),
            ("data", self.data_dir.clone()),
            ("metrics", self.metrics.clone().unwrap_or_default()),
            ("console", self.console.clone().unwrap_or_default()),
            ("gateway", self.gateway.clone().unwrap_or_default()),
        ];
        for (key, value) in node_facts.into_iter().chain(listeners) {
            if value.is_empty() {
                continue;
            }
            facts.row([
                TableCell::new(format!("  {key}"), Shade::Faint),
                TableCell::new(value, Shade::Plain),
                TableCell::new(String::new(), Shade::Plain),
            ]);
        }
        Ok(facts.print()?)
    }
}
