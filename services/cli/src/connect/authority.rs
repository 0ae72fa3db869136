//! Opens the mesh's CA, and connects to a node with a certificate from it.

use std::path::PathBuf;

use qmesh::{Authority, Identity, diagnostics::ControlClient, identity::IdentityError};
use qmesh_terminal::text;

use super::{
    Target,
    identity::{self, DataDir, NamedIdentity},
};

/// The client name of commands that hold the CA.
const CLIENT_NAME: &str = "ca";

/// Flags that select the CA, and a node of its mesh.
#[derive(Debug, clap::Args)]
pub(crate) struct MeshArgs {
    /// The node through which to reach the mesh, by name or HOST:PORT (default: any node on this host, or
    /// else in the local network).
    #[arg(long, env = "QMESH_NODE", hide_env_values = true, value_name = "NODE")]
    pub(crate) node: Option<String>,
    #[command(flatten)]
    pub(crate) authority: AuthorityArgs,
}

/// Flags that select the CA.
#[derive(Debug, clap::Args)]
pub(crate) struct AuthorityArgs {
    /// The CA directory (default: `authority` in the data directory, which `dev` and `serve` use).
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) data_dir: DataDir,
}

// === impl MeshArgs ===

impl MeshArgs {
    /// Connects to a node, with a new certificate from `authority`.
    pub(crate) async fn connect(&self, authority: &Authority) -> anyhow::Result<ControlClient> {
        let target = Target::by_data_dir(self.node.clone(), self.authority.data_dir.clone());
        Box::pin(target.connect_as(&client_of(authority))).await
    }
}

/// The identity of a command that holds the CA.
pub(crate) fn client_of(authority: &Authority) -> NamedIdentity {
    NamedIdentity { identity: Identity::issued_by(authority), name: CLIENT_NAME.to_owned() }
}

// === impl AuthorityArgs ===

impl AuthorityArgs {
    pub(crate) fn dir(&self) -> PathBuf {
        self.dir.clone().unwrap_or_else(|| self.data_dir.authority())
    }

    /// Opens the CA in the directory.
    pub(crate) fn open(&self) -> Result<Authority, IdentityError> {
        let dir = self.dir();
        Authority::open(&dir).map_err(|error| identity::name_authority_file(error, &dir))
    }

    /// Returns the flags that make a suggested command use the same CA.
    pub(crate) fn flags(&self) -> String {
        let dir = self.dir.as_ref().map(|dir| format!(" --dir {}", text::path(dir)));
        dir.unwrap_or_else(|| qmesh_terminal::next_steps::data_dir_flag(&self.data_dir))
    }
}
