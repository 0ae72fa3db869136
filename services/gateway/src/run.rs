//! A one-line `main` for a program whose node may have a gateway.

use std::{future::pending, process::ExitCode, sync::Arc};

use qmesh::{NodeBuilder, Program, ProgramResult, run_with_flags};

use crate::{args::GatewayArgs, port::PortAddress};

/// Like [`qmesh::run`], but adds `--gateway`, `--qtalk`, `--gopherpipe` and the other flags of `qmesh
/// gateway`:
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
    run_with(async move |program| {
        program.start(serve).await?;
        pending().await
    })
}

/// Like [`qmesh::run_with`], with the flags of [`run`]. The ports open once the program has started its node:
///
/// ```no_run
/// # #[derive(serde::Deserialize)] struct Shop { service: String }
/// fn main() -> std::process::ExitCode {
///     qmesh_gateway::run_with(async |program| {
///         let shop: Shop = program.settings("shop")?;
///         program.start(|node| node.serve(qmesh_services::echo::server().named(&shop.service))).await?;
///         program.draining().await;
///         Ok(())
///     })
/// }
/// ```
///
/// The future of `work` is dropped if a port cannot be opened, or when the input of `--qtalk stdio:` ends.
///
/// # Panics
/// As [`qmesh::run`].
pub fn run_with(work: impl AsyncFnOnce(Program) -> ProgramResult) -> ExitCode {
    run_with_flags(async move |program, args: GatewayArgs| {
        let mut work = Box::pin(work(program.clone()));
        let node = tokio::select! {
            biased;
            node = program.started() => node,
            result = &mut work => return result,
        };
        let Some(ports) = args.open(&node, false).await?.map(Arc::new) else { return work.await };
        for address in ports.addresses() {
            let name = if matches!(address, PortAddress::Http(_)) { "gateway" } else { address.protocol() };
            tracing::info!(target: "qmesh::run", "{name}: {address}");
        }
        // Keep the ports open after the work ends, so that their calls finish while the node drains.
        let open_ports = Arc::clone(&ports);
        node.spawn(async move {
            let _open = open_ports;
            pending::<()>().await;
        });
        tokio::select! {
            biased;
            result = work => result,
            () = ports.input_ended() => Ok(()),
        }
    })
}
