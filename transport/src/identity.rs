//! The identities of nodes and clients, and the certificates that prove them.
//!
//! An identity is a key pair. The [`Authority`] of a mesh certifies which node owns which key: a
//! certificate contains `spiffe://<mesh>/node/<name>` (or `/client/<name>`), and the
//! [`NodeId`](crate::NodeId) is a hash of its key. An [`Identity`] is the source from which a node
//! gets its [`Credentials`]. Its peers see these as a [`PeerIdentity`].

mod authority;
mod certificate;
mod credentials;
mod delegated;
mod error;
mod fields;
mod files;
#[cfg(any(test, feature = "__fuzzing"))]
pub(crate) mod fuzzing;
mod host;
mod invitation;
mod issued;
mod issuer;
mod join;
mod join_messages;
mod key;
mod lifetimes;
mod lineage;
mod name;
mod peer;
mod pem;
mod pem_files;
mod refused;
pub(crate) mod revocation;
mod revoke;
mod trust;

#[cfg(feature = "testing")]
use std::time::SystemTime;
use std::{
    collections::{BTreeMap, btree_map::Entry},
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;

pub use self::name::is_name;
pub(crate) use self::pem::{certificates as pem_certificates, private_key as pem_private_key};
pub use self::{
    authority::Authority,
    credentials::Credentials,
    error::IdentityError,
    invitation::{Invitation, InvitationError},
    issued::{IssueOptions, Issued},
    issuer::{AdmitError, Certified, Issuer},
    join::JoinError,
    join_messages::JoinRequest,
    key::PrivateKey,
    lifetimes::{
        AUTHORITY_LIFETIME, CERTIFICATE_LIFETIME, CLOCK_SKEW, INTERMEDIATE_LIFETIME, INVITATION_LIFETIME,
        RETURN_LIFETIME,
    },
    name::{NAME_CHARS_MAX, Role},
    peer::PeerIdentity,
    refused::CertificateRefused,
    revocation::{REVOCATIONS_BYTES_MAX, RevocationError, RevocationList, Revocations, RevokedOwner},
};
use self::{error::check_name, host::Host, pem_files::PemFiles};
pub(crate) use self::{
    join_messages::{ANSWER_BYTES_MAX, JoinAnswer, REQUEST_BYTES_MAX},
    peer::public_key,
};

/// The name of the mesh for which a development identity makes an authority.
const DEV_MESH: &str = "dev";

/// A source of credentials: it returns the key and certificate for the name of a node or client.
/// Cheap to clone.
#[derive(Clone)]
pub struct Identity(Arc<Source>);

enum Source {
    /// A data directory: the keys of the nodes, and the authority or what it has issued.
    Host(Host),
    /// An authority in memory. The keys are kept as long as this value.
    Issued { authority: Authority, keys: Mutex<BTreeMap<(Role, String), IssuedKey>> },
    /// Like `Issued`, with keys that derive from a seed.
    #[cfg(feature = "testing")]
    Seeded { authority: Authority, seed: u64, since: SystemTime },
    /// Credentials that were issued elsewhere.
    Given(Credentials),
    /// Credentials that were issued elsewhere, in files that may be replaced.
    Files(PemFiles),
}

/// A key that an identity in memory has made.
#[derive(Clone)]
struct IssuedKey {
    key: PrivateKey,
    /// The number of the authority's list of revoked certificates at that time.
    made_under: u64,
}

impl Identity {
    /// An identity for development. The authority is in `<dir>/authority`; on first use, one is
    /// made for the mesh `dev`. The keys of nodes are in `<dir>/nodes/<name>`, so a node keeps
    /// its id. Processes that start at the same time get the same authority. If the authority
    /// exists, clients need only read access. If the host has [joined](Self::join) a mesh, this is
    /// the same as [`open`](Self::open).
    ///
    /// Anyone who can read `dir` can join the mesh. It is therefore created with mode 0700 and its
    /// files with mode 0600, and a `.gitignore` file keeps it out of git.
    ///
    /// # Errors
    /// The directory cannot be read or written, or a file in it is damaged.
    pub fn dev(dir: impl AsRef<Path>) -> Result<Self, IdentityError> {
        let host = Host::read_or_init(dir.as_ref(), DEV_MESH)?;
        host::keep_out_of_git(dir.as_ref())?;
        Ok(Self(Arc::new(Source::Host(host))))
    }

    /// The identity of a host that belongs to a mesh already: it has [joined](Self::join) one, or
    /// holds the authority. Makes nothing.
    ///
    /// # Errors
    /// [`IdentityError::NoMesh`] if `dir` belongs to no mesh.
    pub fn open(dir: impl AsRef<Path>) -> Result<Self, IdentityError> {
        let host = Host::read(dir.as_ref())?.ok_or_else(|| IdentityError::NoMesh(dir.as_ref().to_owned()))?;
        Ok(Self(Arc::new(Source::Host(host))))
    }

    /// Identities in memory, for tests. A name keeps its key, and therefore its id, as long as this
    /// value or a clone exists.
    #[must_use]
    pub fn issued_by(authority: &Authority) -> Self {
        Self(Arc::new(Source::Issued { authority: authority.clone(), keys: Mutex::default() }))
    }

    /// Like [`issued_by`](Self::issued_by), with keys that derive from `seed` and the name of the
    /// owner, so that a simulation has the same ids in every run. Anyone who knows the seed
    /// knows the keys.
    #[cfg(feature = "testing")]
    #[must_use]
    pub fn seeded(authority: &Authority, seed: u64) -> Self {
        // Every certificate of this identity has the same lifetime. Otherwise nodes would renew
        // theirs, at a time that does not depend on the seed.
        let since = SystemTime::now();
        Self(Arc::new(Source::Seeded { authority: authority.clone(), seed, since }))
    }

    /// An identity from three PEM files: the certificate (followed by any intermediate
    /// certificates), its private key, and the certificate of the authority. They are read now,
    /// and again every hour by a running node. To renew a certificate, replace the files. Files that
    /// `qmesh ca issue` has named are also replaced by the node, if its mesh can issue certificates.
    ///
    /// # Errors
    /// A file cannot be read, or the files do not belong together.
    pub fn pem_files(
        certificate: impl AsRef<Path>,
        key: impl AsRef<Path>,
        authority: impl AsRef<Path>,
    ) -> Result<Self, IdentityError> {
        let paths = [certificate.as_ref(), key.as_ref(), authority.as_ref()].map(Path::to_owned);
        Ok(Self(Arc::new(Source::Files(PemFiles::read(paths)?))))
    }

    /// Like [`pem_files`](Self::pem_files), from texts.
    ///
    /// # Errors
    /// The texts are not PEM, or do not belong together.
    pub fn pem(certificate: &str, key: &str, authority: &str) -> Result<Self, IdentityError> {
        let credentials = Credentials::from_pem(certificate, key, authority)?;
        Ok(Self(Arc::new(Source::Given(credentials))))
    }

    /// The mesh that the credentials belong to.
    #[must_use]
    pub fn mesh(&self) -> &str {
        match &*self.0 {
            Source::Host(host) => &host.mesh,
            Source::Issued { authority, .. } => authority.mesh(),
            #[cfg(feature = "testing")]
            Source::Seeded { authority, .. } => authority.mesh(),
            Source::Given(credentials) | Source::Files(PemFiles { first: credentials, .. }) => {
                credentials.mesh()
            }
        }
    }

    /// The name and role in the certificate of [`pem`](Self::pem) or
    /// [`pem_files`](Self::pem_files). For a host that has [joined](Self::join) its mesh as one node, or
    /// has an authority [below the mesh's](Authority::delegate), this is that node. Other identities
    /// return `None`, because they have credentials for several names.
    #[must_use]
    pub fn owner(&self) -> Option<(&str, Role)> {
        match &*self.0 {
            Source::Given(credentials) | Source::Files(PemFiles { first: credentials, .. }) => {
                Some((credentials.name(), credentials.role()))
            }
            Source::Host(host) => host.only_node.as_deref().map(|name| (name, Role::Node)),
            _ => None,
        }
    }

    /// The names for which a host that has [joined](Self::join) its mesh has certificates. Other
    /// identities return none: see [`owner`](Self::owner).
    #[must_use]
    pub fn joined_as(&self, role: Role) -> Vec<String> {
        match &*self.0 {
            Source::Host(host) if !host.has_authority() => host.owners(role),
            _ => Vec::new(),
        }
    }

    /// The directory of the authority, if this identity has one. Its list of revoked certificates is
    /// there, too.
    #[must_use]
    pub fn authority_dir(&self) -> Option<PathBuf> {
        self.data_dir().map(|dir| dir.join("authority"))
    }

    /// The data directory of a development identity, or of a host that has joined a mesh.
    #[must_use]
    pub fn data_dir(&self) -> Option<&Path> {
        match &*self.0 {
            Source::Host(host) => Some(&host.dir),
            #[cfg(feature = "testing")]
            Source::Seeded { .. } => None,
            Source::Issued { .. } | Source::Given(_) | Source::Files(_) => None,
        }
    }

    /// The credentials of the node `name`.
    ///
    /// A development identity keeps the node's key, and renews its certificate after half of its
    /// lifetime.
    ///
    /// # Errors
    /// [`IdentityError::OtherName`] if the PEM files belong to another owner.
    /// [`IdentityError::Revoked`] if a development identity or one in memory has a key for this node
    /// whose certificate was revoked.
    pub fn credentials(&self, name: &str) -> Result<Credentials, IdentityError> {
        self.issue(Role::Node, name)
    }

    /// The credentials of the client `name`. A development identity makes a new key for each call,
    /// since clients need no fixed id.
    ///
    /// # Errors
    /// As [`credentials`](Self::credentials).
    pub fn client_credentials(&self, name: &str) -> Result<Credentials, IdentityError> {
        self.issue(Role::Client, name)
    }

    /// Whether the certificate of the node `name` is renewed by the mesh, and can be
    /// [replaced](Self::replace_certificate). An authority on this host renews certificates by
    /// itself, until it ends, and other files belong to whoever manages them.
    #[must_use]
    pub fn is_renewed_by_mesh(&self, name: &str) -> bool {
        match &*self.0 {
            Source::Host(host) => host.is_renewed_by_mesh(name),
            Source::Files(files) => files.are_ours(),
            _ => false,
        }
    }

    /// Replaces the stored certificate of the node `name` by a newer one for the same key, as PEM,
    /// so that the next start of the node finds it.
    ///
    /// # Errors
    /// The certificate is for another key or owner, its authority is not ours, or it cannot be
    /// stored. Then the old one stays.
    pub fn replace_certificate(&self, name: &str, certificate: &str) -> Result<Credentials, IdentityError> {
        match &*self.0 {
            Source::Host(host) => host.replace_certificate(Role::Node, name, certificate),
            Source::Files(files) => files.replace_certificate(certificate),
            _ => self.credentials(name),
        }
    }

    fn issue(&self, role: Role, name: &str) -> Result<Credentials, IdentityError> {
        check_name(name)?;
        match &*self.0 {
            Source::Host(host) => host.credentials(role, name),
            Source::Issued { authority, keys } => {
                let IssuedKey { key, made_under } = match keys.lock().entry((role, name.to_owned())) {
                    Entry::Occupied(known) => known.get().clone(),
                    Entry::Vacant(vacant) => {
                        let (key, made_under) =
                            (PrivateKey::generate()?, authority.number_for_certificates());
                        vacant.insert(IssuedKey { key, made_under }).clone()
                    }
                };
                if authority.has_revoked_since(role, name, made_under)? {
                    return Err(IdentityError::Revoked { role, name: name.to_owned() });
                }
                let options = IssueOptions { key: Some(key), ..IssueOptions::new(name, role) };
                authority.issue_with(&options)?.credentials()
            }
            #[cfg(feature = "testing")]
            Source::Seeded { authority, seed, since } => {
                let options = IssueOptions {
                    not_before: *since - CLOCK_SKEW,
                    not_after: *since + CERTIFICATE_LIFETIME,
                    key: Some(PrivateKey::seeded(&format!("{seed} {role:?} {name}"))?),
                    ..IssueOptions::new(name, role)
                };
                authority.issue_with(&options)?.credentials()
            }
            Source::Given(credentials) => check_owner(credentials.clone(), role, name),
            Source::Files(files) => check_owner(files.credentials()?, role, name),
        }
    }
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &*self.0 {
            Source::Host(host) => write!(f, "Identity(mesh {} in {})", host.mesh, host.dir.display()),
            Source::Issued { authority, .. } => write!(f, "Identity(mesh {} in memory)", authority.mesh()),
            #[cfg(feature = "testing")]
            Source::Seeded { authority, .. } => write!(f, "Identity(mesh {} of a seed)", authority.mesh()),
            Source::Given(credentials) | Source::Files(PemFiles { first: credentials, .. }) => {
                write!(f, "Identity({credentials:?})")
            }
        }
    }
}

// === helpers ===

/// Returns the credentials if they belong to the wanted owner.
fn check_owner(credentials: Credentials, role: Role, name: &str) -> Result<Credentials, IdentityError> {
    if credentials.name() == name && credentials.role() == role {
        return Ok(credentials);
    }
    Err(IdentityError::OtherName {
        expected: name.to_owned(),
        expected_role: role,
        found: credentials.name().to_owned(),
        found_role: credentials.role(),
    })
}

#[cfg(test)]
mod tests;
