//! Fetches the descriptions of running services.

use std::time::Duration;

use qmesh::{Reason, description::Description, diagnostics::ControlClient};
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::{OutputFormat, notice},
};

use crate::{commands::services, connect::Target};

/// How long to wait for an endpoint of a service.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The services found in the mesh.
pub(super) struct Running {
    pub(super) descriptions: Vec<Description>,
    /// The names of all running services, including those that were not queried or returned no description.
    pub(super) services: Vec<String>,
}

/// The services to query.
#[derive(Clone, Copy)]
pub(super) enum ServiceSelection<'a> {
    /// The services that the user named, or all of them if the list is empty.
    Named(&'a [String]),
    /// Each of these services, if it is running.
    IfRunning(&'a [String]),
}

pub(super) async fn fetch(
    target: &Target,
    selection: ServiceSelection<'_>,
    output: OutputFormat,
) -> anyhow::Result<Running> {
    let mut client = target.connect().await?;
    let running = Box::pin(fetch_through(&mut client, selection, output)).await;
    client.close().await;
    running
}

async fn fetch_through(
    client: &mut ControlClient,
    selection: ServiceSelection<'_>,
    output: OutputFormat,
) -> anyhow::Result<Running> {
    let services: Vec<_> = client.services().await?.into_iter().map(|service| service.name).collect();
    let mut names = Vec::new();
    match selection {
        ServiceSelection::Named([]) => names.clone_from(&services),
        ServiceSelection::IfRunning(known) => names.extend(known.iter().cloned()),
        ServiceSelection::Named(typed_names) => {
            for typed in typed_names {
                names.push(match services::find(client, typed).await? {
                    Ok(name) => name,
                    Err(missing) if missing.similar.is_some() => {
                        return Err(missing.typo_error(typed, Exit::NotSent).into());
                    }
                    // Keep the name as typed, since the node may discover the service shortly.
                    Err(_) => typed.clone(),
                });
            }
        }
    }
    names.sort();
    names.dedup();
    let mut descriptions = Vec::new();
    for name in names {
        match (client.describe(&name, DESCRIBE_TIMEOUT).await?, selection) {
            (Ok(description), ServiceSelection::Named(named))
                if services::is_http(description.methods.iter().map(|method| &method.signature)) =>
            {
                if !named.is_empty() {
                    return Err(services::http_error(&name).into());
                }
                notice(&format!("skipping {name}: an HTTP service has no contract"), output);
            }
            (Ok(description), _) => descriptions.push(description),
            (Err(failure), ServiceSelection::IfRunning(_))
                if failure.reason() == Reason::NoEndpoint && !services.contains(&name) => {}
            (Err(failure), ServiceSelection::Named([])) if failure.reason() == Reason::Incompatible => {
                notice(&format!("skipping {name}: {}", failure.detail()), output);
            }
            (Err(failure), _) => return Err(Problem::from(failure).into()),
        }
    }
    Ok(Running { descriptions, services })
}
