//! Replaces the certificate, key and trusted CAs of a running node. The node keeps its id and its sessions.

use std::time::Duration;

use qmesh_transport::{Credentials, Identity};

use crate::{
    events::MeshEvent,
    node::NodeInner,
    time::{
        duration::HumanDuration,
        wall_clock::{system_time, unix_secs},
    },
};

/// A certificate in memory is not replaced early for one that expires at most this much later.
const EQUIVALENT_WITHIN: Duration = Duration::from_mins(1);

impl NodeInner {
    /// The certificate, key and trusted CAs that the node uses now.
    pub(crate) fn current_credentials(&self) -> Credentials {
        let renewed = self.renewed.lock().clone();
        renewed.unwrap_or_else(|| self.credentials().clone())
    }

    /// Loads the node's credentials from `identity`, and returns whether they replaced the current ones.
    pub(crate) fn reload_credentials(&self, identity: &Identity) -> Result<bool, String> {
        let loaded = identity.credentials(self.name()).map_err(|error| error.to_string())?;
        // An identity in memory may issue an equivalent certificate on every call.
        let is_stored = identity.is_in_files() || identity.data_dir().is_some();
        let is_better = || {
            let current = self.current_credentials();
            let now = self.date();
            let margin = if current.is_due_for_renewal(now) { Duration::ZERO } else { EQUIVALENT_WITHIN };
            loaded.begins_at() <= now
                && (loaded.expires_at() > current.expires_at() + margin || current.begins_at() > now)
        };
        if is_stored || is_better() { self.use_credentials(&loaded) } else { Ok(false) }
    }

    /// Uses these credentials from now on, and returns whether they differ from the current ones.
    ///
    /// # Errors
    /// Peers would reject the new certificate. The current certificate stays in use. The offered CAs still
    /// apply if it is valid under them, so that a removed CA does not stay trusted.
    pub(crate) fn use_credentials(&self, offered: &Credentials) -> Result<bool, String> {
        let _one_at_a_time = self.renewing.lock();
        let current = self.current_credentials();
        if current.has_same_certificates(offered) {
            return Ok(false);
        }
        let switched = self.switch_credentials(&current, offered);
        if switched.is_err()
            && current.authorities() != offered.authorities()
            && let Ok(kept) = current.with_authorities_of(offered)
        {
            self.apply_credentials(&current, &kept)?;
        }
        switched.map(|()| true)
    }

    fn switch_credentials(&self, current: &Credentials, offered: &Credentials) -> Result<(), String> {
        if !current.certificate_chain().starts_with(offered.certificate_chain()) {
            self.check_renewal(current, offered)?;
        }
        let newer = current.followed_by(offered).map_err(|error| error.to_string())?;
        self.apply_credentials(current, &newer)
    }

    fn apply_credentials(&self, current: &Credentials, newer: &Credentials) -> Result<(), String> {
        // Start with gossip, which fails if the new chain does not fit into the node's record.
        self.gopher_map().renew(newer.clone()).map_err(|error| error.to_string())?;
        self.sockets().renew(newer).map_err(|error| error.to_string())?;
        *self.renewed.lock() = Some(newer.clone());
        self.credentials_changed.bump();
        self.renewal_checks.bump();
        if !current.has_same_chain(newer) {
            self.events().emit(MeshEvent::CertificateRenewed { expires: unix_secs(newer.expires_at()) });
            self.warn_of_early_expiry();
        }
        if newer.authorities() != current.authorities() {
            let authorities = newer.authority_ids().iter().map(ToString::to_string).collect();
            self.events().emit(MeshEvent::TrustChanged { authorities });
            // The revocation lists of a new CA were ignored until now.
            self.read_stored_lists();
            self.lists_announced.bump();
            self.reverify_policy();
        }
        self.read_issued_lists();
        Ok(())
    }

    /// Checks that the peers will accept the `offered` certificate.
    fn check_renewal(&self, current: &Credentials, offered: &Credentials) -> Result<(), String> {
        let (now, peer) = (system_time(), offered.peer_identity());
        if let Ok(wait) = offered.begins_at().duration_since(now) {
            return Err(format!("the new certificate is not valid for another {}", whole_seconds(wait)));
        }
        let checked = offered.clone().with_revocations(self.revocations()).check_peer(&peer, now);
        checked.map_err(|refused| format!("peers would refuse this node: {refused}"))?;
        if [current.id(), current.peer_identity().key_id()].contains(&peer.key_id()) {
            return Ok(());
        }
        if self.revocations().revoke(&current.peer_identity()) {
            return Err(
                "the new certificate has a new key, and the old key was revoked: restart the node".into()
            );
        }
        Ok(())
    }

    /// Warns if an intermediate CA expires before the node's certificate does.
    pub(crate) fn warn_of_early_expiry(&self) {
        let credentials = self.current_credentials();
        if credentials.outlives_issuer() {
            let left = credentials.expires_at().duration_since(system_time()).unwrap_or_default();
            tracing::warn!(
                target: "qmesh::runtime", node = self.name(),
                "the certificate outlives its intermediate CA, and expires with it in {}", whole_seconds(left)
            );
        }
    }
}

const fn whole_seconds(time: Duration) -> HumanDuration {
    HumanDuration(Duration::from_secs(time.as_secs() + 1))
}
