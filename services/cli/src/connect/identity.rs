//! The identity that a command line shows to the nodes that it asks.

use std::{io::ErrorKind, path::Path};

pub(crate) use qmesh::__cli::identity::{
    DataDir, IdentityArgs, NodeIdentity, name_authority_file, name_certificate_file,
};
use qmesh::{
    __cli::identity::{DATA_DIR, permission_denied},
    Identity, Role,
};

use crate::{
    exit::{Exit, Problem},
    text,
};

/// The name of a command line that has no certificate of its own.
const CLIENT_NAME: &str = "cli";

/// An identity, and the name to use it with.
#[derive(Clone, Debug)]
pub(crate) struct NamedIdentity {
    pub(crate) identity: Identity,
    pub(crate) name: String,
}

/// The identity of a client, which asks nodes and serves nothing.
pub(crate) fn of_client(args: &IdentityArgs) -> anyhow::Result<NamedIdentity> {
    let Some(certified) = args.certificate()? else {
        expect_authority(&args.data_dir)?;
        let identity = args.data_dir.identity()?;
        // A host that has joined its mesh has only the clients that were invited.
        let invited = identity.joined_as(Role::Client).into_iter().next();
        if let (None, Some(node)) = (&invited, identity.joined_as(Role::Node).first()) {
            return Err(uninvited(node, identity.mesh()).into());
        }
        let name = invited.unwrap_or_else(|| CLIENT_NAME.to_owned());
        return Ok(NamedIdentity { identity, name });
    };
    if certified.role != Role::Client {
        let what =
            format!("the certificate of `{}` is for a node, and this command is a client", certified.name);
        return Err(Problem::usage(what)
            .hint("issue one for a client: `qmesh ca issue NAME --client`")
            .into());
    }
    Ok(NamedIdentity { identity: certified.identity, name: certified.name })
}

/// The problem that this host has joined the mesh as a node alone.
fn uninvited(node: &str, mesh: &str) -> Problem {
    let what = format!("this host is the node {node} of mesh {mesh}, and has no certificate for commands");
    Problem::new(Exit::NoNode, what).hint(
        "get one: run `qmesh ca invite ops --client` where the authority is, and `qmesh join TOKEN` here",
    )
}

/// Checks that there is an authority. A client does not make one: no running node would trust it.
fn expect_authority(data_dir: &DataDir) -> anyhow::Result<()> {
    let certificate = data_dir.authority().join("authority.pem");
    match certificate.try_exists() {
        Ok(true) => return Ok(()),
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            return Err(permission_denied(&certificate).into());
        }
        Ok(false) | Err(_) => {}
    }
    let path = data_dir.path.display();
    if data_dir.path.join("nodes").exists() {
        let what = format!("{path} has no authority, so this command has no certificate");
        return Err(Problem::new(Exit::NoNode, what)
            .hint(
                "name a certificate and a node: --cert FILE (from `qmesh ca issue NAME --client`) --node HOST:PORT",
            )
            .into());
    }
    let what = format!("no node has run here: {path} holds no mesh");
    Err(Problem::new(Exit::NoNode, what)
        .hint(
            "start one with `qmesh dev`\n\
             or name the data directory of a node that runs: --data-dir DIR\n\
             or ask a node on another host: --node HOST:PORT --cert FILE (from `qmesh ca issue NAME --client`)",
        )
        .into())
}

/// ` --data-dir DIR` for the next command that the user copies, unless it is the default.
pub(crate) fn data_dir_flag(data_dir: &DataDir) -> String {
    if data_dir.path == Path::new(DATA_DIR) {
        return String::new();
    }
    format!(" --data-dir {}", text::path(&data_dir.path))
}

/// The line of shell after which every command uses this directory.
pub(crate) fn export_data_dir(data_dir: &DataDir) -> String {
    format!("export QMESH_DATA_DIR={}", text::path(&data_dir.path))
}
