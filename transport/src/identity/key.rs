//! Private keys. `Debug` output never contains one.

use std::{fmt, sync::Arc};

use rcgen::{CertificateParams, KeyPair, PKCS_ED25519, PublicKeyData};
use rustls::sign::CertifiedKey;
use rustls_pki_types::PrivatePkcs8KeyDer;

use super::{IdentityError, pem};
use crate::{
    NodeId,
    crypto::{any_supported_type, default_provider},
};

/// The private key of a node or client, from which its id is derived. Cheap to clone; `Debug` shows only the
/// id.
#[derive(Clone)]
pub struct PrivateKey(Arc<KeyPair>);

impl PrivateKey {
    /// Generates a new Ed25519 key.
    ///
    /// # Errors
    /// [`IdentityError::Issue`] if the OS provides no random numbers.
    pub fn generate() -> Result<Self, IdentityError> {
        let mut secret = [0; 32];
        default_provider().secure_random.fill(&mut secret).map_err(rustls::Error::from)?;
        Self::from_secret(&secret)
    }

    /// Derives an Ed25519 key from `seed`: the key is the SHA-256 of the string.
    #[cfg(feature = "testing")]
    pub(super) fn seeded(seed: &str) -> Result<Self, IdentityError> {
        use crate::crypto::digest;

        Self::from_secret(digest::digest(&digest::SHA256, seed.as_bytes()).as_ref())
    }

    /// Builds an Ed25519 key from 32 secret bytes, as PKCS #8 version 1. OpenSSL 3.0 cannot read version 2.
    fn from_secret(secret: &[u8]) -> Result<Self, IdentityError> {
        /// The part of a PKCS #8 Ed25519 key (version 1) that precedes its 32 bytes (RFC 8410,
        /// section 7).
        const HEAD: [u8; 16] = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];
        let der = PrivatePkcs8KeyDer::from([&HEAD[..], secret].concat());
        Ok(Self(Arc::new(KeyPair::from_pkcs8_der_and_sign_algo(&der, &PKCS_ED25519)?)))
    }

    /// Parses a key from PEM: Ed25519, or ECDSA on P-256 or P-384.
    ///
    /// # Errors
    /// [`IdentityError::Pem`] if the input contains no such key.
    pub fn from_pem(pem: &str) -> Result<Self, IdentityError> {
        let pair = pem::private_key(pem).and_then(|key| KeyPair::try_from(&key).ok());
        pair.map(|pair| Self(Arc::new(pair))).ok_or(IdentityError::Pem("private key"))
    }

    /// Encodes the key as PKCS #8 PEM. Keep the result secret.
    #[must_use]
    pub fn to_pem(&self) -> String {
        self.0.serialize_pem()
    }

    /// The id of a node with this key.
    #[must_use]
    pub fn id(&self) -> NodeId {
        NodeId::of_public_key(&self.0.subject_public_key_info())
    }

    /// The public key, as DER `SubjectPublicKeyInfo`.
    pub(crate) fn public_key(&self) -> Vec<u8> {
        self.0.subject_public_key_info()
    }

    /// Creates a self-signed certificate, which proves only possession of the key.
    pub(crate) fn self_signed(&self) -> Result<CertifiedKey, IdentityError> {
        let certificate = CertificateParams::default().self_signed(self.pair())?;
        let signing = any_supported_type(&PrivatePkcs8KeyDer::from(self.0.serialize_der()).into())?;
        Ok(CertifiedKey::new(vec![certificate.der().clone()], signing))
    }

    pub(super) fn pair(&self) -> &KeyPair {
        &self.0
    }
}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PrivateKey({})", self.id())
    }
}
