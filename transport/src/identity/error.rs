//! Errors from creating, loading and storing identities.

use std::{io, path::PathBuf, time::SystemTime};

use super::{
    CertificateRefused, RevocationError, Role,
    name::is_name,
    refused::{unix, utc},
};

/// An error from creating, loading or storing an identity. Existing files are unchanged, so it is safe to
/// retry.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum IdentityError {
    /// The string is not a valid name.
    #[error(
        "`{0}` is not a valid name: use 1 to 63 characters of a-z, 0-9, `-`, `_` and `.`, beginning with a letter or digit"
    )]
    Name(String),
    /// The directory already has a CA, whose key must not be overwritten.
    #[error("{} already has an authority", .0.display())]
    AuthorityExists(PathBuf),
    /// The directory has no CA.
    #[error("{} has no authority; create one with `qmesh ca init`, or use the data directory that has it", .0.display())]
    NoAuthority(PathBuf),
    /// The directory has a CA certificate, but not its key.
    #[error(
        "{} has no authority key, so nothing can be issued here; use the host on which the authority was created",
        .0.display()
    )]
    NoAuthorityKey(PathBuf),
    /// An intermediate CA cannot create CAs or revoke certificates.
    #[error(
        "this authority is an intermediate; only the root of the mesh can create authorities, revoke certificates and sign policies"
    )]
    NotTheRoot,
    /// The CA is not stored in a directory, so it cannot be replaced.
    #[error("an in-memory authority cannot be replaced")]
    InMemory,
    /// This CA, or the root of this intermediate CA, has a successor.
    #[error(
        "this authority is being replaced: an intermediate moves to the new root once a node with that \
         root's key runs, and a copy of the old root needs the new `authority.pem` and `authority.key.pem`"
    )]
    Replaced,
    /// This CA has not replaced another.
    #[error("this authority has not replaced another: start with `qmesh ca rotate`")]
    NoReplacement,
    /// A stored certificate comes from a root that the mesh has replaced and no longer trusts.
    #[error(
        "the certificate of {role} `{name}` comes from an authority that the mesh has replaced: get a token \
         with `qmesh ca invite {name}{}`, then run `qmesh join TOKEN` here",
        if *role == Role::Client { " --client" } else { "" }
    )]
    Retired {
        /// The role of the owner.
        role: Role,
        /// The name of the owner.
        name: String,
    },
    /// A client's certificate was issued for less than the default lifetime, so the mesh does not renew it.
    #[error("the certificate of client `{0}` was issued for a limited time, so the mesh does not renew it")]
    ShortLived(String),
    /// A client's certificate has expired, and the mesh did not renew it.
    #[error(
        "the certificate of client `{name}` expired at {}, and was not renewed: {why}; get a new one with \
         `qmesh ca invite {name} --client` and `qmesh join TOKEN`, or renew its files with \
         `qmesh ca issue {name} --renew`",
        utc(unix(*expired_at))
    )]
    ClientExpired {
        /// The name of the client.
        name: String,
        /// The expiry time of the certificate.
        expired_at: SystemTime,
        /// Why the certificate was not renewed.
        why: String,
    },
    /// The data directory does not belong to a mesh yet.
    #[error("{} belongs to no mesh: join one with `qmesh join TOKEN`, or create one with `qmesh ca init`", .0.display())]
    NoMesh(PathBuf),
    /// The host has joined a mesh, but has no certificate for this name.
    #[error(
        "{} has no certificate for {role} `{name}`, and no authority: get one with `qmesh ca invite {name}{}` \
         on a host with an authority, then run `qmesh join TOKEN` here",
        dir.display(), if *role == Role::Client { " --client" } else { "" }
    )]
    NoCertificate {
        /// The requested name.
        name: String,
        /// The requested role.
        role: Role,
        /// The data directory.
        dir: PathBuf,
    },
    /// The CA belongs to another mesh.
    #[error("the authority belongs to mesh `{found}`, not to `{expected}`")]
    OtherMesh {
        /// The requested mesh.
        expected: String,
        /// The CA's mesh.
        found: String,
    },
    /// Writing would overwrite another private key, and a node would lose its id.
    #[error("{} has another private key; move it away first", .0.display())]
    KeyExists(PathBuf),
    /// A file could not be read or written.
    #[error("{}: {source}", path.display())]
    File {
        /// The path of the file.
        path: PathBuf,
        /// The OS error.
        source: io::Error,
    },
    /// The input is not PEM, or lacks the expected item.
    #[error("the {0} is not readable PEM")]
    Pem(&'static str),
    /// The CA certificate does not name a mesh.
    #[error("the authority's certificate has no `spiffe://<mesh>`")]
    NotAnAuthority,
    /// The key is neither Ed25519 nor ECDSA on P-256 or P-384.
    #[error("this kind of private key is not supported; use Ed25519 or ECDSA on P-256 or P-384")]
    UnsupportedKey,
    /// The private key does not belong to the certificate.
    #[error("the private key does not belong to the certificate")]
    KeyMismatch,
    /// The renewed certificate belongs to another key, and therefore to another node.
    #[error(
        "the renewed certificate belongs to another key, and therefore to another node, which needs its own endpoint"
    )]
    OtherKey,
    /// The given CA did not issue the certificate, or the certificate is unusable for another reason.
    #[error("the certificate is unusable: {0}")]
    Certificate(#[from] CertificateRefused),
    /// The certificate was issued to another owner.
    #[error("the certificate belongs to {found_role} `{found}`, not to {expected_role} `{expected}`")]
    OtherName {
        /// The requested name.
        expected: String,
        /// The requested role.
        expected_role: Role,
        /// The name in the certificate.
        found: String,
        /// The role in the certificate.
        found_role: Role,
    },
    /// This owner's certificate was revoked, so no further certificates are issued for its key.
    #[error(
        "the certificates of {role} `{name}` were revoked: issue one with a new key, `qmesh ca issue {name}`"
    )]
    Revoked {
        /// The role of the owner.
        role: Role,
        /// The name of the owner.
        name: String,
    },
    /// This CA will not renew the certificate, because revoking one of the CAs that the old certificate
    /// depends on would not revoke the new certificate.
    #[error(
        "the certificate of {role} `{name}` was issued by an authority that this authority cannot revoke: \
         renew it at its issuer, or join the host again with a token from `qmesh ca invite {name}`"
    )]
    Origin {
        /// The role of the owner.
        role: Role,
        /// The name of the owner.
        name: String,
    },
    /// This host's intermediate CA has expired.
    #[error(
        "the authority in {} has expired and cannot issue certificates: on the host with the root \
         authority, run `qmesh ca delegate {owner}`, and copy the new files to that directory",
        dir.display()
    )]
    AuthorityEnded {
        /// The CA directory.
        dir: PathBuf,
        /// The node that owns the CA.
        owner: String,
    },
    /// This host's intermediate CA is not valid yet, so its certificates would not be either.
    #[error(
        "the issuing authority is not valid yet: check the clocks of its host and of the root authority's host"
    )]
    AuthorityNotYetValid,
    /// A stored revocation list is invalid, so it is unknown which certificates are revoked.
    #[error(
        "{}: {problem}; `qmesh ca revoke --node HOST:PORT` fetches the list from a node of the mesh",
        path.display()
    )]
    Revocations {
        /// The file.
        path: PathBuf,
        /// What is wrong with the list.
        problem: RevocationError,
    },
    /// No more certificates can be revoked.
    #[error(transparent)]
    Revoke(RevocationError),
    /// The validity period of a certificate is out of range, or ends before it starts.
    #[error(
        "a certificate's validity period must start before it ends, and be within the years 1970 to 9999"
    )]
    Validity,
    /// A key or certificate could not be generated.
    #[error("cannot generate a key or certificate: {0}")]
    Issue(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// An invitation names too many programs, or one twice.
    #[error(
        "a token can name at most {} programs and copies, each only once",
        super::name::TOKEN_PROGRAMS_MAX
    )]
    Programs,
}

/// Checks the name of a node, client or mesh.
pub(super) fn check_name(name: &str) -> Result<(), IdentityError> {
    if is_name(name) { Ok(()) } else { Err(IdentityError::Name(name.to_owned())) }
}

// === impl IdentityError ===

impl From<rcgen::Error> for IdentityError {
    fn from(error: rcgen::Error) -> Self {
        Self::Issue(Box::new(error))
    }
}

impl From<rustls::Error> for IdentityError {
    fn from(error: rustls::Error) -> Self {
        Self::Issue(Box::new(error))
    }
}
