//! A sender's signature over a whole envelope.

use std::time::Duration;

use aws_lc_rs::digest::{Context, SHA256};
use bytes::Bytes;
use qmesh::{
    Caller,
    identity::{Credentials, PeerIdentity},
};
use rustls_pki_types::{CertificateDer, UnixTime};
use serde::{Deserialize, Serialize};

use crate::mailbox::{Envelope, Message};

/// The domain separator that precedes the digest, so that the signature is not valid in any other context.
const PURPOSE: &[u8] = b"mailbox envelope 1\0";

/// A signature, with the certificate chain that identifies the signer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signature {
    pub(super) unix_ms: u64,
    pub(super) chain: Vec<Bytes>,
    pub(super) bytes: Bytes,
}

impl Signature {
    pub(super) fn len(&self) -> usize {
        self.bytes.len() + self.chain.iter().map(|certificate| certificate.len() + 2).sum::<usize>()
    }
}

impl Message {
    /// Signs the message's current contents, its sender, and this time in Unix milliseconds.
    #[must_use]
    pub fn signed_by(self, credentials: &Credentials, unix_ms: u64) -> Self {
        let sender = Caller::from(credentials.peer_identity()).to_string();
        let bytes = credentials.sign(&signed_bytes(&self, &sender, unix_ms)).into();
        let chain = credentials.certificate_chain().iter().map(|der| Bytes::copy_from_slice(der)).collect();
        Self { signature: Some(Box::new(Signature { unix_ms, chain, bytes })), ..self }
    }
}

impl Envelope {
    /// Verifies the signature against the CAs and revocations in `credentials`. Returns the signer, or `None`
    /// if the message is unsigned. The certificate must be valid at the message's timestamp.
    ///
    /// # Errors
    /// The reason why the signature is invalid.
    pub fn verify(&self, credentials: &Credentials) -> Result<Option<PeerIdentity>, String> {
        let Some(signature) = &self.signature else { return Ok(None) };
        let chain: Vec<_> = signature.chain.iter().map(|der| CertificateDer::from(&der[..])).collect();
        let signer =
            credentials.verify_peer(&chain, UnixTime::since_unix_epoch(Duration::from_millis(self.unix_ms)));
        let signer = signer.map_err(|why| format!("the certificate of its signature is refused: {why}"))?;
        if Caller::from(signer.clone()).to_string() != self.sender {
            return Err(format!("the message was signed by {}, but sent by {}", signer.name(), self.sender));
        }
        if !signer.verify_signature(&signed_bytes(self, &self.sender, self.unix_ms), &signature.bytes) {
            return Err("its contents do not match its signature".to_owned());
        }
        Ok(Some(signer))
    }
}

/// Returns the bytes to sign, as specified in `docs/protocol/formats.md`.
fn signed_bytes(message: &Message, sender: &str, unix_ms: u64) -> Vec<u8> {
    let mut digest = Context::new(&SHA256);
    let mut add = |field: Option<&[u8]>| {
        digest.update(&field.map_or(u64::MAX, |bytes| bytes.len() as u64).to_be_bytes());
        digest.update(field.unwrap_or_default());
    };
    let Message { recipient, id, payload, ttl_ms, delay_ms, key, content_type, headers, .. } = message;
    for text in [Some(sender), Some(recipient), Some(id), key.as_deref(), content_type.as_deref()] {
        add(text.map(str::as_bytes));
    }
    for number in [Some(unix_ms), *ttl_ms, *delay_ms] {
        add(number.map(u64::to_be_bytes).as_ref().map(|bytes| &bytes[..]));
    }
    add(Some(payload));
    for text in headers.iter().flat_map(|(name, value)| [name, value]) {
        add(Some(text.as_bytes()));
    }
    [PURPOSE, digest.finish().as_ref()].concat()
}
