//! Invitations to a mesh. A joining host exchanges an invitation token for its certificate.
//!
//! ```text
//! token   = "qmesh_" base64url(content, first 4 bytes of SHA-256(content)), without padding
//! content = version (1 or 2), role (0 node, 1 client), name, mesh, fingerprint (32), secret (16),
//!           expiry in Unix seconds (8, big-endian), in version 2: count (1) and programs, addresses
//! ```
//!
//! The name, the mesh, each program and each address have a one-byte length prefix. The fingerprint is the
//! SHA-256 of the CA certificate.
//!
//! A token with programs stands for several invitations: the host's, and one for each node `PROGRAM.NAME`,
//! whose secret derives from the token's. Each is redeemed with a request and a key of its own.

use std::{
    fmt, iter,
    str::FromStr,
    time::{Duration, SystemTime},
};

use data_encoding::{BASE64URL_NOPAD, HEXLOWER};
use rustls_pki_types::{CertificateDer, UnixTime};

use super::{
    CertificateRefused, IdentityError, JoinRequest, Role,
    error::check_name,
    name::{TOKEN_PROGRAMS_MAX, is_name},
    trust::Trust,
};
use crate::{
    Address,
    crypto::{
        digest::{SHA256, digest},
        hmac,
    },
};

/// Maximum number of addresses in a token.
const ADDRESSES_MAX: usize = 8;

const PREFIX: &str = "qmesh_";
const VERSION: u8 = 1;
/// The version of a token that names programs.
const VERSION_WITH_PROGRAMS: u8 = 2;
const CHECKSUM_BYTES: usize = 4;
/// Domain separation prefixes, so that a value derived from the secret is valid for only one purpose.
const ID_CONTEXT: &[u8] = b"qmesh invitation 1\0";
const PROOF_CONTEXT: &[u8] = b"qmesh join 1\0";
const PROGRAM_CONTEXT: &[u8] = b"qmesh program 1\0";

/// An invitation for one new node or client, created by [`Issuer::invite`](super::Issuer::invite). Anyone who
/// has its [`token`](Self::token) can claim the name, once and for a short time. `Debug` does not show the
/// secret.
#[derive(Clone, PartialEq, Eq)]
pub struct Invitation {
    pub(super) name: String,
    pub(super) role: Role,
    pub(super) mesh: String,
    /// The SHA-256 fingerprint of the root CA certificate.
    pub(super) fingerprint: [u8; 32],
    pub(super) secret: [u8; 16],
    /// The expiry time, in seconds since the Unix epoch.
    pub(super) expires: u64,
    pub(super) programs: Vec<String>,
    pub(super) addresses: Vec<Address>,
}

/// An error from parsing an invitation token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvitationError {
    /// The string is not a token.
    #[error(
        "this is not a token: a token starts with `qmesh_`, and `qmesh ca invite NAME` prints one; to read it from a file, use `qmesh join - < FILE`"
    )]
    NotAToken,
    /// The token is truncated or was modified.
    #[error("the token is incomplete or was changed: copy it as a whole")]
    Damaged,
    /// The token was created by a newer version of qmesh.
    #[error("a newer version of qmesh created this token: update this host first")]
    Newer,
}

impl Invitation {
    /// The name of the new node or client.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether the invitation is for a node or a client.
    #[must_use]
    pub const fn role(&self) -> Role {
        self.role
    }

    /// The [programs](super::Issuer::invite_with_programs) that the host may run, each as the node
    /// `PROGRAM.NAME`.
    #[must_use]
    pub fn programs(&self) -> &[String] {
        &self.programs
    }

    /// The mesh to join.
    #[must_use]
    pub fn mesh(&self) -> &str {
        &self.mesh
    }

    /// The addresses of the nodes that the joining host contacts.
    #[must_use]
    pub fn addresses(&self) -> &[Address] {
        &self.addresses
    }

    /// The expiry time of the invitation.
    #[must_use]
    pub fn expires_at(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(self.expires)
    }

    /// Encodes the invitation as a token that [`from_str`](str::parse) can parse. Keep it secret until it is
    /// used.
    #[must_use]
    pub fn token(&self) -> String {
        let version = if self.programs.is_empty() { VERSION } else { VERSION_WITH_PROGRAMS };
        let mut bytes = vec![version, u8::from(self.role == Role::Client)];
        put_text(&mut bytes, &self.name);
        put_text(&mut bytes, &self.mesh);
        bytes.extend_from_slice(&self.fingerprint);
        bytes.extend_from_slice(&self.secret);
        bytes.extend_from_slice(&self.expires.to_be_bytes());
        if version == VERSION_WITH_PROGRAMS {
            bytes.push(u8::try_from(self.programs.len()).unwrap_or(u8::MAX));
            for program in &self.programs {
                put_text(&mut bytes, program);
            }
        }
        for address in &self.addresses {
            put_text(&mut bytes, &address.to_string());
        }
        let checksum = checksum(&bytes);
        bytes.extend_from_slice(&checksum);
        format!("{PREFIX}{}", BASE64URL_NOPAD.encode(&bytes))
    }

    /// Returns an invitation for each name: the host's first, and then those of its programs.
    pub(crate) fn parts(&self) -> impl Iterator<Item = Self> {
        let of_program = |program: &String| {
            let derived = hmac::sign(&self.proof_key(), &[PROGRAM_CONTEXT, program.as_bytes()].concat());
            let mut secret = [0; 16];
            secret.copy_from_slice(&derived.as_ref()[..16]);
            Self { name: program_node(program, &self.name), secret, programs: Vec::new(), ..self.clone() }
        };
        iter::once(self.clone()).chain(self.programs.iter().map(of_program))
    }

    /// Selects the addresses to put in a token. If there is a `quic` address, other schemes are omitted.
    pub(super) fn select_addresses(addresses: Vec<Address>) -> Vec<Address> {
        let is_quic = |address: &Address| matches!(address, Address::Quic { .. });
        let has_quic = addresses.iter().any(is_quic);
        let fits = |address: &Address| {
            (is_quic(address) || !has_quic) && address.to_string().len() <= u8::MAX.into()
        };
        addresses.into_iter().filter(fits).take(ADDRESSES_MAX).collect()
    }

    /// Decodes an invitation from the binary contents of a token.
    #[cfg(any(test, feature = "__fuzzing"))]
    pub(super) fn from_content(content: &[u8]) -> Option<Self> {
        decode_content(content)
    }

    /// The id by which the issuer looks up the invitation. It does not reveal the secret.
    pub(super) fn id(&self) -> [u8; 16] {
        let mut id = [0; 16];
        id.copy_from_slice(&digest(&SHA256, &[ID_CONTEXT, &self.secret].concat()).as_ref()[..16]);
        id
    }

    /// The id, formatted as a file name.
    pub(super) fn file_name(&self) -> String {
        HEXLOWER.encode(&self.id())
    }

    /// Builds a join request for `public_key`. Only a holder of the secret can build the request, and an
    /// intermediary cannot substitute another key.
    pub(crate) fn request(&self, public_key: &[u8]) -> JoinRequest {
        let mut proof = [0; 32];
        proof.copy_from_slice(hmac::sign(&self.proof_key(), &proof_message(public_key)).as_ref());
        JoinRequest { invitation: self.id(), proof, public_key: public_key.to_vec() }
    }

    /// Whether `request` was built with this invitation's secret.
    pub(super) fn verify_request(&self, request: &JoinRequest) -> bool {
        hmac::verify(&self.proof_key(), &proof_message(&request.public_key), &request.proof).is_ok()
    }

    fn proof_key(&self) -> hmac::Key {
        hmac::Key::new(hmac::HMAC_SHA256, &self.secret)
    }

    /// Verifies that a node belongs to this invitation's mesh, and returns the CA certificate. `chain` is the
    /// chain that a node presents to joining hosts: the node's certificates, followed by the CA certificate.
    pub(crate) fn verify_node(
        &self,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<CertificateDer<'static>, CertificateRefused> {
        let is_ours = |certificate: &CertificateDer<'_>| fingerprint(certificate) == self.fingerprint;
        let position = chain.iter().position(is_ours).ok_or(CertificateRefused::UnknownAuthority)?;
        let (presented, authority) = (&chain[..position], &chain[position]);
        let trust = Trust::new(&self.mesh, std::slice::from_ref(authority));
        let node = trust.map_err(|_unreadable| CertificateRefused::Malformed)?.verify(presented, now)?;
        if node.role() == Role::Node {
            Ok(authority.clone().into_owned())
        } else {
            Err(CertificateRefused::NotANode)
        }
    }
}

/// The SHA-256 of a certificate, as `openssl x509 -fingerprint -sha256` shows it.
pub(super) fn fingerprint(certificate: &CertificateDer<'_>) -> [u8; 32] {
    let mut fingerprint = [0; 32];
    fingerprint.copy_from_slice(digest(&SHA256, certificate).as_ref());
    fingerprint
}

/// Checks that a token for `host` can name these programs.
pub(super) fn check_programs(host: &str, programs: &[String]) -> Result<(), IdentityError> {
    for (index, program) in programs.iter().enumerate() {
        check_name(&program_node(program, host))?;
        if index >= TOKEN_PROGRAMS_MAX || programs[..index].contains(program) {
            return Err(IdentityError::Programs);
        }
    }
    Ok(())
}

// === impl Invitation ===

impl FromStr for Invitation {
    type Err = InvitationError;

    /// Parses a token. Whitespace is ignored, since a terminal or an email client may have wrapped the line.
    fn from_str(text: &str) -> Result<Self, InvitationError> {
        let text: String = text.split_whitespace().collect();
        let encoded = text.strip_prefix(PREFIX).ok_or(InvitationError::NotAToken)?;
        let bytes = BASE64URL_NOPAD.decode(encoded.as_bytes()).map_err(|_other| InvitationError::Damaged)?;
        let (content, expected_sum) =
            bytes.split_last_chunk::<CHECKSUM_BYTES>().ok_or(InvitationError::Damaged)?;
        if checksum(content) != *expected_sum {
            return Err(InvitationError::Damaged);
        }
        if content.first().is_some_and(|version| ![VERSION, VERSION_WITH_PROGRAMS].contains(version)) {
            return Err(InvitationError::Newer);
        }
        decode_content(content).ok_or(InvitationError::Damaged)
    }
}

impl fmt::Debug for Invitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, role, mesh, addresses, .. } = self;
        write!(f, "Invitation({role} {name} of mesh {mesh}, at {addresses:?})")
    }
}

// === helpers ===

fn program_node(program: &str, host: &str) -> String {
    format!("{program}.{host}")
}

fn proof_message(public_key: &[u8]) -> Vec<u8> {
    [PROOF_CONTEXT, public_key].concat()
}

fn checksum(content: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let mut sum = [0; CHECKSUM_BYTES];
    sum.copy_from_slice(&digest(&SHA256, content).as_ref()[..CHECKSUM_BYTES]);
    sum
}

fn decode_content(content: &[u8]) -> Option<Invitation> {
    let (&[version, role], mut rest) = content.split_first_chunk::<2>()?;
    let role = match role {
        0 => Role::Node,
        1 => Role::Client,
        _ => return None,
    };
    let name = take_text(&mut rest)?;
    let mesh = take_text(&mut rest)?;
    let (fingerprint, rest) = rest.split_first_chunk::<32>()?;
    let (secret, rest) = rest.split_first_chunk::<16>()?;
    let (expires, mut rest) = rest.split_first_chunk::<8>()?;
    let programs = match (version, role) {
        (VERSION_WITH_PROGRAMS, Role::Node) => take_programs(&mut rest, name)?,
        (VERSION_WITH_PROGRAMS, Role::Client) => return None,
        _ => Vec::new(),
    };
    let mut addresses = Vec::new();
    for _ in 0..ADDRESSES_MAX {
        if rest.is_empty() {
            break;
        }
        let address = take_text(&mut rest)?;
        // Skip addresses that this version cannot parse: newer versions may add schemes.
        addresses.extend(address.parse().ok().filter(|parsed: &Address| parsed.to_string() == address));
    }
    // Reject larger expiry times, which do not fit in a `SystemTime` on every platform.
    let expires = Some(u64::from_be_bytes(*expires)).filter(|end| *end <= u32::MAX.into())?;
    let is_valid = rest.is_empty() && is_name(name) && is_name(mesh);
    is_valid.then(|| Invitation {
        name: name.to_owned(),
        role,
        mesh: mesh.to_owned(),
        fingerprint: *fingerprint,
        secret: *secret,
        expires,
        programs,
        addresses,
    })
}

/// Takes a count, and that many programs of `host`, from the front of `bytes`.
fn take_programs(bytes: &mut &[u8], host: &str) -> Option<Vec<String>> {
    let count = *bytes.split_off_first()?;
    let programs = (0..count).map(|_| take_text(bytes).map(str::to_owned)).collect::<Option<Vec<_>>>()?;
    (count > 0 && check_programs(host, &programs).is_ok()).then_some(programs)
}

/// Appends a string with a one-byte length prefix. All strings in an invitation are short enough for that.
fn put_text(bytes: &mut Vec<u8>, text: &str) {
    bytes.push(u8::try_from(text.len()).unwrap_or(u8::MAX));
    bytes.extend_from_slice(text.as_bytes());
}

/// Takes a string with a one-byte length prefix from the front of `bytes`.
fn take_text<'a>(bytes: &mut &'a [u8]) -> Option<&'a str> {
    let (length, rest) = bytes.split_first()?;
    let (text, rest) = rest.split_at_checked((*length).into())?;
    *bytes = rest;
    str::from_utf8(text).ok()
}
