//! TLS to the database, with libpq's meanings of `sslmode` and of its files.

use std::{
    error::Error as _,
    fmt::Display,
    io,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
};

use qmesh::{files, outside::pem_certificates};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{self, CryptoProvider, WebPkiSupportedAlgorithms, aws_lc_rs::default_provider},
    server::ParsedCertificate,
    sign::{CertifiedKey, SingleCertAndKey},
    version::{TLS12, TLS13},
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime, pem::PemObject as _};
use tokio_postgres_rustls::MakeRustlsConnect;
use x509_cert::{
    Certificate, Version,
    der::{Decode as _, Encode as _},
};

use super::{parameters::Parameters, passfile::read_secret};

/// `sslmode`, from the weakest to the strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Mode {
    Disable,
    Allow,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

/// The settings of TLS.
#[derive(Debug)]
pub(super) struct Tls {
    pub(super) mode: Mode,
    /// `sslrootcert`: a file, or [`SYSTEM`].
    authorities: Option<PathBuf>,
    certificate: Option<PathBuf>,
    key: Option<PathBuf>,
    /// The locations of files that are not configured, such as `~/.postgresql`.
    default_directories: Vec<PathBuf>,
    sends_sni: bool,
    allows_tls12: bool,
}

/// The `sslrootcert` value that selects the operating system's CAs.
const SYSTEM: &str = "system";

/// Verifies a certificate as strictly as the mode requires. In every mode the server must prove that it has
/// the private key, since channel binding relies on that.
#[derive(Debug)]
struct Verifier {
    /// `None` accepts any certificate.
    authorities: Option<Authorities>,
    checks_name: bool,
    algorithms: WebPkiSupportedAlgorithms,
    presented: PresentedCertificate,
}

/// The server's certificate, once a handshake has got that far.
pub(super) type PresentedCertificate = Arc<OnceLock<CertificateDer<'static>>>;

#[derive(Debug)]
struct Authorities {
    roots: RootCertStore,
    /// The trusted certificates themselves. A server may present one of them directly, as it does with a
    /// self-signed certificate.
    certificates: Vec<CertificateDer<'static>>,
}

/// Returns the remedy for a connection error, if it is about TLS.
pub(super) fn advice(
    error: &tokio_postgres::Error,
    presented: &PresentedCertificate,
    is_local: bool,
) -> Option<&'static str> {
    let Some(io_error) = error.source()?.downcast_ref::<io::Error>() else {
        // Another host must use TLS, and only its refusal fails before the handshake without an I/O error.
        let has_refused_tls = !is_local && presented.get().is_none() && error.as_db_error().is_none();
        return has_refused_tls.then_some(
            "messages never travel unencrypted to another host: turn on ssl at the server, or use `qmesh forward`",
        );
    };
    let Error::InvalidCertificate(problem) = io_error.get_ref()?.downcast_ref::<Error>()? else {
        return None;
    };
    match problem {
        CertificateError::UnknownIssuer => Some("sslrootcert must name the server's certificate authority"),
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            Some("sslmode=verify-full needs the host name in the certificate's subjectAltName")
        }
        CertificateError::Other(_)
            if decode(presented.get()?).ok()?.tbs_certificate().version() != Version::V3 =>
        {
            Some("issue the server's certificate again with a subjectAltName, which makes it X.509 version 3")
        }
        _ => None,
    }
}

fn file_error(path: &Path, why: impl Display) -> String {
    format!("{}: {why}", path.display())
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let text = files::read_text(path, files::BYTES_MAX).map_err(|why| file_error(path, why))?;
    let found = pem_certificates(&text);
    if found.is_empty() {
        Err(file_error(path, "it has no certificate in PEM, or a malformed one"))
    } else {
        Ok(found)
    }
}

/// Decodes certificates that webpki rejects: X.509 version 1 and CA certificates.
fn decode(certificate: &CertificateDer<'_>) -> Result<Certificate, Error> {
    Certificate::from_der(certificate).map_err(|_malformed| CertificateError::BadEncoding.into())
}

// === impl Tls ===

impl Tls {
    pub(super) fn new(parameters: &Parameters) -> Result<Self, String> {
        let modes = [
            ("disable", Mode::Disable),
            ("allow", Mode::Allow),
            ("prefer", Mode::Prefer),
            ("require", Mode::Require),
            ("verify-ca", Mode::VerifyCa),
            ("verify-full", Mode::VerifyFull),
        ];
        let is_system = parameters.text("sslrootcert")? == Some(SYSTEM);
        let default = if is_system { Mode::VerifyFull } else { Mode::Prefer };
        let mode = parameters.choice("sslmode", &modes)?.unwrap_or(default);
        if is_system && mode != Mode::VerifyFull {
            return Err(
                "sslrootcert=system needs sslmode=verify-full: anyone can get a certificate from public \
                        certificate authorities"
                    .to_owned(),
            );
        }
        let path = |name| parameters.text(name).map(|path| path.map(PathBuf::from));
        let versions = [("TLSv1", true), ("TLSv1.1", true), ("TLSv1.2", true), ("TLSv1.3", false)];
        Ok(Self {
            mode,
            authorities: path("sslrootcert")?,
            certificate: path("sslcert")?,
            key: path("sslkey")?,
            default_directories: parameters.default_directories(),
            sends_sni: parameters.choice("sslsni", &[("0", false), ("1", true)])?.unwrap_or(true),
            allows_tls12: parameters.choice("ssl_min_protocol_version", &versions)?.unwrap_or(true),
        })
    }

    /// Whether connecting requires a CA that verifies the server.
    pub(super) fn requires_ca(&self) -> bool {
        self.mode >= Mode::VerifyCa || self.authorities.is_some()
    }

    /// Builds a TLS connector from the current contents of the files.
    pub(super) fn connector(&self, presented: PresentedCertificate) -> Result<MakeRustlsConnect, String> {
        let provider = Arc::new(default_provider());
        let verifier = Verifier {
            authorities: self.authorities()?,
            checks_name: self.mode == Mode::VerifyFull,
            algorithms: provider.signature_verification_algorithms,
            presented,
        };
        let identity = self.identity(&provider)?;
        let versions: &[_] = if self.allows_tls12 { &[&TLS13, &TLS12] } else { &[&TLS13] };
        let config = ClientConfig::builder_with_provider(provider).with_protocol_versions(versions);
        let config = config.map_err(|why| why.to_string())?.dangerous();
        let config = config.with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match identity {
            Some(identity) => config.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))),
            None => config.with_no_client_auth(),
        };
        config.enable_sni = self.sends_sni;
        config.alpn_protocols = vec![b"postgresql".to_vec()];
        Ok(MakeRustlsConnect::new(config))
    }

    fn default_file(&self, name: &str) -> Option<PathBuf> {
        self.default_directories.iter().map(|directory| directory.join(name)).find(|path| path.exists())
    }

    fn authorities(&self) -> Result<Option<Authorities>, String> {
        let Some(path) = self.authorities.clone().or_else(|| self.default_file("root.crt")) else {
            let why = "sslmode requires verifying the server, but there is no ~/.postgresql/root.crt; set \
                       sslrootcert=FILE, or sslrootcert=system for a public authority";
            return if self.requires_ca() { Err(why.to_owned()) } else { Ok(None) };
        };
        if let Some(revocations) = self.default_file("root.crl") {
            return Err(file_error(&revocations, "revocation lists are not supported; remove the file"));
        }
        let (certificates, load_errors) = if path == Path::new(SYSTEM) {
            let found = rustls_native_certs::load_native_certs();
            (found.certs, found.errors)
        } else {
            (certificates(&path)?, Vec::new())
        };
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates.iter().cloned());
        if roots.is_empty() {
            let why = load_errors.first().map(|why| format!(": {why}")).unwrap_or_default();
            return Err(file_error(&path, format!("it has no usable CA certificate{why}")));
        }
        Ok(Some(Authorities { roots, certificates }))
    }

    /// Loads the client's certificate and key. Only the server validates the certificate, so it may be of a
    /// kind that webpki rejects.
    fn identity(&self, provider: &CryptoProvider) -> Result<Option<CertifiedKey>, String> {
        let Some(certificate) = self.certificate.clone().or_else(|| self.default_file("postgresql.crt"))
        else {
            return Ok(None);
        };
        let path = self.key.clone().or_else(|| self.default_file("postgresql.key"));
        let path = path.ok_or_else(|| file_error(&certificate, "its key is missing; set sslkey=FILE"))?;
        let key = read_secret(&path).map_err(|why| file_error(&path, why))?;
        // Drop the parser's error, which may quote the key file.
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes())
            .map_err(|_secret| file_error(&path, "it has no unencrypted key in PEM"))?;
        let key = provider.key_provider.load_private_key(key).map_err(|why| file_error(&path, why))?;
        Ok(Some(CertifiedKey::new(certificates(&certificate)?, key)))
    }
}

// === impl Verifier ===

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.presented.get_or_init(|| certificate.clone().into_owned());
        let Some(Authorities { roots, certificates }) = &self.authorities else {
            return Ok(ServerCertVerified::assertion());
        };
        if certificates.iter().any(|trusted| trusted[..] == certificate[..]) {
            let validity = *decode(certificate)?.tbs_certificate().validity();
            if now.as_secs() < validity.not_before.to_unix_duration().as_secs() {
                return Err(CertificateError::NotValidYet.into());
            }
            if now.as_secs() > validity.not_after.to_unix_duration().as_secs() {
                return Err(CertificateError::Expired.into());
            }
        } else {
            let parsed = ParsedCertificate::try_from(certificate)?;
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                roots,
                intermediates,
                now,
                self.algorithms.all,
            )?;
        }
        if self.checks_name {
            verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = match ParsedCertificate::try_from(certificate) {
            Ok(parsed) => parsed.subject_public_key_info(),
            Err(why) => {
                decode(certificate)?.tbs_certificate().subject_public_key_info().to_der().or(Err(why))?.into()
            }
        };
        crypto::verify_tls13_signature_with_raw_key(message, &key, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use qmesh::Identity;

    use super::*;

    #[test]
    fn a_trusted_self_signed_certificate_is_only_accepted_while_it_is_valid() {
        let directory = tempfile::tempdir().unwrap();
        let _identity = Identity::dev(directory.path()).unwrap();
        let certificates = certificates(&directory.path().join("authority/authority.pem")).unwrap();
        let presented = certificates[0].clone();
        let verifier = Verifier {
            authorities: Some(Authorities { roots: RootCertStore::empty(), certificates }),
            checks_name: false,
            algorithms: default_provider().signature_verification_algorithms,
            presented: PresentedCertificate::default(),
        };
        let name = ServerName::try_from("db.test").unwrap();
        let verify = |now| verifier.verify_server_cert(&presented, &[], &name, &[], now).map(drop);
        let after = |years: u64| UnixTime::since_unix_epoch(Duration::from_hours(years * 365 * 24));
        assert_eq!(verify(UnixTime::now()), Ok(()));
        assert_eq!(verify(after(1)), Err(CertificateError::NotValidYet.into()));
        assert_eq!(verify(after(1000)), Err(CertificateError::Expired.into()));
    }
}
