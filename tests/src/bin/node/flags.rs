//! Programs with flags of their own.

use std::process::ExitCode;

#[derive(clap::Args)]
struct Flags {
    /// The word before the name.
    #[arg(long)]
    greeting: String,
    /// Who is greeted.
    guest: Option<String>,
}

#[derive(clap::Args)]
struct Clashing {
    #[arg(long)]
    zone: Option<String>,
}

pub(crate) fn main() -> ExitCode {
    qmesh::run_with_flags(async |program, Flags { greeting, guest }| {
        let node = program.start(|node| node).await?;
        println!("{greeting} {} from {}", guest.unwrap_or_default(), node.name());
        Ok(())
    })
}

pub(crate) fn clashing() -> ExitCode {
    qmesh::run_with_flags(async |_program, Clashing { zone }| Err(format!("it has run in {zone:?}").into()))
}
