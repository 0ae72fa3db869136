//! `main` in one line, for a program whose node may have a gateway.

use std::{future::pending, process::ExitCode};

use qmesh::{__cli::run_with_flags, NodeBuilder};

use crate::{args::GatewayArgs, port::PortAddress};

/// As [`qmesh::run`], and the program has `--gateway`, `--qtalk` and `--gopherpipe` with the other flags of
/// `qmesh gateway`:
///
/// ```no_run
/// fn main() -> std::process::ExitCode {
///     qmesh_gateway::run(|node| node.serve(qmesh_services::echo::server()))
/// }
/// ```
///
/// # Panics
/// As [`qmesh::run`].
pub fn run(serve: impl FnOnce(NodeBuilder) -> NodeBuilder) -> ExitCode {
    run_with_flags(async move |program, args: GatewayArgs| {
        let node = program.start(serve).await?;
        let Some(ports) = args.open(&node, false).await? else { return pending().await };
        for address in ports.addresses() {
            let name = if matches!(address, PortAddress::Http(_)) { "gateway" } else { address.protocol() };
            tracing::info!(target: "qmesh::run", "{name}: {address}");
        }
        ports.input_ended().await;
        // The other ports stay until their calls have finished.
        node.shutdown().await;
        Ok(())
    })
}
