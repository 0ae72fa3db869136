//! `main` in one line, for a program whose node may have a gateway.

use std::{future::pending, process::ExitCode};

use qmesh::{__cli::run_with_flags, NodeBuilder};

use crate::args::{GatewayArgs, url};

/// As [`qmesh::run`], and the program has `--gateway ADDRESS` with the other flags of `qmesh gateway`:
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
        let port = args.open(&node, false).await?;
        if let Some(port) = &port {
            tracing::info!(target: "qmesh::run", "gateway: {}", url(port));
        }
        pending().await
    })
}
