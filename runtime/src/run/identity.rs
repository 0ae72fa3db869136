//! The identity that this process shows to the mesh, as its settings say.

use std::{
    env,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use clap::Args;
use qmesh_transport::{CertificateRefused, Identity, IdentityError, Role};

use crate::run::{parse::paths, problem::ProgramError};

/// The data directory if no setting names another one.
pub const DATA_DIR: &str = "./.qmesh";

/// The environment variable that names the certificate.
const CERT: &str = "QMESH_CERT";

/// The data directory of this host.
#[derive(Clone, Debug, Args)]
pub struct DataDir {
    /// The data directory: this host's certificate authority, and what its nodes keep.
    #[arg(long = "data-dir", env = "QMESH_DATA_DIR", default_value = DATA_DIR, value_name = "DIR")]
    #[arg(hide_env_values = true, value_parser = paths::parser())]
    pub path: PathBuf,
}

/// Who this process is.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Identity")]
pub struct IdentityArgs {
    /// The directory of the authority.
    #[command(flatten)]
    pub data_dir: DataDir,
    /// A certificate from `qmesh ca issue` (default: a new one from the authority in the data
    /// directory).
    #[arg(long, env = CERT, hide_env_values = true, value_name = "FILE", value_parser = paths::parser())]
    pub cert: Option<PathBuf>,
    /// The private key of the certificate (default: NAME.key.pem beside NAME.pem).
    #[arg(long, value_name = "FILE", value_parser = paths::parser())]
    key: Option<PathBuf>,
    /// The certificate of the mesh's authority (default: authority.pem beside the certificate).
    #[arg(long, value_name = "FILE", value_parser = paths::parser())]
    authority: Option<PathBuf>,
}

/// An identity, and the name and role that its certificate says.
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
    /// The node's name, if a certificate says it.
    pub name: Option<String>,
}

// === impl IdentityArgs ===

impl IdentityArgs {
    /// The identity of the data directory.
    #[must_use]
    pub const fn of_data_dir(data_dir: DataDir) -> Self {
        Self { data_dir, cert: None, key: None, authority: None }
    }

    /// The identity of a node, and the node's name if a certificate says it.
    ///
    /// # Errors
    /// A file cannot be read or is wrong, or the certificate is for a client.
    pub fn of_node(&self) -> Result<NodeIdentity, ProgramError> {
        let Some(certified) = self.certificate()? else {
            // An empty variable counts as none. The script that failed to fill it probably meant
            // another mesh.
            if env::var_os(CERT).is_some() {
                let authority = self.data_dir.authority();
                tracing::warn!(
                    target: "qmesh::run",
                    "{CERT} is empty: this node uses the authority in {}", authority.display()
                );
            }
            let identity = self.data_dir.identity()?;
            // A host that has joined its mesh is one node, unless it was invited more than once.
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

    /// The certificate that the settings name, if they name one.
    ///
    /// # Errors
    /// A file cannot be read or is wrong, or there is a key without its certificate.
    pub fn certificate(&self) -> Result<Option<Certified>, ProgramError> {
        let Some(certificate) = &self.cert else {
            let alone =
                self.key.as_ref().map(|_| "--key").or_else(|| self.authority.as_ref().map(|_| "--authority"));
            return alone.map_or(Ok(None), |flag| {
                let what = format!("{flag} belongs to a certificate, and no certificate is named");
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
    /// The directory of this host's authority.
    #[must_use]
    pub fn authority(&self) -> PathBuf {
        self.path.join("authority")
    }

    /// The identity of the nodes and clients of this host. Makes the authority if there is none.
    ///
    /// # Errors
    /// The directory cannot be used, or a file in it is wrong.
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

/// Adds the name of the file that is wrong. The library's errors do not name it, since its texts
/// may come from anywhere.
#[must_use]
pub fn name_file(error: IdentityError, path: &Path) -> IdentityError {
    IdentityError::File { path: path.to_owned(), source: io::Error::new(ErrorKind::InvalidData, error) }
}

/// Adds the name of the file that is wrong to an error of the authority in `dir`.
#[must_use]
pub fn name_authority_file(error: IdentityError, dir: &Path) -> IdentityError {
    match error {
        IdentityError::Pem("authority's key") => name_file(error, &dir.join("authority.key.pem")),
        IdentityError::Pem(_) | IdentityError::NotAnAuthority => name_file(error, &dir.join("authority.pem")),
        other => other,
    }
}

/// Adds the name of the file that is wrong to an error of a certificate, its key or its authority.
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

/// A file or directory that another user owns.
#[must_use]
pub fn permission_denied(path: &Path) -> ProgramError {
    ProgramError::failed(format!("permission denied: {}", path.display())).hint(
        "the file belongs to another user: run the command as that user, or as root\n\
         or choose another data directory: --data-dir DIR",
    )
}
