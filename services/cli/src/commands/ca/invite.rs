//! `qmesh ca invite`: prints a token that a new host exchanges for a certificate.

use qmesh::{
    Address,
    identity::{Issuer, Role},
};
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::{self, OutputFormat, notice},
};
use serde_json::json;

use super::AuthorityArgs;
use crate::{
    connect::{self, identity},
    parse::{
        addresses::{self, List},
        names::{self, Name},
        procfile::{self, Copies},
    },
};

/// Arguments of `qmesh ca invite`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The name of the new node or client: 1 to 63 of a-z, 0-9, `-`, `_` and `.`.
    #[arg(value_parser = names::parse_exact)]
    name: Name,
    /// Invite a client, such as this CLI, instead of a node.
    #[arg(long)]
    client: bool,
    /// Also let the host run these programs of a Procfile with `qmesh up`, for example orders,web=2. Revoking
    /// the host revokes them too.
    #[arg(long, value_name = "PROGRAM[=COPIES]", value_delimiter = ',', conflicts_with = "client")]
    #[arg(value_parser = procfile::parse_copies)]
    programs: Vec<Copies>,
    /// Nodes for the new host to contact, as HOST:PORT (default: the nodes on this host).
    #[arg(long, value_name = "ADDRESS", value_parser = addresses::parse_nodes)]
    node: Option<List<Address>>,
    #[command(flatten)]
    authority: AuthorityArgs,
}

/// Creates an invitation, and prints its token.
///
/// # Errors
/// This host has no CA, or there is no node for the new host to contact.
pub(super) fn run(args: &Args, output: OutputFormat) -> anyhow::Result<()> {
    let (name, dir) = (names::get_with_notice(&args.name, output), args.authority.dir());
    let issuer = Issuer::open(&dir).map_err(|error| identity::name_authority_file(error, &dir))?;
    let addresses: Vec<Address> = match &args.node {
        Some(given) => given.into_iter().cloned().collect(),
        None => connect::local_addresses(&args.authority.data_dir.path),
    };
    if addresses.is_empty() {
        let what = "no node is running here to issue the new host's certificate";
        return Err(Problem::new(Exit::NoNode, what)
            .hint("start one with `qmesh serve`, or name a running node: --node HOST:PORT")
            .into());
    }
    if addresses.iter().all(Address::is_loopback) {
        notice(
            "the nodes here listen only on this host, so no other host can use this token: start one with \
             --listen, or name one: --node HOST:PORT",
            output,
        );
    }
    let role = if args.client { Role::Client } else { Role::Node };
    if !args.programs.is_empty() && name.split('.').next().is_some_and(|label| label.parse::<u16>().is_ok()) {
        let what = format!("in the names of its programs, `{name}` would look like the number of a copy");
        return Err(Problem::usage(what).hint(format!("choose a name such as host-{name}")).into());
    }
    let mut programs = Vec::new();
    for Copies { program, count } in &args.programs {
        programs.extend((1..=*count).map(|copy| procfile::copy_name(program, copy)));
    }
    let invitation = if args.client {
        issuer.invite(&name, role, addresses)?
    } else {
        issuer.invite_with_programs(&name, &programs, addresses)?
    };
    let token = invitation.token();
    if output == OutputFormat::Json {
        let expires = invitation.expires_at().duration_since(std::time::UNIX_EPOCH)?.as_secs();
        let mut report = json!({
            "name": name, "role": role.to_string(), "mesh": invitation.mesh(), "token": token, "expires": expires,
        });
        if !programs.is_empty() {
            report["programs"] = programs.into();
        }
        return Ok(output::json(&report)?);
    }
    let runs =
        if programs.is_empty() { String::new() } else { format!(", and may run {}", programs.join(", ")) };
    notice(
        &format!(
            "with this token, one host becomes the {role} {name} of mesh {}{runs}\n\
             run on that host within 10 minutes: qmesh join TOKEN",
            invitation.mesh(),
        ),
        output,
    );
    Ok(output::line(token)?)
}
