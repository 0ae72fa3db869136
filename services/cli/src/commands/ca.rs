//! `qmesh ca`: creates the certificate authority of a mesh, and issues and revokes certificates.

mod revoke;

mod delegate;
mod grant;
mod inventory;
mod invite;
mod issue;
mod list;
mod rotate;

use std::{path::PathBuf, process::ExitCode};

use clap::Subcommand;
use qmesh::{
    Authority,
    identity::{IdentityError, IssueOptions, Role},
};
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::{self, OutputFormat, bold},
    text,
};
use serde_json::json;

use crate::{
    connect::authority::{AuthorityArgs, MeshArgs},
    parse::names::{self, Name},
};

/// Arguments of `qmesh ca`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Create the CA of a new mesh. (`qmesh dev` creates the CA of mesh `dev` automatically.)
    Init {
        /// The mesh's name.
        #[arg(long, default_value = "dev", value_parser = Name::parse)]
        mesh: Name,
        #[command(flatten)]
        authority: AuthorityArgs,
    },
    /// Create a token for `qmesh join`, valid for ten minutes. The new host's key never leaves that host.
    Invite(invite::Args),
    /// Create an intermediate CA for a host, so that the root key can stay offline.
    Delegate(delegate::Args),
    /// Issue a certificate with a new key, for a node on another host or for a client.
    Issue {
        /// The name of the node or client: 1 to 63 of a-z, 0-9, `-`, `_` and `.`.
        #[arg(value_parser = names::parse_exact)]
        name: Name,
        /// Issue a client certificate, such as for this CLI, instead of a node certificate.
        #[arg(long)]
        client: bool,
        /// Renew the certificate in the directory, keeping its key, id and role.
        #[arg(long, conflicts_with = "client")]
        renew: bool,
        /// Output directory (default: a new directory named NAME).
        #[arg(long, value_name = "DIR")]
        out: Option<PathBuf>,
        #[command(flatten)]
        authority: AuthorityArgs,
    },
    /// Let a person or a pipeline drain nodes, roll out services or change the policy, without the root key.
    Grant(grant::Args),
    /// Revoke all certificates issued so far to a node or client. Within seconds, nodes reject them and close
    /// their sessions. Use `qmesh ca issue` to issue a replacement.
    Revoke(revoke::Args),
    /// List the certificates that this CA and the running issuers have issued, and the revocations.
    List(MeshArgs),
    /// Replace the root CA of a running mesh. Members renew their certificates, and keep their keys.
    Rotate(rotate::Args),
}

/// Runs a `ca` subcommand.
///
/// # Errors
/// The files cannot be read or written, or would overwrite a key.
pub(crate) async fn run(args: Args, output: OutputFormat) -> anyhow::Result<ExitCode> {
    match args.action {
        Action::Revoke(args) => return revoke::run(args, output).await,
        Action::Rotate(args) => return rotate::run(args, output).await,
        Action::List(args) => list::run(&args, output).await?,
        Action::Init { mesh, authority } => init(&names::get_with_notice(&mesh, output), &authority, output)?,
        Action::Grant(grant) => grant::run(&grant, output)?,
        Action::Invite(invite) => invite::run(&invite, output)?,
        Action::Delegate(delegate) => delegate::run(&delegate, output)?,
        Action::Issue { name, client, renew, out, authority } => {
            let name = &names::get_with_notice(&name, output);
            let out = out.unwrap_or_else(|| PathBuf::from(name));
            let options = if renew {
                issue::renewal_options(name, &out, &authority)?
            } else {
                IssueOptions::new(name, if client { Role::Client } else { Role::Node })
            };
            let certificate = issue::run(&options, &out, &authority, output)?;
            if output == OutputFormat::Table {
                issue::print_next_step(&options, renew, &certificate)?;
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn init(mesh: &str, authority: &AuthorityArgs, output: OutputFormat) -> anyhow::Result<()> {
    let dir = authority.dir();
    Authority::init(&dir, mesh).map_err(|error| {
        let exists = matches!(error, IdentityError::AuthorityExists(_));
        let problem = Problem::new(Exit::Failed, error.to_string());
        if exists { problem.hint("issue certificates with it: `qmesh ca issue NAME`") } else { problem }
    })?;
    if output == OutputFormat::Json {
        return Ok(output::json(&json!({"mesh": mesh, "dir": dir}))?);
    }
    output::line(format!("authority of mesh {} in {}", bold(mesh), text::path(&dir)))?;
    output::line("Keep its key secret: anyone who has it can add members to the mesh.\n")?;
    let (qmesh, flags) = (text::program(), authority.flags());
    if authority.dir.is_some() {
        // Do not suggest `serve` for a CA that was created with `--dir`: nodes issue certificates only from a
        // CA inside their data directory.
        output::line(format!("Next:\n\n  {}", bold(&format!("{qmesh} ca issue NAME{flags}"))))?;
        return Ok(());
    }
    let serve = format!("{qmesh} serve echo.Echo{flags} --listen quic://0.0.0.0:4433");
    let invite = format!("{qmesh} ca invite NAME{flags}");
    output::line(format!(
        "Next, start a node, and let other hosts join:\n\n  {}\n  {}",
        bold(&serve),
        bold(&invite)
    ))?;
    Ok(())
}
