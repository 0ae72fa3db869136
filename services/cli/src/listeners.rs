//! Listeners for external clients: authentication, and the NATS port.

use std::{net::SocketAddr, path::PathBuf};

use qmesh::{Node, Rules, outside::PortCertificate};
use qmesh_gateway::__cli::{GatewayArgs, parse_address, parse_rules};
use qmesh_services::{Port, nats::NatsListener, outside::Callers, topics::Topics};
use qmesh_terminal::{
    exit::Problem,
    output::{self, OutputFormat, bold},
};
use serde_json::json;

use crate::{hosted_node::HostedNode, parse::paths};

/// Flags for external listeners and their authentication.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Clients of other protocols")]
pub(crate) struct ListenerArgs {
    /// Listen for NATS clients: PORT on 127.0.0.1, or IP:PORT.
    #[arg(long, value_name = "ADDRESS", value_parser = parse_address)]
    nats: Option<SocketAddr>,
    /// Allow only these service calls from NATS clients, such as 'echo.Echo/*'. Topics are not restricted. May
    /// be repeated (default: all calls that the rules of --authorize allow, or all calls if there are no rules).
    #[arg(long, value_name = "[CALLERS=]CALLS", requires = "nats", value_delimiter = ',')]
    nats_allow: Vec<String>,
    /// TLS certificate (PEM) for the NATS port, which makes TLS mandatory. Required unless the port is on
    /// loopback.
    #[arg(long, value_name = "FILE", requires_all = ["nats", "nats_key"], value_parser = paths::parser())]
    nats_cert: Option<PathBuf>,
    /// Private key (PEM) of the NATS certificate.
    #[arg(long, value_name = "FILE", requires = "nats_cert", value_parser = paths::parser())]
    nats_key: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) gateway: GatewayArgs,
}

/// A port that is open.
pub(crate) struct OpenPort {
    /// Its protocol, as a scheme.
    pub(crate) protocol: &'static str,
    pub(crate) port: Port,
}

impl ListenerArgs {
    /// Builds the authentication settings, which map each client to a caller name. `has_port` is whether the
    /// command opens a port of its own, besides the NATS port.
    ///
    /// # Errors
    /// A file or a rule is invalid, or no client could authenticate at a port.
    pub(crate) fn callers(&self, has_port: bool) -> Result<Callers, Problem> {
        // Report an invalid rule now, before the node starts and joins the mesh.
        self.nats_rules()?;
        let callers = self.gateway.callers.read().map_err(|error| Problem::from(&error))?;
        // True if no other authentication is configured, so that clients need a mesh certificate.
        let needs_certificates = self.gateway.callers.need_certificates();
        if needs_certificates && self.nats.is_some() && self.nats_cert.is_none() {
            let hint = "name its clients: --tokens FILE or --jwt-issuer URL\nor allow anonymous clients: --without-proof anonymous";
            return Err(Problem::usage("no client could authenticate at the NATS port").hint(hint));
        }
        if needs_certificates && (has_port || self.nats.is_some()) {
            tracing::warn!(target: "qmesh::cli", "only clients with a mesh certificate are accepted; see --without-proof");
        }
        Ok(callers)
    }

    fn nats_rules(&self) -> Result<Option<Rules>, Problem> {
        let rules = (!self.nats_allow.is_empty()).then(|| parse_rules("--nats-allow", &self.nats_allow));
        rules.transpose().map_err(|error| Problem::from(&error))
    }

    /// Opens the NATS port, if requested.
    ///
    /// # Errors
    /// A rule is invalid, the certificate cannot be read, or the port cannot be opened.
    pub(crate) async fn open_nats(
        &self,
        callers: Callers,
        node: &Node,
        topics: &Topics,
    ) -> Result<Option<OpenPort>, Problem> {
        let Some(address) = self.nats else { return Ok(None) };
        let mut listener = NatsListener::new(callers);
        if let Some(rules) = self.nats_rules()? {
            listener = listener.authorize_by(rules);
        }
        if let (Some(chain), Some(key)) = (&self.nats_cert, &self.nats_key) {
            let certificate = PortCertificate::from_files(chain, key);
            listener = listener.tls(certificate.map_err(|why| Problem::usage(why.to_string()))?);
        }
        let port = listener.listen(node, topics, address).await;
        let port =
            port.map_err(|why| Problem::usage(format!("the port {address} cannot be opened: {why}")))?;
        Ok(Some(OpenPort { protocol: "nats", port }))
    }
}

/// Prints a node's startup summary and its ports, and runs the node until a signal arrives. Shuts the node
/// down if a port failed to open.
///
/// # Errors
/// A port did not open, or standard output cannot be written to.
pub(crate) async fn run(
    mut node: HostedNode,
    ports: Result<Vec<OpenPort>, Problem>,
    output: OutputFormat,
) -> anyhow::Result<std::process::ExitCode> {
    if ports.is_err() {
        // Shut down gracefully, or peers would report the node as dead.
        node.node.shutdown().await;
    }
    let ports = ports?;
    node.announce()?;
    for OpenPort { protocol, port } in &ports {
        match output {
            OutputFormat::Json => output::json(&json!({ "protocol": protocol, "address": port.address() }))?,
            OutputFormat::Table => output::line(format!(
                "\nclients connect to {}",
                bold(&format!("{protocol}://{}", port.address()))
            ))?,
        }
    }
    node.wait_for_signal().await?;
    Ok(node.shut_down_after(async { drop(ports) }).await)
}
