//! The identity that the CLI presents to nodes.

use std::io::ErrorKind;

pub(crate) use qmesh::__cli::identity::{
    DataDir, IdentityArgs, NodeIdentity, name_authority_file, name_certificate_file,
};
use qmesh::{__cli::identity::permission_denied, Identity, identity::Role};
use qmesh_terminal::exit::{Exit, Problem};

/// The client name used when the CLI has no certificate of its own.
const CLIENT_NAME: &str = "cli";

/// An identity, and the name to use it with.
#[derive(Clone, Debug)]
pub(crate) struct NamedIdentity {
    pub(crate) identity: Identity,
    pub(crate) name: String,
}

/// Loads the identity of a client, which queries nodes and serves nothing.
pub(crate) fn client_identity(args: &IdentityArgs) -> anyhow::Result<NamedIdentity> {
    let Some(certified) = args.certificate()? else {
        require_authority(&args.data_dir)?;
        let identity = args.data_dir.identity()?;
        // A host that joined by token has certificates only for the clients that were invited.
        let invited = identity.joined_as(Role::Client).into_iter().next();
        if let (None, Some(node)) = (&invited, identity.joined_as(Role::Node).first()) {
            return Err(no_client_certificate_error(node, identity.mesh()).into());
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

/// Applies the flag `--as NAME`.
pub(crate) fn act_as(mut caller: NamedIdentity, name: Option<&str>) -> Result<NamedIdentity, Problem> {
    if let Some(name) = name {
        name.strip_prefix("client/").unwrap_or(name).clone_into(&mut caller.name);
        let issued = caller.identity.client_credentials(&caller.name);
        issued.map_err(|why| Problem::usage(format!("--as {name}: {why}")))?;
    }
    Ok(caller)
}

/// The error for a host that has a node certificate but no client certificate.
fn no_client_certificate_error(node: &str, mesh: &str) -> Problem {
    let what = format!("this host is the node {node} of mesh {mesh}, and has no certificate for commands");
    Problem::new(Exit::NoNode, what).hint(
        "get one: run `qmesh ca invite ops --client` where the authority is, and `qmesh join TOKEN` here",
    )
}

/// Checks that a CA exists. A client never creates one, because no running node would trust it.
fn require_authority(data_dir: &DataDir) -> anyhow::Result<()> {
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
             or name the data directory of a running node: --data-dir DIR\n\
             or ask a node on another host: --node HOST:PORT --cert FILE (from `qmesh ca issue NAME --client`)",
        )
        .into())
}
