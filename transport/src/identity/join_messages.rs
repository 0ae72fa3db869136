//! The messages of the join protocol: one request and one response.
//!
//! ```text
//! request = id of the invitation (16), proof (32), public key (SubjectPublicKeyInfo, DER)
//! id      = first 16 bytes of SHA-256("qmesh invitation 1" 00, secret)
//! proof   = HMAC-SHA256(secret, "qmesh join 1" 00, public key)
//! answer  = 00, the certificate as PEM, followed by any intermediate certificates
//!         | 01, a human-readable rejection reason, followed by 0a if a retry may succeed
//! ```

/// Maximum size of the DER public key in a request, in bytes. A P-384 key has 120. A larger key closes the
/// connection.
const PUBLIC_KEY_BYTES_MAX: usize = 160;
/// Maximum size of a join request. A larger one closes the connection.
pub(crate) const REQUEST_BYTES_MAX: usize = 208;
/// Maximum size of a join response. A larger one is not read.
pub(crate) const ANSWER_BYTES_MAX: usize = 16 << 10;
/// Maximum length of the reason for rejecting a join request. Longer reasons are truncated.
const REFUSAL_BYTES_MAX: usize = 512;

const CERTIFICATE: u8 = 0;
const REFUSED: u8 = 1;
/// The suffix that marks a rejection as retryable.
const RETRY_SUFFIX: u8 = b'\n';

/// A joining host's request for a certificate. It proves that the host was invited, without revealing the
/// invitation's secret to the nodes that forward it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinRequest {
    /// The id of the invitation.
    pub(super) invitation: [u8; 16],
    /// An HMAC that binds `public_key` to the invitation's secret.
    pub(super) proof: [u8; 32],
    pub(super) public_key: Vec<u8>,
}

/// The response to a [`JoinRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum JoinAnswer {
    /// The certificate as PEM, followed by any intermediate certificates.
    Certificate(String),
    /// The request was rejected, for this reason.
    Refused(String),
    /// The request failed temporarily, for this reason. A retry may succeed.
    RetryLater(String),
}

// === impl JoinRequest ===

impl JoinRequest {
    /// Encodes the request, to forward it to the node that can issue the certificate.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        [&self.invitation[..], &self.proof, &self.public_key].concat()
    }

    /// Decodes a request. `None` if it is too short or too long.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (invitation, rest) = bytes.split_first_chunk::<16>()?;
        let (proof, public_key) = rest.split_first_chunk::<32>()?;
        let is_valid_length = (1..=PUBLIC_KEY_BYTES_MAX).contains(&public_key.len());
        is_valid_length.then(|| Self {
            invitation: *invitation,
            proof: *proof,
            public_key: public_key.to_vec(),
        })
    }

    /// Whether the request is for this key.
    pub(crate) fn is_for(&self, public_key: &[u8]) -> bool {
        self.public_key == public_key
    }
}

// === impl JoinAnswer ===

impl JoinAnswer {
    pub(crate) fn encode(&self) -> Vec<u8> {
        match self {
            Self::Certificate(pem) => [&[CERTIFICATE], pem.as_bytes()].concat(),
            Self::Refused(why) => encode_refusal(why, b""),
            Self::RetryLater(why) => encode_refusal(why, &[RETRY_SUFFIX]),
        }
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (kind, text) = bytes.split_first()?;
        let text = str::from_utf8(text).ok()?;
        match *kind {
            CERTIFICATE => Some(Self::Certificate(text.to_owned())),
            // The node is authenticated, but its message is printed to a terminal, so replace control
            // characters.
            REFUSED => Some(match text.strip_suffix(char::from(RETRY_SUFFIX)) {
                Some(why) => Self::RetryLater(why.replace(char::is_control, " ")),
                None => Self::Refused(text.replace(char::is_control, " ")),
            }),
            _ => None,
        }
    }
}

fn encode_refusal(why: &str, suffix: &[u8]) -> Vec<u8> {
    let length = why.floor_char_boundary(REFUSAL_BYTES_MAX);
    [&[REFUSED], &why.as_bytes()[..length], suffix].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_states_whether_to_retry_and_older_hosts_get_its_text() {
        for answer in [JoinAnswer::Refused("no".to_owned()), JoinAnswer::RetryLater("not now".to_owned())] {
            assert_eq!(JoinAnswer::decode(&answer.encode()), Some(answer));
        }
        let text = JoinAnswer::RetryLater("not now".to_owned()).encode();
        assert_eq!(str::from_utf8(&text[1..]).unwrap().trim_end(), "not now");
    }
}
