//! The `gateway` binary.

use std::{net::SocketAddr, process::ExitCode};

use serde::Deserialize;
use tokio::net::TcpListener;

/// The `[gateway]` table of the settings.
#[derive(Deserialize)]
struct Settings {
    http: SocketAddr,
}

fn main() -> ExitCode {
    qmesh::run_with(async |program| {
        let settings: Settings = program.settings("gateway")?;
        let http = TcpListener::bind(settings.http).await?;
        let node = program.start(|node| node).await?;
        axum::serve(http, gateway::routes(node)).with_graceful_shutdown(program.draining()).await?;
        Ok(())
    })
}
