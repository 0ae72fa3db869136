//! Joining hosts, which have no valid certificate and request one.

use std::{fmt, time::Duration};

use futures_util::future::BoxFuture;
use tokio::time::timeout;

use crate::{Address, JoinRequest, identity::JoinAnswer};

/// Time limit for a joining host to read the response.
const RESPONSE_READ_TIMEOUT: Duration = Duration::from_secs(5);

/// A joining host, which has no valid certificate and requests one. It gets no session, only a single
/// [`answer`](Self::answer). Dropping this value rejects the host.
#[doc(alias = "JoiningHost")]
pub struct Newcomer {
    request: CertificateRequest,
    remote_address: Address,
    /// Sends the response to the host.
    reply: Box<dyn FnOnce(JoinAnswer) -> BoxFuture<'static, ()> + Send + Sync>,
}

/// The certificate request of a joining host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CertificateRequest {
    /// A request for a new key, with an invitation. Only an [`Issuer`](crate::Issuer) can verify the
    /// invitation.
    New(JoinRequest),
    /// A request to renew an expired certificate for the same key. Contains the host's DER certificate chain,
    /// leaf first: see [`Credentials::verify_returning`](crate::Credentials::verify_returning).
    Again(Vec<Vec<u8>>),
}

impl Newcomer {
    pub(crate) fn new(
        request: CertificateRequest,
        remote_address: Address,
        reply: impl FnOnce(JoinAnswer) -> BoxFuture<'static, ()> + Send + Sync + 'static,
    ) -> Self {
        Self { request, remote_address, reply: Box::new(reply) }
    }

    /// The host's request.
    #[must_use]
    pub const fn request(&self) -> &CertificateRequest {
        &self.request
    }

    /// The host's address, which is not authenticated.
    #[must_use]
    pub const fn remote_address(&self) -> &Address {
        &self.remote_address
    }

    /// Responds with the certificate as PEM, or with the reason for rejecting the request.
    ///
    /// # Cancel safety
    /// Cancelling rejects the host, which may retry.
    pub async fn answer(self, certificate: Result<String, String>) {
        self.reply(certificate.map_or_else(JoinAnswer::Refused, JoinAnswer::Certificate)).await;
    }

    /// Responds with a temporary failure and its reason. The host retries for a while.
    ///
    /// # Cancel safety
    /// See [`answer`](Self::answer).
    pub async fn put_off(self, why: String) {
        self.reply(JoinAnswer::RetryLater(why)).await;
    }

    async fn reply(self, answer: JoinAnswer) {
        let _elapsed = timeout(RESPONSE_READ_TIMEOUT, (self.reply)(answer)).await;
    }
}

impl fmt::Debug for Newcomer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Newcomer").field("remote_address", &self.remote_address).finish_non_exhaustive()
    }
}
