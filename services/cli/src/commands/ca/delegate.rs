//! `qmesh ca delegate`: creates an intermediate CA for a host.

use std::path::PathBuf;

use qmesh::{Authority, identity::IdentityError};
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::{self, OutputFormat, bold},
    text,
};
use serde_json::json;

use super::AuthorityArgs;
use crate::{
    connect::identity,
    parse::names::{self, Name},
};

/// Arguments of `qmesh ca delegate`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The name of the node on that host.
    #[arg(value_parser = names::parse_exact)]
    name: Name,
    /// Output directory (default: a new directory named NAME-authority).
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    #[command(flatten)]
    authority: AuthorityArgs,
}

/// Creates the intermediate CA.
///
/// # Errors
/// The files cannot be read or written, or the issuing CA is itself an intermediate.
pub(super) fn run(args: &Args, output: OutputFormat) -> anyhow::Result<()> {
    let (name, dir) = (names::get_with_notice(&args.name, output), args.authority.dir());
    let out = args.out.clone().unwrap_or_else(|| PathBuf::from(format!("{name}-authority")));
    let root = Authority::open(&dir).map_err(|error| identity::name_authority_file(error, &dir))?;
    root.delegate(&name, &out).map_err(|error| {
        let exists = matches!(error, IdentityError::AuthorityExists(_));
        let problem = Problem::new(Exit::Failed, error.to_string());
        if exists { problem.hint("choose another directory: --out DIR") } else { problem }
    })?;
    if output == OutputFormat::Json {
        return Ok(output::json(&json!({"name": name, "mesh": root.mesh(), "dir": out}))?);
    }
    output::line(format!(
        "intermediate authority for {} of mesh {}, in {}",
        bold(&name),
        bold(root.mesh()),
        text::path(&out)
    ))?;
    output::line(
        "It issues certificates for a year, and cannot create further CAs.\nKeep its key secret.\n\n\
         Next: copy the files into the subdirectory `authority` of the data directory on that\n\
         host, over a secure channel, and restart its nodes. Then the key of the mesh's\n\
         authority may go offline.",
    )?;
    Ok(())
}
