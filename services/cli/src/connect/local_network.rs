//! Finds nodes in the local network by multicast DNS.

use std::time::Duration;

use qmesh::directory::{Mdns, SeedSource};
use tokio::time::{Instant, sleep};

use super::{identity::NamedIdentity, race::Candidate};

/// How often to check for responses.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Waits up to `time_limit` for nodes of the client's mesh. Returns as soon as at least one is found.
pub(super) async fn search(caller: &NamedIdentity, time_limit: Duration) -> Result<Vec<Candidate>, String> {
    let credentials = caller.identity.client_credentials(&caller.name).map_err(|error| error.to_string())?;
    let mdns = Mdns::start(&credentials).map_err(|error| error.to_string())?;
    let (source, deadline) = (SeedSource::Mdns(mdns), Instant::now() + time_limit);
    while Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        let found = source.resolve().await.map_err(|error| error.to_string())?;
        if !found.is_empty() {
            return Ok(found.into_iter().map(|address| Candidate { name: None, address }).collect());
        }
    }
    Ok(Vec::new())
}
