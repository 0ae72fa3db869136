//! Exports the telemetry of this process, as configured by the `OTEL_*` variables and `--metrics`.

use qmesh_transport::Runtimes;
use tokio::{net::TcpListener, task::JoinSet};

use crate::{
    run::{Probes, logs, parse::addresses::HttpAddress, problem::ProgramError},
    task::Executor,
    telemetry::{Export, Telemetry},
};

/// A running export. [`end`](Self::end) flushes it.
#[derive(Debug)]
pub struct Exporting {
    export: Export,
    /// The task that serves `/metrics` and the probes at `address`.
    server: JoinSet<()>,
    address: Option<HttpAddress>,
}

impl Exporting {
    /// Starts the export for a program with this name and version. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// Fails if the address is in use, or if a thread cannot be spawned.
    pub async fn begin(
        name: &str,
        version: Option<&str>,
        metrics: Option<HttpAddress>,
        probes: Probes,
    ) -> Result<Self, ProgramError> {
        // Suppress logging here, because the SDK would log its own warnings about the same variables.
        let export = tracing::dispatcher::with_default(&tracing::Dispatch::none(), || {
            Export::of_process(name, version, std::env::vars_os(), metrics.is_some())
        });
        let export = export.map_err(|error| ProgramError::failed(error.to_string()))?;
        if let Some(layer) = export.log_layer() {
            logs::add_layer(layer);
        }
        for ignored in export.ignored() {
            tracing::warn!(target: "qmesh::run", "{ignored}");
        }
        let (mut server, mut bound) = (JoinSet::new(), None);
        if let Some((HttpAddress(address), metrics)) = metrics.zip(export.metrics()) {
            let listen_error = |error| {
                ProgramError::failed(format!("cannot listen on {address} for metrics: {error}"))
                    .hint("choose another address; --metrics 0 lets the system choose a port")
            };
            // The port belongs to the node runtime, so that it answers while the program blocks its workers.
            let executor = Executor::of_node(Runtimes::current().map_err(listen_error)?.as_ref());
            let listener = executor.within(TcpListener::bind(address)).await.map_err(listen_error)?;
            bound = Some(HttpAddress(listener.local_addr().map_err(listen_error)?));
            let tasks = probes.port.clone();
            let for_limit = probes.clone();
            let limiter = move || for_limit.limiter();
            let serving =
                metrics.clone().serve_with_probes(listener, tasks, limiter, move |path| probes.check(path));
            executor.enter(|| server.spawn(serving));
        }
        Ok(Self { export, server, address: bound })
    }

    /// Creates a no-op export.
    #[must_use]
    pub fn none() -> Self {
        Self { export: Export::none(), server: JoinSet::new(), address: None }
    }

    /// The address of the metrics endpoint, with the port that was actually bound.
    #[must_use]
    pub const fn address(&self) -> Option<HttpAddress> {
        self.address
    }

    /// The telemetry for a node or a client of this process.
    pub fn telemetry(&self) -> Telemetry {
        self.export.telemetry()
    }

    /// Flushes the remaining telemetry and stops the export.
    pub async fn end(self) {
        drop(self.server);
        if let Err(error) = self.export.end().await {
            tracing::warn!(target: "qmesh::run", %error, "the last telemetry could not be sent");
        }
    }
}
