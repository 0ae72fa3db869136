//! The loop that renews the node's certificate. The node keeps its id and its sessions.

mod files;
mod roots;

use std::{
    pin::pin,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use qmesh_transport::{Backoff, Credentials, Identity};
use tokio::time::{Instant, timeout, timeout_at};

use crate::{
    events::{self, MeshEvent},
    node::NodeInner,
    report::expiry::CERTIFICATE,
    time::{ClockWatch, wall_clock::unix_secs},
};

/// Maximum interval between checks for a newer certificate. A CA on this host or in the mesh issues one after
/// half of the current certificate's lifetime.
const CHECK_INTERVAL: Duration = Duration::from_secs(60 * 60);
/// Minimum number of checks during a certificate's lifetime, unless they would be less than
/// [`RETRY_INTERVAL`] apart.
const CHECKS_PER_LIFETIME: u32 = 24;
/// Time after startup to find a node that can issue certificates, before logging a warning.
const FIRST_WAIT: Duration = Duration::from_secs(60);
/// Interval at which a node with an expired certificate asks its seeds for a new one.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Backoff after a failed renewal.
const BACKOFF: Backoff = Backoff::new(RETRY_INTERVAL, CHECK_INTERVAL);
/// Backoff while the node moves to a new root CA. Its issuer may be moving at the same time.
const MOVE_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), CHECK_INTERVAL);
/// Time before expiry at which the node warns about an intermediate CA that was not extended.
const WARN_BEFORE: Duration = Duration::from_secs(14 * 24 * 60 * 60);

pub(crate) async fn run(node: Arc<NodeInner>, identity: Identity) -> Result<(), String> {
    node.warn_of_early_expiry();
    tokio::select! {
        biased;
        never = files::follow(&node, &identity) => match never {},
        never = roots::follow(&node, &identity) => match never {},
        never = follow_clock(&node) => match never {},
        never = keep_renewed(&node, &identity) => match never {},
    }
}

/// Has all certificates checked after a step of the clock, which the timers of the regular checks do not see.
async fn follow_clock(node: &NodeInner) -> ! {
    let mut clock = ClockWatch::new(node.clock());
    loop {
        clock.stepped().await;
        node.renewal_checks.bump();
        node.clock_stepped.bump();
    }
}

async fn keep_renewed(node: &Arc<NodeInner>, identity: &Identity) -> ! {
    let mut backoff = BACKOFF;
    let mut requested = node.renewal_checks.follow();
    loop {
        let interval = node.current_credentials().lifetime() / CHECKS_PER_LIFETIME;
        let mut next_check = Instant::now() + interval.clamp(RETRY_INTERVAL, CHECK_INTERVAL);
        let needs_extension = !node.extend_authority().await;
        if !identity.is_in_files() {
            node.report_renewal(node.reload_credentials(identity));
        }
        if needs_renewal_by_mesh(node, identity) {
            let mut renewing = pin!(renew_by_mesh(node, identity));
            let first = timeout(FIRST_WAIT, renewing.as_mut()).await;
            let is_pending = first.is_err();
            node.apply_renewal(first.ok());
            node.warn_before_expiry();
            if is_pending {
                node.apply_renewal(timeout_at(next_check, renewing).await.ok());
            }
        } else {
            node.warn_before_expiry();
        }
        // Retry with backoff, because a response can be lost, for example when its session is replaced.
        if needs_extension
            || needs_renewal_by_mesh(node, identity)
            || node.current_credentials().is_authority_replaced()
        {
            next_check = next_check.min(Instant::now() + backoff.next_delay(node.random().next()));
        } else {
            backoff = BACKOFF;
        }
        let was_requested = timeout_at(next_check, requested.changed()).await.is_ok();
        if was_requested && node.current_credentials().is_authority_replaced() {
            backoff = MOVE_BACKOFF;
        }
    }
}

/// Whether the node has to ask the mesh for a new certificate.
fn needs_renewal_by_mesh(node: &NodeInner, identity: &Identity) -> bool {
    let own = node.current_credentials();
    // A host with an intermediate CA moves that CA to the new root, and then issues its own certificate.
    let has_intermediate =
        node.issuer().is_some_and(|issuer| issuer.authority().intermediate_expires_at().is_some());
    let is_due = own.is_due_for_renewal(node.date()) || own.is_authority_replaced() && !has_intermediate;
    is_due && identity.is_renewed_by_mesh(node.name())
}

/// Asks the mesh for a new certificate as soon as a node can issue one, and stores it.
async fn renew_by_mesh(node: &Arc<NodeInner>, identity: &Identity) -> Result<Credentials, String> {
    let mut changes = node.follow_changes();
    loop {
        let own = node.current_credentials();
        let is_valid = (own.begins_at()..own.expires_at()).contains(&node.date());
        let response = match node.parts.control.renew(node).await {
            None if !is_valid => node.ask_refusing_seeds().await,
            response => response,
        };
        if let Some(response) = response {
            let stored = identity.replace_certificate(node.name(), &response?);
            return stored.map_err(|error| error.to_string());
        }
        // Also retry on a timer. Session changes normally wake this loop, but a node without a valid
        // certificate has no sessions.
        let _elapsed = timeout(RETRY_INTERVAL, changes.changed()).await;
    }
}

impl NodeInner {
    /// Applies the mesh's response to a renewal request. `response` is `None` if no response arrived in time.
    fn apply_renewal(&self, response: Option<Result<Credentials, String>>) {
        if let Some(response) = response {
            self.report_renewal(response.and_then(|newer| self.use_credentials(&newer)));
        }
    }

    /// Reports a failed renewal. Returns whether the credentials have changed.
    pub(crate) fn report_renewal(&self, renewed: Result<bool, String>) -> bool {
        renewed.unwrap_or_else(|why| {
            self.events().emit(MeshEvent::CertificateNotRenewed { why: events::why(why) });
            false
        })
    }

    /// Requests a new certificate from the seeds and known peers that refuse this node because its
    /// certificate has expired or is not valid yet.
    async fn ask_refusing_seeds(&self) -> Option<Result<String, String>> {
        let (mut refusing, sockets) = (self.unresponsive_seeds().refusing(), self.sockets().bound);
        refusing.extend(self.parts.peer_store.known().refusing());
        let (own, mut refused) = (self.current_credentials(), None);
        for address in refusing.iter().filter_map(|seed| seed.parse::<qmesh_transport::Address>().ok()) {
            for socket in &sockets {
                let asking = Box::pin(socket.ask_for_renewal(&address));
                let is_seed = self.unresponsive_seeds().has_refused(&address.to_string());
                let response =
                    if is_seed { asking.await } else { self.guarded(None, &address, asking).await };
                // Skip a seed that cannot be dialled. The seed loop has already reported the error.
                let Ok(response) = response else { continue };
                let checked = response.and_then(|certificate| {
                    let checked = own.check_issued(&certificate, &own.renewal_request(), self.date());
                    checked.map(|()| certificate).map_err(|error| error.to_string())
                });
                match checked {
                    Ok(certificate) => return Some(Ok(certificate)),
                    Err(why) => refused = Some(Err(why)),
                }
            }
        }
        refused
    }

    /// Renews this host's delegated (intermediate) CA, if it has one. The certificates that a delegated CA
    /// issues expire no later than the CA itself. Returns `false` if a renewal is still due.
    async fn extend_authority(self: &Arc<Self>) -> bool {
        let Some(authority) = self.issuer().map(|issuer| issuer.authority().current()) else { return true };
        let Some(certificate) = authority.due_for_extension(self.date()) else { return true };
        let extended = self.parts.control.extend(self, certificate.to_owned()).await;
        let why = match extended {
            Some(Ok(certificate)) => match authority.take_extension(&certificate) {
                Ok(()) => {
                    tracing::info!(target: "qmesh::runtime", "the authority on this host was extended");
                    return true;
                }
                Err(error) => error.to_string(),
            },
            Some(Err(why)) => why,
            None => "no running node holds the mesh's authority".to_owned(),
        };
        let end = authority.intermediate_expires_at().unwrap_or(UNIX_EPOCH);
        let remaining = end.duration_since(self.date()).unwrap_or_default();
        if remaining < WARN_BEFORE {
            let (days, name) = (remaining.as_secs() / (24 * 60 * 60), self.name());
            let why = format!(
                "the authority on this host expires in {days} days, and with it all certificates that it has issued: {why}; \
                 start a node with the root authority, or run this on its host: `qmesh ca delegate {name}`"
            );
            self.events().emit(MeshEvent::CertificateNotRenewed { why: events::why(why) });
        }
        false
    }

    fn warn_before_expiry(&self) {
        let credentials = self.current_credentials();
        let expires = credentials.expires_at();
        let remaining = expires.duration_since(self.date()).unwrap_or_default();
        if remaining <= CERTIFICATE.scaled_to(credentials.lifetime()).warning {
            let days = remaining.as_secs() / (24 * 60 * 60);
            self.events().emit(MeshEvent::CertificateExpires { expires: unix_secs(expires), days });
        }
    }

    /// The current time on the node's wall clock.
    pub(crate) fn date(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_millis(self.clock().now_ms())
    }
}
