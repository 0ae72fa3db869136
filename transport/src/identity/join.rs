//! Joining a mesh with an invitation. The private key never leaves the joining host.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::sleep;

use super::{
    Credentials, Identity, IdentityError, Invitation, InvitationError, PrivateKey, RETURN_LIFETIME,
    credentials::check_owner, host, host::Host, join_messages::JoinAnswer, pem,
};
use crate::{
    Address, Backoff, DialError,
    quic::{self, JoinReply},
    stream,
};

/// Backoff before each retry, if a retry may succeed.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(4)).jitter_percent(25);
/// Maximum retries of a request to join.
const RETRIES_MAX: u32 = 3;
/// Delay before the next node is contacted in parallel.
const HEAD_START: Duration = Duration::from_millis(500);

/// An error from joining a mesh. The new key is kept, so the host can retry with the same token.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    /// The string is not a valid token.
    #[error(transparent)]
    Token(#[from] InvitationError),
    /// The data directory already belongs to another mesh.
    #[error("{} belongs to another mesh, `{mesh}`: choose another data directory", dir.display())]
    OtherMesh {
        /// The data directory.
        dir: PathBuf,
        /// The mesh that the directory belongs to. It may have the same name but a different CA.
        mesh: String,
    },
    /// The mesh rejected the token. If the token lists several nodes, this contains all their reasons.
    #[error("{0}")]
    Refused(String),
    /// No node of the mesh responded.
    #[error("no node of mesh `{mesh}` has answered: {}", tried.join("; "))]
    Unreachable {
        /// The mesh to join.
        mesh: String,
        /// The result for each address.
        tried: Vec<String>,
    },
    /// The files cannot be read or written, or the received certificate does not match the request.
    #[error(transparent)]
    Identity(#[from] IdentityError),
}

impl Identity {
    /// Joins a mesh with a token from `qmesh ca invite` or [`Issuer::invite`](super::Issuer::invite).
    ///
    /// Generates a key in `dir`, and requests a certificate from the nodes listed in the token. The key never
    /// leaves this host. On later starts, [`Identity::open`] finds both. The token is bound to the first key
    /// that uses it, so call this again if a response was lost. If the host has already joined with this
    /// token, or the token has expired, this returns the host's existing identity without contacting any
    /// node, so a program may call it on every start. A new token gives the host a new key.
    ///
    /// A token [with programs](super::Issuer::invite_with_programs) also yields a key and a certificate for each
    /// of them.
    ///
    /// ```no_run
    /// # async fn start(token: &str) -> Result<(), Box<dyn std::error::Error>> {
    /// use qmesh_transport::Identity;
    ///
    /// let identity = Identity::join(token, "/var/lib/shop").await?;
    /// let name = identity.owner().map(|(name, _role)| name.to_owned());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`JoinError`] describes the problem and how to fix it.
    ///
    /// # Cancel safety
    /// If cancelled, call it again.
    pub async fn join(token: &str, dir: impl AsRef<Path>) -> Result<Self, JoinError> {
        let invitation = token.parse::<Invitation>()?;
        let dir = dir.as_ref();
        for part in Vec::from_iter(invitation.parts()) {
            redeem(&part, dir).await?;
        }
        Ok(Self::open(dir)?)
    }
}

/// Obtains and stores the certificate for the invitation's own name, unless the host has it.
async fn redeem(invitation: &Invitation, dir: &Path) -> Result<(), JoinError> {
    if has_joined(invitation, dir)? {
        return Ok(());
    }
    let key = host::join_request_key(dir, invitation)?;
    let IssuedPems { certificate, authority } = match request_with_retries(invitation, &key).await {
        // The request failed, but another process on this host has just joined with the same token.
        Err(_refused) if has_joined(invitation, dir)? => return Ok(()),
        result => result?,
    };
    let host = host::store_root_certificate(dir, &authority)?;
    // Store the seeds before the certificate: a host with a certificate but no seed addresses could never
    // find the mesh.
    host::store_seeds(dir, &invitation.addresses)?;
    host.store_programs(invitation)?;
    Ok(host.store_invited(invitation, &key, &certificate)?)
}

/// Whether the host has a certificate for the invited name, or a CA that can issue one. An existing
/// certificate counts only if the host has used `invitation` or `invitation` has expired. Otherwise the host
/// joins again, since its certificate may have been revoked.
fn has_joined(invitation: &Invitation, dir: &Path) -> Result<bool, JoinError> {
    let Some(host) = Host::read(dir)? else { return Ok(false) };
    // The mesh may have replaced its root since the host used this token.
    if !host.trusts_root_of(invitation)? && !host.has_used(invitation) {
        return Err(JoinError::OtherMesh { dir: dir.to_owned(), mesh: host.mesh });
    }
    let now = SystemTime::now();
    let is_used_or_expired = host.has_used(invitation) || invitation.expires_at() <= now;
    // An expired certificate still counts for the grace period `RETURN_LIFETIME`, in which the mesh renews
    // it.
    let is_valid = |known: Credentials| is_used_or_expired && known.expires_at() + RETURN_LIFETIME > now;
    Ok(host.can_issue() || host.credentials(invitation.role, &invitation.name).is_ok_and(is_valid))
}

/// The verified PEM certificates that a node returned to the joining host.
struct IssuedPems {
    certificate: String,
    authority: String,
}

/// The failures from one attempt, which contacts all of the invitation's nodes.
#[derive(Default)]
struct Failures {
    /// The rejections and connection errors.
    problems: BTreeSet<String>,
    /// Whether any node responded with a rejection, temporary or not.
    was_refused: bool,
    /// Whether a retry may succeed.
    is_retryable: bool,
}

/// Requests a certificate from the invitation's nodes, retrying with backoff while a retry may succeed.
async fn request_with_retries(invitation: &Invitation, key: &PrivateKey) -> Result<IssuedPems, JoinError> {
    let mut delays = (0..RETRIES_MAX).map(|retries| BACKOFF.delay(retries, rand::random()));
    loop {
        let Failures { problems, was_refused, is_retryable } = match request_from_all(invitation, key).await {
            Ok(pems) => return Ok(pems),
            Err(failures) => failures,
        };
        match delays.next().filter(|_| is_retryable) {
            Some(delay) => sleep(delay).await,
            None if was_refused => {
                return Err(JoinError::Refused(problems.into_iter().collect::<Vec<_>>().join("; ")));
            }
            None => {
                let (mesh, tried) = (invitation.mesh.clone(), problems.into_iter().collect());
                return Err(JoinError::Unreachable { mesh, tried });
            }
        }
    }
}

/// Contacts the invitation's nodes with staggered starts, until one returns a certificate.
async fn request_from_all(invitation: &Invitation, key: &PrivateKey) -> Result<IssuedPems, Failures> {
    let request_from = |(rank, address)| async move {
        (address, request_from(address, HEAD_START * rank, invitation, key).await)
    };
    // Fall back to TCP in case UDP is blocked.
    let over_tcp: Vec<_> = invitation.addresses.iter().filter_map(Address::over_tcp).collect();
    let addresses = invitation.addresses.iter().chain(&over_tcp);
    let mut requests: FuturesUnordered<_> = (0..).zip(addresses).map(request_from).collect();
    let mut failures = Failures::default();
    while let Some((address, result)) = requests.next().await {
        let problem = match result {
            Ok(JoinReply { answer: JoinAnswer::Certificate(certificate), authority }) => {
                let pems = IssuedPems { certificate, authority: pem::encode(&authority) };
                match pems.check(invitation, key) {
                    Ok(()) => return Ok(pems),
                    Err(error) => format!("{address} returned an unusable certificate: {error}"),
                }
            }
            Ok(JoinReply { answer: JoinAnswer::Refused(why), .. }) => {
                failures.was_refused = true;
                why
            }
            Ok(JoinReply { answer: JoinAnswer::RetryLater(why), .. }) => {
                (failures.was_refused, failures.is_retryable) = (true, true);
                why
            }
            // An unresponsive node has already been tried for several seconds, so it is not retried.
            Err(error) => error.to_string(),
        };
        failures.problems.insert(problem);
    }
    if failures.problems.is_empty() {
        failures.problems.insert("the token names no address".to_owned());
    }
    Err(failures)
}

// === impl IssuedPems ===

impl IssuedPems {
    /// Checks that the certificate matches the key, the invited owner and the CA.
    fn check(&self, invitation: &Invitation, key: &PrivateKey) -> Result<(), IdentityError> {
        let credentials = Credentials::from_pem(&self.certificate, &key.to_pem(), &self.authority)?;
        check_owner(credentials, invitation.role, &invitation.name).map(drop)
    }
}

/// Sends the request to one node after a delay, over the transport for its address.
async fn request_from(
    address: &Address,
    delay: Duration,
    invitation: &Invitation,
    key: &PrivateKey,
) -> Result<JoinReply, DialError> {
    sleep(delay).await;
    match address {
        Address::Quic { .. } => quic::ask_for_certificate(address, invitation, key).await,
        _ => stream::ask_for_certificate(address, invitation, key).await,
    }
}
