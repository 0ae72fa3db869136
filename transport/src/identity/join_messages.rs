//! The messages by which a new host gets its certificate: one request, and one answer.
//!
//! ```text
//! request = id of the invitation (16), proof (32), public key (SubjectPublicKeyInfo, DER)
//! id      = first 16 bytes of SHA-256("qmesh invitation 1" 00, secret)
//! proof   = HMAC-SHA256(secret, "qmesh join 1" 00, public key)
//! answer  = 00, the certificate as PEM, followed by any intermediate certificates
//!         | 01, why there is none: a sentence for people; then 0a if asking again may help
//! ```

/// The largest public key that may ask for a certificate, in bytes of DER. One on P-384 has 120. A larger key
/// closes the connection.
const PUBLIC_KEY_BYTES_MAX: usize = 160;
/// Maximum size of a join request. A larger one closes the connection.
pub(crate) const REQUEST_BYTES_MAX: usize = 208;
/// Maximum size of a join response. A larger one is not read.
pub(crate) const ANSWER_BYTES_MAX: usize = 16 << 10;
/// Maximum length of the reason for rejecting a join request. Longer reasons are truncated.
const REFUSAL_BYTES_MAX: usize = 512;

const CERTIFICATE: u8 = 0;
const REFUSED: u8 = 1;
/// Ends a refusal after which asking again may help. A host of an older version shows white space.
const NOT_NOW: u8 = b'\n';

/// The request of a new host for its certificate. It proves that the host was invited, without
/// telling the secret of the invitation to the nodes on its way.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinRequest {
    pub(super) invitation: [u8; 16],
    pub(super) proof: [u8; 32],
    pub(super) public_key: Vec<u8>,
}

/// The answer to a [`JoinRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum JoinAnswer {
    /// The certificate as PEM, followed by any intermediate certificates.
    Certificate(String),
    /// Why there is none.
    Refused(String),
    /// Why there is none now. Asking again may help.
    NotNow(String),
}

// === impl JoinRequest ===

impl JoinRequest {
    /// Encodes the request, for the node that can issue the certificate.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        [&self.invitation[..], &self.proof, &self.public_key].concat()
    }

    /// Decodes a request. `None` if it is too short or too long.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (invitation, rest) = bytes.split_first_chunk::<16>()?;
        let (proof, public_key) = rest.split_first_chunk::<32>()?;
        let is_key = (1..=PUBLIC_KEY_BYTES_MAX).contains(&public_key.len());
        is_key.then(|| Self { invitation: *invitation, proof: *proof, public_key: public_key.to_vec() })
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
            Self::Refused(why) => refusal(why, b""),
            Self::NotNow(why) => refusal(why, &[NOT_NOW]),
        }
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (kind, text) = bytes.split_first()?;
        let text = str::from_utf8(text).ok()?;
        match *kind {
            CERTIFICATE => Some(Self::Certificate(text.to_owned())),
            // The node is proven, and yet its text is shown on a terminal.
            REFUSED => Some(match text.strip_suffix(char::from(NOT_NOW)) {
                Some(why) => Self::NotNow(why.replace(char::is_control, " ")),
                None => Self::Refused(text.replace(char::is_control, " ")),
            }),
            _ => None,
        }
    }
}

fn refusal(why: &str, end: &[u8]) -> Vec<u8> {
    let length = why.floor_char_boundary(REFUSAL_BYTES_MAX);
    [&[REFUSED], &why.as_bytes()[..length], end].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_learns_whether_it_may_ask_again_and_older_ones_see_a_sentence() {
        for answer in [JoinAnswer::Refused("no".to_owned()), JoinAnswer::NotNow("not now".to_owned())] {
            assert_eq!(JoinAnswer::decode(&answer.encode()), Some(answer));
        }
        let text = JoinAnswer::NotNow("not now".to_owned()).encode();
        assert_eq!(str::from_utf8(&text[1..]).unwrap().trim_end(), "not now");
    }
}
