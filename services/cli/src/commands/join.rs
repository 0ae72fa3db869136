//! `qmesh join`: joins this host to a mesh, using a token from `qmesh ca invite`.

use std::{io::stdin, process::ExitCode};

use anyhow::Context as _;
use qmesh::{
    Identity, files,
    identity::{Invitation, JoinError, Role},
};
use qmesh_terminal::{
    exit::{Exit, Problem},
    next_steps::data_dir_flag,
    output::{self, OutputFormat, bold},
    text,
};
use serde_json::json;

use crate::connect::identity::DataDir;

/// Maximum size of a token on standard input. A valid token has fewer than 6000 characters.
const TOKEN_BYTES_MAX: usize = 64 << 10;

/// Arguments of `qmesh join`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The token from `qmesh ca invite NAME`, or `-` to read it from standard input.
    #[arg(value_name = "TOKEN")]
    token: String,
    #[command(flatten)]
    data_dir: DataDir,
}

/// Generates a key, requests a certificate, and stores both in the data directory.
///
/// # Errors
/// The mesh rejects the token, or does not respond.
pub(crate) async fn run(args: Args, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let token = if args.token == "-" { read_input()? } else { args.token };
    let dir = &args.data_dir.path;
    let invitation: Invitation = token.parse().map_err(|error| Problem::usage(format!("{error}")))?;
    let identity = Identity::join(&token, dir).await.map_err(problem)?;
    let (name, role, mesh) = (invitation.name(), invitation.role(), identity.mesh());
    let programs = invitation.programs();
    for node in identity.joined_as(Role::Node).iter().filter(|_| !programs.is_empty()) {
        let program = node.strip_suffix(&format!(".{name}"));
        if program.is_some_and(|program| !programs.iter().any(|named| named == program)) {
            output::notice(
                &format!("{node} keeps its earlier certificate until `qmesh ca revoke {node}`"),
                output,
            );
        }
    }
    if output == OutputFormat::Json {
        let mut report = json!({"name": name, "role": role.to_string(), "mesh": mesh, "data_dir": dir});
        if !programs.is_empty() {
            report["programs"] = programs.into();
        }
        output::json(&report)?;
        return Ok(ExitCode::SUCCESS);
    }
    output::line(format!("this host is the {role} {} of mesh {}", bold(name), bold(mesh)))?;
    if !programs.is_empty() {
        output::line(format!("It may run {}.", programs.join(", ")))?;
    }
    output::line(format!("Its key and certificate are in {}.\n", text::path(dir)))?;
    let command = match role {
        Role::Node if !programs.is_empty() => "up",
        Role::Node => "serve echo.Echo --listen quic://0.0.0.0:4433",
        Role::Client => "nodes",
    };
    let next = format!("{} {command}{}", text::program(), data_dir_flag(&args.data_dir));
    output::line(format!("Next:\n\n  {}", bold(&next)))?;
    Ok(ExitCode::SUCCESS)
}

fn read_input() -> anyhow::Result<String> {
    let token = files::read_from(&mut stdin(), TOKEN_BYTES_MAX).and_then(|bytes| files::decode(&bytes));
    token.context("cannot read the token from standard input")
}

fn problem(error: JoinError) -> Problem {
    let what = error.to_string();
    match error {
        JoinError::Unreachable { .. } => Problem::new(Exit::NoNode, what).hint(
            "check that these addresses are reachable over UDP; you can retry with this token until it expires\n\
             or create a token for other nodes: qmesh ca invite NAME --node HOST:PORT",
        ),
        JoinError::OtherMesh { .. } => Problem::new(Exit::Failed, what).hint(
            "name one with --data-dir DIR\n\
             if the mesh has replaced its authority, delete the subdirectory `authority` and join again",
        ),
        _ => Problem::new(Exit::Failed, what),
    }
}
