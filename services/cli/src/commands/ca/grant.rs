//! `qmesh ca grant`: issues a client certificate with rights over the traffic policy.

use std::{
    io::Write as _,
    path::PathBuf,
    time::{Duration, SystemTime},
};

use clap::ArgGroup;
use qmesh::{
    __cli::{CERTIFICATE_LIFETIME, local_time},
    identity::{IdentityError, IssueOptions, Role},
    policy::Right,
};
use qmesh_terminal::{
    exit::Problem,
    output::{self, OutputFormat, bold},
    text,
};
use serde_json::json;

use super::issue;
use crate::{
    connect::authority::AuthorityArgs,
    output_file,
    parse::{
        durations,
        names::{self, Name},
    },
};

/// Arguments of `qmesh ca grant`.
#[derive(Debug, clap::Args)]
#[command(group = ArgGroup::new("rights").required(true).multiple(true))]
#[command(
    after_help = "If the directory has a certificate of this client, it is renewed and keeps its key. Earlier grants \
hold until they expire. To end them all now: `qmesh ca revoke NAME --client`."
)]
pub(super) struct Args {
    /// The name under which the operator's changes are recorded.
    #[arg(value_parser = names::parse_exact)]
    name: Name,
    /// The right to drain and undrain nodes.
    #[arg(long, group = "rights")]
    drain: bool,
    /// The right to use `qmesh canary` for this service. `*` stands for any text. May be repeated.
    #[arg(long, group = "rights", value_name = "SERVICE", value_delimiter = ',', value_parser = parse_service)]
    rollout: Vec<String>,
    /// The right to apply and undo policy files, and to roll out any service.
    #[arg(long, group = "rights")]
    policy: bool,
    /// How long the rights last, up to 90d.
    #[arg(long = "for", default_value = "30d", value_parser = durations::parse_nonzero_seconds, value_name = "DURATION")]
    lifetime: Duration,
    /// Output directory (default: a directory named NAME).
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    #[command(flatten)]
    authority: AuthorityArgs,
}

pub(super) fn run(args: &Args, output: OutputFormat) -> anyhow::Result<()> {
    if args.lifetime > CERTIFICATE_LIFETIME {
        return Err(Problem::usage("a grant lasts at most 90d: grant the rights again before then").into());
    }
    let (name, authority) = (&names::get_with_notice(&args.name, output), args.authority.open()?);
    if authority.intermediate_expires_at().is_some() {
        return Err(IdentityError::NotTheRoot.into());
    }
    let out = args.out.clone().unwrap_or_else(|| PathBuf::from(name));
    let options = match out.join(format!("{name}.pem")).exists() {
        true => issue::renewal_options(name, &out, &args.authority)?,
        false => IssueOptions::new(name, Role::Client),
    };
    if options.role != Role::Client {
        return Err(Problem::usage(format!(
            "`{name}` is a node, and an operator is a client: choose another name"
        ))
        .into());
    }
    let (credentials, [certificate, key, authority_file]) =
        issue::write(&options, &out, &args.authority, output)?;
    let rights =
        [args.drain.then_some(Right::Drain), args.policy.then_some(Right::Policy)].into_iter().flatten();
    let rights: Vec<_> = rights.chain(args.rollout.iter().cloned().map(Right::Rollout)).collect();
    let (expires, file) = (SystemTime::now() + args.lifetime, certificate.with_extension("grant"));
    let temporary = output_file::create_temporary(&file, true)?;
    temporary
        .as_file()
        .write_all(authority.grant(&credentials.peer_identity(), &rights, expires)?.text().as_bytes())?;
    temporary.commit()?;

    let rights: Vec<_> = rights.iter().map(Right::to_string).collect();
    let expires = u64::try_from(expires.duration_since(SystemTime::UNIX_EPOCH)?.as_millis())?;
    if output == OutputFormat::Json {
        let files =
            json!({"certificate": certificate, "key": key, "authority": authority_file, "grant": file});
        return Ok(output::json(
            &json!({"name": name, "rights": rights, "expires_unix_ms": expires, "files": files}),
        )?);
    }
    let (until, rights) = (local_time::date_and_time(expires), rights.join(", "));
    output::prose(format!("client {} has these rights until {until}: {rights}", bold(name)))?;
    let command = format!(
        "{} policy status --cert {} --node quic://HOST:4433",
        text::program(),
        text::path(&certificate)
    );
    Ok(output::line(format!(
        "\nGive the directory {} to the operator, who runs:\n\n  {}",
        text::path(&out),
        bold(&command)
    ))?)
}

fn parse_service(text: &str) -> Result<String, String> {
    let is_valid = !text.is_empty() && text.chars().all(|it| it.is_ascii_graphic() && !"/\\\"'".contains(it));
    is_valid
        .then(|| text.to_owned())
        .ok_or_else(|| "write the name of a service, such as shop.Stock or shop.*".to_owned())
}
