//! Key succession, with which a running node keeps its id when its certificate gets a new key.
//!
//! An id is the hash of a key, and tools such as cert-manager generate a key for every certificate. A node
//! therefore appends a *succession certificate* to its new chain. That certificate is self-signed by the key
//! with which the node started, and its subject has three attributes:
//!
//! ```text
//! commonName    qmesh successor 6mrhyw…    the id of the new key
//! description   mKq0…                      the new key's signature over the first key's id; base64
//! pseudonym     2kq7vd…                    the hash of the node's name; earlier versions omit it
//! ```
//!
//! It expires with the new key's certificate. A thief of that key thus cannot use the id under another name, or
//! with a later certificate.
//!
//! Both keys sign, so a member can neither claim another node's id nor assign an id to another node. The CA
//! still decides on membership and name, because the chain of the new key is verified as usual.

use std::{collections::BTreeMap, sync::Arc, time::SystemTime};

use data_encoding::BASE64_NOPAD;
use parking_lot::Mutex;
use rcgen::{CertificateParams, DnType, PublicKeyData, SignatureAlgorithm, SigningKey};
use rustls::sign::CertifiedKey;
use rustls_pki_types::CertificateDer;

use super::{
    CertificateRefused, IdentityError, PeerIdentity, Role,
    fields::{CertifiableKey, CertificateFields, Validity},
    peer::{SCHEMES, is_signed_by, public_key},
};
use crate::NodeId;

const COMMON_NAME: [u64; 4] = [2, 5, 4, 3];
const DESCRIPTION: [u64; 4] = [2, 5, 4, 13];
const PSEUDONYM: [u64; 4] = [2, 5, 4, 65];
const PREFIX: &str = "qmesh successor ";
/// The prefix of the message with which the new key accepts an id.
const CONSENT_CONTEXT: &[u8] = b"qmesh key succession v1\0";

/// Maximum number of inherited ids that a node accepts for one certified key. An honest node needs one.
/// Without a limit, a member could generate keys and appear as any number of nodes.
const IDS_PER_KEY_MAX: usize = 4;
/// Maximum number of keys whose inherited ids are tracked. Beyond it, the key whose certificate expires first
/// is evicted.
const SUCCESSORS_MAX: usize = 16_384;

/// The inherited ids that have been accepted, by certified key. Cheap to clone; clones share their state.
#[derive(Clone, Debug, Default)]
pub(super) struct Successors(Arc<Mutex<BTreeMap<NodeId, Inherited>>>);

#[derive(Debug, Default)]
struct Inherited {
    ids: Vec<NodeId>,
    /// The latest expiry among the key's certificates.
    valid_until: Option<SystemTime>,
}

/// Adapts a TLS key to rcgen, which cannot parse every key encoding that TLS can.
struct Signer<'a> {
    public: CertifiableKey,
    private: &'a dyn rustls::sign::SigningKey,
}

/// Creates the certificate with which `next` inherits the id of `first`, as the node `name`.
pub(super) fn certify(
    first: &CertifiedKey,
    next: &CertifiedKey,
    name: &str,
) -> Result<CertificateDer<'static>, IdentityError> {
    let not_after = Validity::of(next.end_entity_cert()?)?.not_after;
    let (first, next) = (Signer::new(first)?, Signer::new(next)?);
    let consent = BASE64_NOPAD.encode(&next.sign(&consent_message(first.id()))?);
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, format!("{PREFIX}{}", next.id()));
    params.distinguished_name.push(DnType::CustomDnType(DESCRIPTION.to_vec()), consent);
    params.distinguished_name.push(DnType::CustomDnType(PSEUDONYM.to_vec()), pseudonym(name));
    params.not_after = not_after.into();
    Ok(params.self_signed(&first)?.der().clone())
}

/// Returns the id that `peer` has inherited, or `None` if the rest of its chain has no succession
/// certificate.
pub(super) fn inherited_id(
    peer: &PeerIdentity,
    rest: &[CertificateDer<'_>],
) -> Result<Option<NodeId>, CertificateRefused> {
    for certificate in rest {
        let Some(fields) = CertificateFields::of(certificate) else { continue };
        let Some(successor) = fields.attribute(&COMMON_NAME).and_then(|name| name.strip_prefix(PREFIX))
        else {
            continue;
        };
        let id = NodeId::of_public_key(&public_key(certificate)?);
        let consent =
            fields.attribute(&DESCRIPTION).and_then(|text| BASE64_NOPAD.decode(text.as_bytes()).ok());
        let is_valid = peer.role() == Role::Node
            && successor == peer.key_id().to_string()
            && fields.attribute(&PSEUDONYM).is_none_or(|named| named == pseudonym(peer.name()))
            && Validity::of(peer.certificate())?.not_after <= Validity::of(certificate)?.not_after
            && is_signed_by(certificate, fields.signed, fields.signature)
            && consent
                .is_some_and(|consent| is_signed_by(peer.certificate(), &consent_message(id), &consent));
        return if is_valid { Ok(Some(id)) } else { Err(CertificateRefused::Succession) };
    }
    Ok(None)
}

/// Hashes a name as a key is hashed to an id, because a gossip record has no space for a long name.
fn pseudonym(name: &str) -> String {
    NodeId::of_public_key(name.as_bytes()).to_string()
}

fn consent_message(id: NodeId) -> Vec<u8> {
    [CONSENT_CONTEXT, id.as_bytes()].concat()
}

// === impl Successors ===

impl Successors {
    /// Records the id of a verified peer, and rejects the peer if its key has inherited too many ids.
    pub(super) fn admit(&self, peer: &PeerIdentity) -> Result<(), CertificateRefused> {
        if peer.id() == peer.key_id() {
            return Ok(());
        }
        let mut keys = self.0.lock();
        if keys.len() >= SUCCESSORS_MAX && !keys.contains_key(&peer.key_id()) {
            let evicted = keys.iter().min_by_key(|(_, known)| known.valid_until).map(|(key, _)| *key);
            keys.retain(|key, _| Some(*key) != evicted);
        }
        let known = keys.entry(peer.key_id()).or_default();
        known.valid_until = known.valid_until.max(peer.valid_until());
        if !known.ids.contains(&peer.id()) {
            if known.ids.len() >= IDS_PER_KEY_MAX {
                return Err(CertificateRefused::Succession);
            }
            known.ids.push(peer.id());
        }
        Ok(())
    }
}

// === impl Signer ===

impl<'a> Signer<'a> {
    fn new(certified: &'a CertifiedKey) -> Result<Self, IdentityError> {
        let public = CertifiableKey::of(&public_key(certified.end_entity_cert()?)?)?;
        Ok(Self { public, private: &*certified.key })
    }

    fn id(&self) -> NodeId {
        NodeId::of_public_key(&self.subject_public_key_info())
    }
}

impl PublicKeyData for Signer<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.public.der_bytes()
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        self.public.algorithm()
    }
}

impl SigningKey for Signer<'_> {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        let signer =
            self.private.choose_scheme(&SCHEMES).ok_or(rcgen::Error::UnsupportedSignatureAlgorithm)?;
        signer.sign(message).map_err(|_no_random_numbers| rcgen::Error::RemoteKeyError)
    }
}

#[cfg(test)]
mod tests;
