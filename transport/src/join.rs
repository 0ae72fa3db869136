//! A host that has no valid certificate, and asks for one.

use std::{fmt, time::Duration};

use futures_util::future::BoxFuture;
use tokio::time::timeout;

use crate::{Address, JoinRequest, identity::JoinAnswer};

/// How long a new host may take to read its answer.
const READING_TIME: Duration = Duration::from_secs(5);

/// A host without a valid certificate, which asks for one. It has no session: it can do nothing but
/// read one [`answer`](Self::answer). Dropping the value turns it away.
pub struct Newcomer {
    request: CertificateRequest,
    remote_address: Address,
    reply: Box<dyn FnOnce(JoinAnswer) -> BoxFuture<'static, ()> + Send + Sync>,
}

/// For what a host wants a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CertificateRequest {
    /// For a new key, with an invitation. Only an [`Issuer`](crate::Issuer) can tell whether the host
    /// was invited.
    New(JoinRequest),
    /// For the key of a certificate that has expired. These are the host's certificates as DER, its
    /// own first: see [`Credentials::verify_returning`](crate::Credentials::verify_returning).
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

    /// What the host asks for.
    #[must_use]
    pub const fn request(&self) -> &CertificateRequest {
        &self.request
    }

    /// The address of the host, unproven.
    #[must_use]
    pub const fn remote_address(&self) -> &Address {
        &self.remote_address
    }

    /// Sends the certificate as PEM, or a sentence that says why there is none.
    ///
    /// # Cancel safety
    /// Cancelling turns the host away. It may ask again.
    pub async fn answer(self, certificate: Result<String, String>) {
        self.reply(certificate.map_or_else(JoinAnswer::Refused, JoinAnswer::Certificate)).await;
    }

    /// Says that there is no certificate now, and why. The host asks again for a while.
    ///
    /// # Cancel safety
    /// As [`answer`](Self::answer).
    pub async fn put_off(self, why: String) {
        self.reply(JoinAnswer::NotNow(why)).await;
    }

    async fn reply(self, answer: JoinAnswer) {
        let _elapsed = timeout(READING_TIME, (self.reply)(answer)).await;
    }
}

impl fmt::Debug for Newcomer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Newcomer").field("remote_address", &self.remote_address).finish_non_exhaustive()
    }
}
