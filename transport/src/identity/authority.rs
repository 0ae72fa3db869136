//! The certificate authority (CA) of a mesh, whose key controls membership.

use std::{fmt, path::Path, sync::Arc, time::SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, DnValue, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod,
    KeyPair, KeyUsagePurpose, PublicKeyData, SigningKey as _,
};
use rustls_pki_types::CertificateDer;
use webpki::EndEntityCert;

use super::{
    AUTHORITY_LIFETIME, CLOCK_SKEW, IdentityError, IssueOptions, Issued, PrivateKey, Role,
    certificate::template,
    error::check_name,
    fields::{CertificateFields, Validity},
    files,
    lineage::IssuingHost,
    name::{self, SpiffeId},
    peer::DN_QUALIFIER,
    pem,
    revoke::StoredRevocations,
    trust::authority_id,
};
use crate::NodeId;

/// The root CA certificate, which every member trusts.
pub(super) const CERTIFICATE_FILE: &str = "authority.pem";
const KEY_FILE: &str = "authority.key.pem";
/// The certificate and key of an intermediate CA. They are stored next to the root certificate, in place of
/// the root key.
pub(super) const INTERMEDIATE_FILE: &str = "intermediate.pem";
pub(super) const INTERMEDIATE_KEY_FILE: &str = "intermediate.key.pem";

/// The certificate authority (CA) of one mesh. Anyone who has its key can add members to the mesh. Cheap to
/// clone; `Debug` does not show the key.
#[derive(Clone)]
#[doc(alias("CA", "CertificateAuthority"))]
pub struct Authority(Arc<Inner>);

struct Inner {
    mesh: String,
    /// The root certificate.
    certificate_pem: String,
    certificate: CertificateDer<'static>,
    /// The id of the root CA's key.
    id: NodeId,
    /// The signing key and the issuer name, in the form that rcgen needs.
    issuer: Issuer<'static, KeyPair>,
    /// This CA's own certificate, if it is an intermediate CA.
    intermediate: Option<Intermediate>,
    /// Where the latest revocation list is stored.
    revocation_storage: StoredRevocations,
}

/// A CA certificate and the id of its key.
pub(super) struct TrustedAuthority<'a> {
    pub(super) certificate: &'a CertificateDer<'static>,
    pub(super) id: NodeId,
}

/// The certificate of an intermediate CA.
pub(super) struct Intermediate {
    /// The node that owns this CA.
    pub(super) host: Option<IssuingHost>,
    pub(super) certificate_pem: String,
    pub(super) certificate: CertificateDer<'static>,
    pub(super) validity: Validity,
}

/// The CA files found in a directory.
pub(super) enum AuthorityFiles {
    Missing,
    /// Only the root certificate: the host has joined a mesh whose CA is elsewhere.
    Certificate {
        mesh: String,
        certificate_pem: String,
    },
    Complete(Authority),
}

/// A new CA, and its key for the caller to store.
struct GeneratedAuthority {
    authority: Authority,
    key_pem: String,
}

// === impl Authority ===

impl Authority {
    /// Creates an in-memory CA, for tests.
    ///
    /// # Errors
    /// [`IdentityError::Name`] if `mesh` is not a valid name.
    pub fn ephemeral(mesh: &str) -> Result<Self, IdentityError> {
        let revocation_storage = StoredRevocations::default();
        Self::generate(mesh, revocation_storage).map(|generated| generated.authority)
    }

    /// Creates a CA in `dir`: `authority.pem` and `authority.key.pem`, both with mode 0600. If `dir` is
    /// missing, it is created with mode 0700.
    ///
    /// # Errors
    /// [`IdentityError::AuthorityExists`] if `dir` already has a CA. Its key is never overwritten.
    pub fn init(dir: &Path, mesh: &str) -> Result<Self, IdentityError> {
        check_name(mesh)?;
        let _lock = files::lock(dir)?;
        match AuthorityFiles::read(dir)? {
            AuthorityFiles::Missing => Self::create(dir, mesh),
            _ => Err(IdentityError::AuthorityExists(dir.to_owned())),
        }
    }

    /// Loads the CA from `dir`.
    ///
    /// # Errors
    /// [`IdentityError::NoAuthority`] if `dir` has no CA, [`IdentityError::NoAuthorityKey`] if it has a CA
    /// certificate but no key.
    pub fn open(dir: &Path) -> Result<Self, IdentityError> {
        match AuthorityFiles::read(dir)? {
            AuthorityFiles::Complete(authority) => Ok(authority),
            AuthorityFiles::Certificate { .. } => Err(IdentityError::NoAuthorityKey(dir.to_owned())),
            AuthorityFiles::Missing => Err(IdentityError::NoAuthority(dir.to_owned())),
        }
    }

    /// Loads the CA from `dir`, or creates one. Processes that call this concurrently get the same CA.
    ///
    /// # Errors
    /// [`IdentityError::OtherMesh`] if the existing CA belongs to another mesh.
    pub fn open_or_init(dir: &Path, mesh: &str) -> Result<Self, IdentityError> {
        check_name(mesh)?;
        // Try to open the CA before taking the lock, so that this works without write access to the
        // directory. An existing CA is always complete.
        let authority = match Self::open(dir) {
            Err(IdentityError::NoAuthority(_)) => Self::create_if_missing(dir, mesh)?,
            opened => opened?,
        };
        if authority.mesh() == mesh {
            Ok(authority)
        } else {
            Err(IdentityError::OtherMesh { expected: mesh.to_owned(), found: authority.mesh().to_owned() })
        }
    }

    /// Creates a CA in `dir`, unless another process has just created one.
    pub(super) fn create_if_missing(dir: &Path, mesh: &str) -> Result<Self, IdentityError> {
        let _lock = files::lock(dir)?;
        match Self::open(dir) {
            Err(IdentityError::NoAuthority(_)) => Self::create(dir, mesh),
            opened => opened,
        }
    }

    /// The name of this CA's mesh.
    #[must_use]
    pub fn mesh(&self) -> &str {
        &self.0.mesh
    }

    /// The root CA certificate as PEM. Every member needs it.
    #[must_use]
    pub fn certificate_pem(&self) -> &str {
        &self.0.certificate_pem
    }

    /// The expiry time of this CA, if it is an [intermediate CA](Self::delegate). No certificate that it
    /// issues is valid past this time.
    #[must_use]
    pub fn intermediate_expires_at(&self) -> Option<SystemTime> {
        self.0.intermediate.as_ref().map(|intermediate| intermediate.validity.not_after)
    }

    /// The node that owns this CA, if it is an [intermediate CA](Self::delegate).
    pub(super) fn owner(&self) -> Option<&str> {
        Some(&self.0.intermediate.as_ref()?.host.as_ref()?.name)
    }

    /// The id of this CA's signing key. Certificates that it issues report this id as their
    /// [`PeerIdentity::signer`](super::PeerIdentity::signer).
    #[must_use]
    pub fn signer(&self) -> NodeId {
        NodeId::of_public_key(&self.0.issuer.key().subject_public_key_info())
    }

    /// Issues a certificate for a new Ed25519 key, valid from [`CLOCK_SKEW`] ago until
    /// [`CERTIFICATE_LIFETIME`](super::CERTIFICATE_LIFETIME) from now.
    ///
    /// # Errors
    /// [`IdentityError::Name`] if `name` is not valid.
    pub fn issue(&self, name: &str, role: Role) -> Result<Issued, IdentityError> {
        self.issue_with(&IssueOptions::new(name, role))
    }

    /// Issues a certificate with a custom validity period, or for an existing key.
    ///
    /// # Errors
    /// [`IdentityError::Name`] or [`IdentityError::Validity`] if the options are invalid.
    pub fn issue_with(&self, options: &IssueOptions) -> Result<Issued, IdentityError> {
        let key = options.key.clone().map_or_else(PrivateKey::generate, Ok)?;
        let certificate_pem = self.certify(options, key.pair())?;
        let authority_pem = self.0.certificate_pem.clone();
        Ok(Issued { name: options.name.clone(), certificate_pem, authority_pem, key })
    }

    /// Issues a certificate for the owner of a public key. Returns it as PEM, followed by this CA's
    /// certificate if this is an intermediate CA.
    pub(super) fn certify(
        &self,
        options: &IssueOptions,
        key: &impl PublicKeyData,
    ) -> Result<String, IdentityError> {
        check_name(&options.name)?;
        let spiffe =
            SpiffeId { mesh: self.mesh().to_owned(), role: options.role, name: options.name.clone() };
        let IssueOptions { not_before, mut not_after, .. } = *options;
        if let Some(end) = self.intermediate_expires_at() {
            if self.has_expired(SystemTime::now()) {
                return Err(self.expired_error());
            }
            not_after = not_after.min(end);
        }
        let validity = Validity { not_before, not_after };
        let mut params = template(&options.name, &spiffe.to_string(), validity)?;
        // For a renewal, `lineage` holds the revocation list number and the issuing hosts of the old
        // certificate.
        record_list_number(&mut params, self.number_for_renewal(options.lineage.issued_under))?;
        let issuer = self.0.intermediate.as_ref().and_then(|intermediate| intermediate.host.as_ref());
        options.lineage.write(&mut params, issuer);
        params.use_authority_key_identifier_extension = true;
        // SPIFFE requires basic constraints with `cA` false.
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        // Set both key usages, as SPIFFE requires for every certificate. A client cannot be dialled because
        // of its role, not because of its key usage.
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ClientAuth, ExtendedKeyUsagePurpose::ServerAuth];
        let own = params.signed_by(key, &self.0.issuer)?.pem();
        let intermediate = self.0.intermediate.as_ref().map(|intermediate| &*intermediate.certificate_pem);
        Ok([&own, intermediate.unwrap_or_default()].concat())
    }

    pub(super) fn intermediate(&self) -> Option<&Intermediate> {
        self.0.intermediate.as_ref()
    }

    pub(super) fn issuer(&self) -> &Issuer<'static, KeyPair> {
        &self.0.issuer
    }

    /// The CA directory, or `None` for an in-memory CA.
    pub(super) fn dir(&self) -> Option<&Path> {
        match &self.0.revocation_storage {
            StoredRevocations::Directory(dir) => Some(dir),
            StoredRevocations::Memory(_) => None,
        }
    }

    /// Whether this is an intermediate CA that has expired.
    pub(super) fn has_expired(&self, now: SystemTime) -> bool {
        self.intermediate_expires_at().is_some_and(|end| end <= now)
    }

    /// The error to return when this CA has expired.
    pub(super) fn expired_error(&self) -> IdentityError {
        let dir = self.dir().unwrap_or_else(|| Path::new(".")).to_owned();
        IdentityError::AuthorityEnded { dir, owner: self.owner().unwrap_or("NAME").to_owned() }
    }

    /// The certificate that every member trusts, and the id of its key.
    pub(super) fn trusted(&self) -> TrustedAuthority<'_> {
        TrustedAuthority { certificate: &self.0.certificate, id: self.0.id }
    }

    /// The storage of the latest revocation list.
    pub(super) fn stored_revocations(&self) -> &StoredRevocations {
        &self.0.revocation_storage
    }

    /// Signs `text`, which must not start like a certificate. Otherwise the signature could be mistaken for
    /// the signature of a certificate.
    pub(super) fn sign(&self, text: &[u8]) -> Result<Vec<u8>, IdentityError> {
        Ok(self.0.issuer.key().sign(text)?)
    }

    fn create(dir: &Path, mesh: &str) -> Result<Self, IdentityError> {
        let GeneratedAuthority { authority, key_pem } =
            Self::generate(mesh, StoredRevocations::Directory(dir.to_owned()))?;
        // Write the certificate last: if it exists, the CA is complete.
        files::write(&dir.join(KEY_FILE), &key_pem)?;
        files::write(&dir.join(CERTIFICATE_FILE), &authority.0.certificate_pem)?;
        Ok(authority)
    }

    /// Generates a CA, and returns it with its key as PEM.
    fn generate(
        mesh: &str,
        revocation_storage: StoredRevocations,
    ) -> Result<GeneratedAuthority, IdentityError> {
        check_name(mesh)?;
        let now = SystemTime::now();
        let validity = Validity { not_before: now - CLOCK_SKEW, not_after: now + AUTHORITY_LIFETIME };
        let subject = format!("qmesh authority of {mesh}");
        let mut params = template(&subject, &name::mesh_uri(mesh), validity)?;
        mark_as_authority(&mut params, 1);
        let key = KeyPair::generate_for(&rcgen::PKCS_ED25519)?;
        let key_pem = key.serialize_pem();
        let signed = params.self_signed(&key)?;
        let (certificate_pem, certificate) = (signed.pem(), signed.der().clone());
        let issuer = Issuer::new(params, key);
        let (mesh, id) = (mesh.to_owned(), authority_id(&certificate).ok_or(IdentityError::NotAnAuthority)?);
        let inner =
            Inner { mesh, certificate_pem, certificate, id, issuer, intermediate: None, revocation_storage };
        Ok(GeneratedAuthority { authority: Self(Arc::new(inner)), key_pem })
    }
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authority").field("mesh", &self.0.mesh).finish_non_exhaustive()
    }
}

// === impl AuthorityFiles ===

impl AuthorityFiles {
    pub(super) fn read(dir: &Path) -> Result<Self, IdentityError> {
        let Some(certificate_pem) = files::read(&dir.join(CERTIFICATE_FILE))? else {
            return Ok(Self::Missing);
        };
        let certificate = first_certificate(&certificate_pem)?;
        let mesh = mesh_of(&certificate).ok_or(IdentityError::NotAnAuthority)?;
        let id = authority_id(&certificate).ok_or(IdentityError::NotAnAuthority)?;
        let revocation_storage = StoredRevocations::Directory(dir.to_owned());
        if let Some(key_pem) = files::read(&dir.join(KEY_FILE))? {
            let issuer = issuer_of(&key_pem, &certificate)?;
            let inner = Inner {
                mesh,
                certificate_pem,
                certificate,
                id,
                issuer,
                intermediate: None,
                revocation_storage,
            };
            return Ok(Self::Complete(Authority(Arc::new(inner))));
        }
        let Some(key_pem) = files::read(&dir.join(INTERMEDIATE_KEY_FILE))? else {
            return Ok(Self::Certificate { mesh, certificate_pem });
        };
        let own_pem = files::read_existing(&dir.join(INTERMEDIATE_FILE))?;
        let own = first_certificate(&own_pem)?;
        let issuer = issuer_of(&key_pem, &own)?;
        let (host, validity) = (IssuingHost::named_by(&own), Validity::of(&own)?);
        let intermediate = Some(Intermediate { host, certificate_pem: own_pem, certificate: own, validity });
        let inner =
            Inner { mesh, certificate_pem, certificate, id, issuer, intermediate, revocation_storage };
        Ok(Self::Complete(Authority(Arc::new(inner))))
    }
}

// === helpers ===

/// Turns `params` into a CA template that allows up to `path_length` levels of intermediate CAs.
pub(super) fn mark_as_authority(params: &mut CertificateParams, path_length: u8) {
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(path_length));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
}

/// Records the sequence number of the latest revocation list in the certificate's subject. Verifiers compare
/// it with later lists to decide whether the certificate was issued before or after a revocation.
pub(super) fn record_list_number(params: &mut CertificateParams, number: u64) -> Result<(), IdentityError> {
    if number > 0 {
        let number = DnValue::PrintableString(number.to_string().as_str().try_into()?);
        params.distinguished_name.push(DnType::CustomDnType(DN_QUALIFIER.to_vec()), number);
    }
    Ok(())
}

pub(super) fn first_certificate(text: &str) -> Result<CertificateDer<'static>, IdentityError> {
    pem::certificates(text).into_iter().next().ok_or(IdentityError::Pem("authority's certificate"))
}

/// Parses a CA key and checks that it matches the CA certificate. Certificates signed with any other key
/// would not verify.
fn issuer_of(
    text: &str,
    certificate: &CertificateDer<'_>,
) -> Result<Issuer<'static, KeyPair>, IdentityError> {
    let key = pem::private_key(text).and_then(|key| KeyPair::try_from(&key).ok());
    let key = key.ok_or(IdentityError::Pem("authority's key"))?;
    let fields = CertificateFields::of(certificate).ok_or(IdentityError::NotAnAuthority)?;
    if fields.key != key.public_key_raw() {
        return Err(IdentityError::KeyMismatch);
    }
    let mut params = CertificateParams::default();
    params.distinguished_name = fields.subject().ok_or(rcgen::Error::CouldNotParseCertificate)?;
    if let Some(identifier) = fields.key_identifier() {
        params.key_identifier_method = KeyIdMethod::PreSpecified(identifier.to_vec());
    }
    Ok(Issuer::new(params, key))
}

/// Returns the mesh named in a CA certificate.
fn mesh_of(certificate: &CertificateDer<'_>) -> Option<String> {
    let parsed = EndEntityCert::try_from(certificate).ok()?;
    let mut uris = parsed.valid_uri_names();
    uris.next().and_then(name::mesh_of_uri).filter(|_| uris.next().is_none()).map(str::to_owned)
}
