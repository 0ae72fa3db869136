//! The certificate authority (CA) of a mesh, whose key controls membership.

use std::{fmt, path::Path, sync::Arc, time::SystemTime};

use rcgen::{
    BasicConstraints, CertificateParams, DnType, DnValue, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod,
    KeyPair, KeyUsagePurpose, PublicKeyData, SigningKey as _,
};
use rustls_pki_types::CertificateDer;

use super::{
    AUTHORITY_LIFETIME, CLOCK_SKEW, IdentityError, IssueOptions, Issued, PrivateKey, Role,
    certificate::{mark_valid_at_once, template},
    error::check_name,
    fields::{CertificateFields, Validity},
    files,
    lineage::IssuingHost,
    name::{self, SpiffeId},
    peer::DN_QUALIFIER,
    pem, records,
    replacement::Replacement,
    revoke::StoredRevocations,
    trust::{authority_id, is_signed_authority, mesh_of},
};
use crate::NodeId;

/// The root CA certificate, which every member trusts.
pub(super) const CERTIFICATE_FILE: &str = "authority.pem";
pub(super) const KEY_FILE: &str = "authority.key.pem";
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
    roots: Roots,
    /// The signing key and the issuer name, in the form that rcgen needs.
    issuer: Issuer<'static, KeyPair>,
    /// This CA's own certificate, if it is an intermediate CA.
    intermediate: Option<Intermediate>,
    /// The cross certificate and the predecessor, if this is a root CA that has replaced another.
    replacement: Option<Replacement>,
    /// Where the latest revocation list is stored.
    revocation_storage: StoredRevocations,
}

/// The root certificates that a CA's host trusts. There are two while one replaces the other.
struct Roots {
    mesh: String,
    /// All roots, as PEM.
    text: String,
    all: Vec<CertificateDer<'static>>,
    /// The CA's own certificate, or the root of an intermediate CA.
    own: CertificateDer<'static>,
    /// The id of that root's key.
    id: NodeId,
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
        &self.0.roots.mesh
    }

    /// The root CA certificate as PEM. Every member needs it. While the root is being
    /// [replaced](Self::begin_replacement), the text has the new root and the old one.
    #[must_use]
    pub fn certificate_pem(&self) -> &str {
        &self.0.roots.text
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
        let authority_pem = self.0.roots.text.clone();
        Ok(Issued { name: options.name.clone(), certificate_pem, authority_pem, key })
    }

    /// Issues a certificate for the owner of a public key. Returns it as PEM, followed by this CA's
    /// certificate if this is an intermediate CA, and by the cross certificate if its root replaced another.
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
        if not_before <= SystemTime::now() {
            mark_valid_at_once(&mut params);
        }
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
        let chain = self.complete_chain(own);
        if options.is_recorded {
            self.record(&options.name, NodeId::of_public_key(&key.subject_public_key_info()), &chain);
        }
        Ok(chain)
    }

    /// Appends the certificates that link a certificate from this CA to each root that may verify it.
    pub(super) fn complete_chain(&self, certificate_pem: String) -> String {
        let intermediate = self.intermediate().map(|intermediate| intermediate.certificate_pem.clone());
        let links = intermediate.or_else(|| Some(pem::encode(&self.replacement()?.cross)));
        certificate_pem + &links.unwrap_or_default()
    }

    /// Loads a root CA from the trusted roots and its key file.
    pub(super) fn of_root_key(dir: &Path, roots_pem: String, key_file: &str) -> Result<Self, IdentityError> {
        let key = parse_key(key_file)?;
        let id = NodeId::of_public_key(&key.subject_public_key_info());
        let roots = Roots::parse(roots_pem, |root| authority_id(root) == Some(id))?;
        let (issuer, replacement) =
            (issuer_of(key, &roots.own)?, Replacement::in_key_file(&roots.own, key_file));
        let revocation_storage = StoredRevocations::Directory(dir.to_owned());
        Ok(Self(Arc::new(Inner { roots, issuer, intermediate: None, replacement, revocation_storage })))
    }

    pub(super) fn replacement(&self) -> Option<&Replacement> {
        self.0.replacement.as_ref()
    }

    /// All root certificates that this CA's host trusts.
    pub(super) fn roots(&self) -> &[CertificateDer<'static>] {
        &self.0.roots.all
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

    /// Whether this is an intermediate CA that is not valid yet, so that its certificates are not either.
    pub(super) fn is_dated_ahead(&self, now: SystemTime) -> bool {
        self.intermediate().is_some_and(|intermediate| now < intermediate.validity.not_before)
    }

    /// The error to return when this CA has expired.
    pub(super) fn expired_error(&self) -> IdentityError {
        let dir = self.dir().unwrap_or_else(|| Path::new(".")).to_owned();
        IdentityError::AuthorityEnded { dir, owner: self.owner().unwrap_or("NAME").to_owned() }
    }

    /// The certificate that every member trusts, and the id of its key.
    pub(super) fn trusted(&self) -> TrustedAuthority<'_> {
        TrustedAuthority { certificate: &self.0.roots.own, id: self.0.roots.id }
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
        records::begin(dir)?;
        files::write(&dir.join(CERTIFICATE_FILE), &authority.0.roots.text)?;
        Ok(authority)
    }

    /// Generates a CA, and returns it with its key as PEM.
    fn generate(
        mesh: &str,
        revocation_storage: StoredRevocations,
    ) -> Result<GeneratedAuthority, IdentityError> {
        check_name(mesh)?;
        let params = root_template(mesh, SystemTime::now())?;
        let key = KeyPair::generate_for(&rcgen::PKCS_ED25519)?;
        let key_pem = key.serialize_pem();
        let roots = Roots::parse(params.self_signed(&key)?.pem(), |_only| true)?;
        let issuer = Issuer::new(params, key);
        let inner = Inner { roots, issuer, intermediate: None, replacement: None, revocation_storage };
        Ok(GeneratedAuthority { authority: Self(Arc::new(inner)), key_pem })
    }
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authority").field("mesh", &self.0.roots.mesh).finish_non_exhaustive()
    }
}

// === impl AuthorityFiles ===

impl AuthorityFiles {
    pub(super) fn read(dir: &Path) -> Result<Self, IdentityError> {
        let roots_path = dir.join(CERTIFICATE_FILE);
        let Some(certificate_pem) = files::read(&roots_path)? else {
            return Ok(Self::Missing);
        };
        let mesh = mesh_of(&first_certificate(&certificate_pem)?).ok_or(IdentityError::NotAnAuthority)?;
        // Reread the roots after the signer's files. A replacement adds the new root before anything uses it.
        if let Some(key_pem) = files::read(&dir.join(KEY_FILE))? {
            let authority = Authority::of_root_key(dir, files::read_existing(&roots_path)?, &key_pem)?;
            return Ok(Self::Complete(authority));
        }
        let Some(key_pem) = files::read(&dir.join(INTERMEDIATE_KEY_FILE))? else {
            return Ok(Self::Certificate { mesh });
        };
        let own_pem = files::read_existing(&dir.join(INTERMEDIATE_FILE))?;
        let own = first_certificate(&own_pem)?;
        let issuer = issuer_of(parse_key(&key_pem)?, &own)?;
        let roots = Roots::parse(files::read_existing(&roots_path)?, |root| is_signed_authority(&own, root))?;
        let (host, validity) = (IssuingHost::named_by(&own), Validity::of(&own)?);
        let intermediate = Some(Intermediate { host, certificate_pem: own_pem, certificate: own, validity });
        let revocation_storage = StoredRevocations::Directory(dir.to_owned());
        let inner = Inner { roots, issuer, intermediate, replacement: None, revocation_storage };
        Ok(Self::Complete(Authority(Arc::new(inner))))
    }
}

// === impl Roots ===

impl Roots {
    /// Parses the trusted roots. The CA's own root is the one that matches `is_own`, or else the first.
    fn parse(text: String, is_own: impl Fn(&CertificateDer<'static>) -> bool) -> Result<Self, IdentityError> {
        let all = pem::certificates(&text);
        let own = all.iter().find(|root| is_own(root)).or_else(|| all.first());
        let own = own.ok_or(IdentityError::Pem("authority's certificate"))?.clone();
        let (mesh, id) = mesh_of(&own).zip(authority_id(&own)).ok_or(IdentityError::NotAnAuthority)?;
        Ok(Self { mesh, text, all, own, id })
    }
}

// === helpers ===

/// Builds the template for the certificate of a root CA.
pub(super) fn root_template(mesh: &str, now: SystemTime) -> Result<CertificateParams, IdentityError> {
    let validity = Validity { not_before: now - CLOCK_SKEW, not_after: now + AUTHORITY_LIFETIME };
    let mut params = template(&format!("qmesh authority of {mesh}"), &name::mesh_uri(mesh), validity)?;
    // An intermediate CA, and the cross certificate of a successor.
    mark_as_authority(&mut params, 2);
    Ok(params)
}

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

fn parse_key(text: &str) -> Result<KeyPair, IdentityError> {
    let key = pem::private_key(text).and_then(|key| KeyPair::try_from(&key).ok());
    key.ok_or(IdentityError::Pem("authority's key"))
}

/// Checks that a CA key matches the CA certificate. Certificates signed with any other key would not verify.
fn issuer_of(
    key: KeyPair,
    certificate: &CertificateDer<'_>,
) -> Result<Issuer<'static, KeyPair>, IdentityError> {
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
