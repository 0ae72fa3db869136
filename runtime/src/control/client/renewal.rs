//! Renews a control client's certificate. A client does not run continuously, so it renews when it connects.

use std::time::Duration;

use futures_util::{StreamExt, stream::FuturesUnordered};
use qmesh_transport::{Address, Credentials, DialError, Identity, IdentityError};

use crate::{
    config::Config,
    control::{
        client::{ControlClient, ControlError},
        query::{Answer, Query},
    },
    node::{peers::proof::proof_for, sockets::Sockets},
    time::{duration::HumanDuration, wall_clock::system_time},
    wire::messages::control::Kind,
};

/// Timeout for each query by which a client renews its certificate. The next connection tries again.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(2);
/// A client warns when less than this fraction of its certificate's lifetime is left: 15 of 90 days.
const WARN_DIVISOR: u32 = 6;
/// Why a certificate in externally managed or read-only files is not renewed.
const NOT_REPLACEABLE: &str = "its file is read-only, or not managed by qmesh";
/// The problem of a certificate whose root CA has a successor.
const REPLACED: &str = "comes from an authority that is being replaced";

impl ControlClient {
    /// Renews the certificate of the client `name` if that is due, and logs a warning if it expires soon and
    /// cannot be renewed. [`connect`](Self::connect) does this itself.
    #[doc(hidden)]
    pub async fn renew_certificate(&mut self, identity: &Identity, name: &str) {
        let Err(why) = self.try_to_renew(identity, name).await else { return };
        let Ok(own) = identity.client_credentials(name) else {
            return warn(identity, name, "is unusable", &why);
        };
        let left = own.expires_at().duration_since(system_time()).unwrap_or_default();
        let problem = match left.as_secs() / (24 * 60 * 60) {
            _ if own.is_authority_replaced() => REPLACED.to_owned(),
            _ if left >= own.lifetime() / WARN_DIVISOR => return,
            0 | 1 => format!("expires in {}", HumanDuration(left)),
            days => format!("expires in {days} days"),
        };
        warn(identity, name, &problem, &why);
    }

    async fn try_to_renew(&mut self, identity: &Identity, name: &str) -> Result<(), String> {
        let load = || identity.client_credentials(name).map_err(|error| error.to_string());
        let mut own = load()?;
        if own.notices_replacement(self.session.peer()) {
            self.follow_replacement(identity, &own).await?;
            own = load()?;
        }
        // The node has accepted the certificate, so it has begun even if this host's clock is behind.
        let now = system_time().max(own.begins_at());
        if !own.is_due_for_renewal(now) && !own.is_authority_replaced() {
            // Another process may have renewed the certificate since the handshake.
            return self.present(own).await;
        }
        if !identity.is_client_renewed_by_mesh(name) {
            return Err(NOT_REPLACEABLE.to_owned());
        }
        let certificates = own.certificate_chain().iter().map(|der| der.to_vec()).collect();
        match self.ask(&Query::Return { certificates }, RENEWAL_TIMEOUT).await {
            Ok(Answer::Certificate(certificate)) => self.present(store(identity, &own, &certificate)?).await,
            Ok(Answer::NoCertificate { why, .. }) => Err(why),
            Ok(other) => Err(self.unexpected(&other).to_string()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Sends a renewed certificate to the node, so that the session outlives the one of the handshake.
    async fn present(&mut self, own: Credentials) -> Result<(), String> {
        // The CA's host generates a new key each time that it loads a client's credentials.
        if own.id() == self.credentials.id()
            && own.certificate_chain() != self.credentials.certificate_chain()
        {
            let proof = proof_for(self.session.peer().id(), &own);
            self.send(Kind::Proof(proof)).await?;
            self.credentials = own;
        }
        Ok(())
    }

    /// Updates the stored root certificates from the node's revocation lists.
    async fn follow_replacement(&mut self, identity: &Identity, own: &Credentials) -> Result<(), String> {
        let answer =
            self.ask(&Query::Revocations, RENEWAL_TIMEOUT).await.map_err(|error| error.to_string())?;
        let Answer::Revocations(lists) = answer else { return Ok(()) };
        // The node may also have lists of CAs that this client does not know.
        for list in lists.iter().filter_map(|text| own.read_revocations(text).ok()) {
            let followed = identity.follow_replacement(&list).map_err(|error| error.to_string());
            let trusts_successor = |own: Credentials| own.authority_ids().contains(&list.authority());
            if list.replaces().is_some()
                && !identity.client_credentials(own.name()).is_ok_and(trusts_successor)
            {
                warn(identity, own.name(), REPLACED, followed.err().as_deref().unwrap_or(NOT_REPLACEABLE));
            } else {
                followed?;
            }
        }
        Ok(())
    }
}

/// Connects as the client `name`. If its certificate has expired, or is refused before its start date, asks the
/// node at `address` for a new one.
pub(super) async fn dial(
    address: &Address,
    identity: &Identity,
    name: &str,
) -> Result<ControlClient, ControlError> {
    let mut own = identity.client_credentials(name)?;
    let now = system_time();
    if now > own.expires_at() {
        let expired_at = own.expires_at();
        let expired = |why| IdentityError::ClientExpired { name: name.to_owned(), expired_at, why };
        own = renew_without_session(address, identity, &own).await.map_err(expired)?;
    } else if now < own.begins_at() {
        // This host's clock may be the wrong one.
        let refused = match ControlClient::dial_with(address, own.clone()).await {
            Ok(client) => return Ok(client),
            Err(refused) => refused,
        };
        own = renew_without_session(address, identity, &own).await.map_err(|why| {
            warn(identity, name, "is not valid yet by this host's clock", &why);
            refused
        })?;
    }
    ControlClient::dial_with(address, own).await
}

async fn renew_without_session(
    address: &Address,
    identity: &Identity,
    own: &Credentials,
) -> Result<Credentials, String> {
    if !identity.is_client_renewed_by_mesh(own.name()) {
        return Err(NOT_REPLACEABLE.to_owned());
    }
    let mut sockets = Sockets::default();
    sockets.dial_all_schemes(own, &Config::lan()).map_err(|error| error.to_string())?;
    store(identity, own, &ask_without_session(&sockets, address).await?)
}

/// Requests a renewal with the join protocol. A `quic` address is also tried over TCP.
async fn ask_without_session(sockets: &Sockets, address: &Address) -> Result<String, String> {
    let (over_tcp, mut requests) = (address.over_tcp(), FuturesUnordered::new());
    for address in [address].into_iter().chain(&over_tcp) {
        requests.extend(sockets.bound.iter().map(|socket| socket.ask_for_renewal(address)));
    }
    let mut problem = DialError::Scheme(address.clone());
    while let Some(response) = requests.next().await {
        match response {
            Ok(response) => return response,
            Err(DialError::Scheme(_)) => {}
            Err(error) if error.is_not_accepting() => problem = error,
            Err(refused @ (DialError::RefusedByPeer { .. } | DialError::RefusedPeer { .. })) => {
                return Err(refused.to_string());
            }
            Err(error) => problem = error,
        }
    }
    Err(problem.to_string())
}

/// Logs the `problem` of a certificate that was not renewed, with the reason and a remedy.
fn warn(identity: &Identity, name: &str, problem: &str, why: &str) {
    let advice = match identity.data_dir() {
        Some(_) => format!("get a new one with `qmesh ca invite {name} --client` and `qmesh join TOKEN`"),
        None => format!("renew its files with `qmesh ca issue {name} --renew`"),
    };
    tracing::warn!(
        target: "qmesh::runtime",
        "the certificate of client `{name}` {problem}, and was not renewed: {why}; {advice}"
    );
}

/// Verifies and stores a renewed certificate.
fn store(identity: &Identity, own: &Credentials, certificate: &str) -> Result<Credentials, String> {
    let stored = own
        .check_issued(certificate, &own.renewal_request(), system_time())
        .and_then(|()| identity.replace_client_certificate(own.name(), certificate));
    stored.map_err(|error| error.to_string())
}
