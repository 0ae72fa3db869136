//! `qmesh ca`: creates the certificate authority of a mesh, and issues and revokes certificates.

mod revoke;

mod delegate;
mod inventory;
mod invite;
mod list;
mod rotate;

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
};

use clap::Subcommand;
use qmesh::{Authority, Credentials, IdentityError, IssueOptions, PrivateKey, Role};
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::{self, OutputFormat, Shade, Table, TableCell, bold},
    text,
};
use serde_json::json;

use crate::{
    connect::{
        authority::{AuthorityArgs, MeshArgs},
        identity,
    },
    parse::{
        encoding,
        names::{self, Name},
    },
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
        Action::Invite(invite) => invite::run(&invite, output)?,
        Action::Delegate(delegate) => delegate::run(&delegate, output)?,
        Action::Issue { name, client, renew, out, authority } => {
            let name = &names::get_with_notice(&name, output);
            let out = out.unwrap_or_else(|| PathBuf::from(name));
            let options = if renew {
                renewal_options(name, &out, &authority)?
            } else {
                IssueOptions::new(name, if client { Role::Client } else { Role::Node })
            };
            let certificate = issue(&options, &out, &authority, output)?;
            if output == OutputFormat::Table {
                print_next_step(&options, renew, &certificate)?;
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

/// Returns the options for renewing the certificate in `out`: the same role and the same key.
fn renewal_options(name: &str, out: &Path, authority: &AuthorityArgs) -> anyhow::Result<IssueOptions> {
    let revoked = authority.open()?.revocations()?;
    let files = [format!("{name}.pem"), format!("{name}.key.pem"), "authority.pem".to_owned()];
    let [certificate, key, authority] = files.map(|file| out.join(file));
    let read = |path: &Path| {
        encoding::read_pem(path).map_err(|error| {
            let what = format!("cannot read {}: {error}", path.display());
            Problem::new(Exit::Failed, what).hint(
                "name the directory with its files: --out DIR\n\
                 nodes that use a data directory renew their certificates automatically",
            )
        })
    };
    let key_pem = read(&key)?;
    let current = Credentials::from_pem(&read(&certificate)?, &key_pem, &read(&authority)?)
        .map_err(|error| identity::name_certificate_file(error, &certificate, &key, &authority))?;
    if revoked.is_some_and(|list| list.revokes(&current.peer_identity())) {
        let what = format!("the certificate in {} was revoked, and its key with it", certificate.display());
        return Err(Problem::new(Exit::Failed, what)
            .hint("issue one with a new key, in a new directory: `qmesh ca issue NAME --out DIR`")
            .into());
    }
    let mut options = IssueOptions::renewal_of(&current.peer_identity())?;
    options.key = Some(PrivateKey::from_pem(&key_pem)?);
    Ok(options)
}

/// Issues a certificate, and returns the path of its file.
fn issue(
    options: &IssueOptions,
    out: &Path,
    authority: &AuthorityArgs,
    output: OutputFormat,
) -> anyhow::Result<PathBuf> {
    let authority = authority.open()?;
    let (name, role) = (&options.name, options.role);
    // Check this before issuing, so that the CA records no certificate that was never written.
    let key = out.join(format!("{name}.key.pem"));
    if options.key.is_none() && key.exists() {
        return Err(Problem::new(Exit::Failed, IdentityError::KeyExists(key).to_string())
            .hint("or renew its certificate and keep the key: --renew")
            .into());
    }
    let issued = authority.issue_with(options)?;
    let credentials = issued.credentials()?;
    let id = credentials.id().to_string();
    // The list comes first, because a running node reads it when its certificate changes.
    match authority.revocations() {
        Ok(list) => list.map_or(Ok(()), |list| credentials.store_revocations(&list, out))?,
        Err(error) => output::notice(&format!("warning: the revocations are not included: {error}"), output),
    }
    let [certificate, key, authority_file] = issued.write(out)?;
    if output == OutputFormat::Json {
        let files = json!({"certificate": certificate, "key": key, "authority": authority_file});
        let report = json!({
            "name": name, "role": role.to_string(), "mesh": authority.mesh(), "id": id, "files": files,
        });
        output::json(&report)?;
        return Ok(certificate);
    }
    output::line(format!("{role} {} of mesh {}\n", bold(name), bold(authority.mesh())))?;
    let mut files = Table::new(["", ""]);
    for (what, value) in [
        ("id", id),
        ("certificate", text::path(&certificate)),
        ("private key", text::path(&key)),
        ("authority", text::path(&authority_file)),
    ] {
        files.row([TableCell::new(format!("  {what}"), Shade::Faint), TableCell::new(value, Shade::Plain)]);
    }
    files.print()?;
    Ok(certificate)
}

/// Prints instructions for using the files.
fn print_next_step(options: &IssueOptions, renewed: bool, certificate: &Path) -> anyhow::Result<()> {
    if renewed {
        output::line("\nCopy the files over the old ones.")?;
        if options.role == Role::Node {
            output::line("A running node loads them within seconds.")?;
        }
        return Ok(());
    }
    let certificate = text::path(certificate);
    let command = match options.role {
        Role::Node => format!(
            "serve echo.Echo --cert {certificate} \\\n    --listen quic://0.0.0.0:4433 \
             --seed quic://SEED_HOST:4433"
        ),
        Role::Client => format!("nodes --cert {certificate} --node quic://HOST:4433"),
    };
    let qmesh = text::program();
    output::line(format!(
        "\nCopy the directory to the other host, and run there:\n\n  {}",
        bold(&format!("{qmesh} {command}"))
    ))?;
    Ok(())
}
