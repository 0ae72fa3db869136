//! Loads the identity of this process from its settings.

use std::{
    env,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use clap::Args;
use qmesh_transport::{CertificateRefused, Identity, IdentityError, Role};

use crate::run::{parse::paths, problem::ProgramError};

/// The default data directory.
pub const DATA_DIR: &str = "./.qmesh";

/// The environment variable that names the certificate.
const CERT: &str = "QMESH_CERT";

/// The data directory of this host.
#[derive(Clone, Debug, Args)]
pub struct DataDir {
    /// The data directory, which holds this host's certificate authority and its nodes' state.
    #[arg(long = "data-dir", env = "QMESH_DATA_DIR", default_value = DATA_DIR, value_name = "DIR")]
    #[arg(hide_env_values = true, value_parser = paths::parser())]
    pub path: PathBuf,
}

/// The settings that select the identity of this process.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Identity")]
pub struct IdentityArgs {
    /// The data directory, which contains the CA.
    #[command(flatten)]
    pub data_dir: DataDir,
    /// A certificate from `qmesh ca issue` (default: a new one from the CA in the data
    /// directory).
    #[arg(long, env = CERT, hide_env_values = true, value_name = "FILE", value_parser = paths::parser())]
    pub cert: Option<PathBuf>,
    /// The private key of the certificate (default: NAME.key.pem beside NAME.pem).
    #[arg(long, value_name = "FILE", value_parser = paths::parser())]
    key: Option<PathBuf>,
    /// The mesh's CA certificate (default: authority.pem beside the certificate).
    #[arg(long, value_name = "FILE", value_parser = paths::parser())]
    authority: Option<PathBuf>,
}

/// An identity, with the name and role from its certificate.
#[derive(Clone, Debug)]
pub struct Certified {
    /// The identity.
    pub identity: Identity,
    /// The name in the certificate.
    pub name: String,
    /// Whether the certificate is for a node or for a client.
    pub role: Role,
}

/// The identity with which a node starts.
#[derive(Debug)]
pub struct NodeIdentity {
    /// The source of the node's credentials.
    pub identity: Identity,
    /// The node's name, if a certificate determines it.
    pub name: Option<String>,
}

// === impl IdentityArgs ===

impl IdentityArgs {
    /// Uses the identity from the data directory.
    #[must_use]
    pub const fn of_data_dir(data_dir: DataDir) -> Self {
        Self { data_dir, cert: None, key: None, authority: None }
    }

    /// Loads a node's identity, and its name if a certificate determines it.
    ///
    /// # Errors
    /// Fails if a file is unreadable or invalid, or if the certificate is for a client.
    pub fn of_node(&self) -> Result<NodeIdentity, ProgramError> {
        let Some(certified) = self.certificate()? else {
            // An empty `QMESH_CERT` counts as unset. Warn, because the script that left it empty probably
            // meant to use a certificate of another mesh.
            if env::var_os(CERT).is_some() {
                let authority = self.data_dir.authority();
                tracing::warn!(
                    target: "qmesh::run",
                    "{CERT} is empty: this node uses the authority in {}", authority.display()
                );
            }
            let identity = self.data_dir.identity()?;
            // A host that joined by invitation has a fixed node name, unless it was invited more than once.
            let name = identity.owner().map(|(name, _role)| name.to_owned());
            return Ok(NodeIdentity { identity, name });
        };
        if certified.role != Role::Node {
            let what =
                format!("the certificate of `{}` is for a client, and a client cannot serve", certified.name);
            return Err(ProgramError::usage(what).hint("issue one for a node: `qmesh ca issue NAME`"));
        }
        Ok(NodeIdentity { identity: certified.identity, name: Some(certified.name) })
    }

    /// Loads the configured certificate, if any.
    ///
    /// # Errors
    /// Fails if a file is unreadable or invalid, or if a key is given without its certificate.
    pub fn certificate(&self) -> Result<Option<Certified>, ProgramError> {
        let Some(certificate) = &self.cert else {
            let orphan_flag =
                self.key.as_ref().map(|_| "--key").or_else(|| self.authority.as_ref().map(|_| "--authority"));
            return orphan_flag.map_or(Ok(None), |flag| {
                let what = format!("{flag} requires a certificate, but none is given");
                Err(ProgramError::usage(what).hint("name the certificate: --cert FILE"))
            });
        };
        let key = self.key.clone().unwrap_or_else(|| certificate.with_extension("key.pem"));
        let authority = self.authority.clone().unwrap_or_else(|| certificate.with_file_name("authority.pem"));
        let identity = Identity::pem_files(certificate, &key, &authority)
            .map_err(|error| name_certificate_file(error, certificate, &key, &authority))?;
        let owner = identity.owner().map(|(name, role)| (name.to_owned(), role));
        let (name, role) = owner.ok_or_else(|| {
            ProgramError::failed(format!("the certificate in {} names no owner", certificate.display()))
        })?;
        Ok(Some(Certified { identity, name, role }))
    }
}

// === impl DataDir ===

impl DataDir {
    /// The directory of this host's CA.
    #[must_use]
    pub fn authority(&self) -> PathBuf {
        self.path.join("authority")
    }

    /// Loads the identity for this host's nodes and clients. Creates the CA if there is none.
    ///
    /// # Errors
    /// Fails if the directory is unusable or contains an invalid file.
    pub fn identity(&self) -> Result<Identity, ProgramError> {
        Identity::dev(&self.path).map_err(|error| match name_authority_file(error, &self.authority()) {
            IdentityError::File { path, source } if source.kind() == ErrorKind::PermissionDenied => {
                permission_denied(&path)
            }
            IdentityError::File { path, source } if source.kind() == ErrorKind::InvalidData => {
                IdentityError::File { path, source }.into()
            }
            error @ IdentityError::File { .. } => ProgramError::failed(error.to_string())
                .hint("choose a data directory in which you may write: --data-dir DIR"),
            other => other.into(),
        })
    }
}

/// Adds the invalid file's path to an error. The library's errors have no path, since its input need not come
/// from a file.
#[must_use]
pub fn name_file(error: IdentityError, path: &Path) -> IdentityError {
    IdentityError::File { path: path.to_owned(), source: io::Error::new(ErrorKind::InvalidData, error) }
}

/// Adds the invalid file's path to an error from the CA in `dir`.
#[must_use]
pub fn name_authority_file(error: IdentityError, dir: &Path) -> IdentityError {
    match error {
        IdentityError::Pem("authority's key") => name_file(error, &dir.join("authority.key.pem")),
        IdentityError::Pem(_) | IdentityError::NotAnAuthority => name_file(error, &dir.join("authority.pem")),
        other => other,
    }
}

/// Adds the invalid file's path to an error about a certificate, its key or its CA.
#[must_use]
pub fn name_certificate_file(
    error: IdentityError,
    certificate: &Path,
    key: &Path,
    authority: &Path,
) -> ProgramError {
    let path = match &error {
        IdentityError::File { .. } => return error.into(),
        IdentityError::Certificate(CertificateRefused::UnknownAuthority) => {
            let (certificate, authority) = (certificate.display(), authority.display());
            let what = format!("{certificate} does not come from the authority in {authority}");
            return ProgramError::failed(what);
        }
        IdentityError::Pem("private key") | IdentityError::KeyMismatch | IdentityError::UnsupportedKey => key,
        IdentityError::Pem("authority" | "authority's certificate") => authority,
        _ => certificate,
    };
    name_file(error, path).into()
}

/// The error for a file or directory that another user owns.
#[must_use]
pub fn permission_denied(path: &Path) -> ProgramError {
    ProgramError::failed(format!("permission denied: {}", path.display())).hint(
        "the file belongs to another user: run the command as that user, or as root\n\
         or choose another data directory: --data-dir DIR",
    )
}
