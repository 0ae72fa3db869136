//! `qmesh mailbox export`: writes a backup of all mailboxes.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use tempfile::NamedTempFile;

use super::backup::{InstanceArgs, describe_damage, explain, summarize};
use crate::{
    exit::{Exit, Problem},
    output::{self, OutputFormat},
    parse::paths,
    text,
};

/// Arguments of `qmesh mailbox export`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  qmesh mailbox export mail.jsonl
  qmesh mailbox export - | gzip > mail.jsonl.gz")]
pub(crate) struct Args {
    /// The output file, or - for standard output. The file is readable only by you, and appears only once
    /// complete.
    #[arg(value_parser = paths::parser())]
    file: PathBuf,
    /// Replace the file if it exists.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    instances: InstanceArgs,
}

/// Writes the backup, and prints a summary of its contents.
pub(super) async fn run(Args { file, force, instances }: Args, output: OutputFormat) -> anyhow::Result<()> {
    let temporary = (file != Path::new("-")).then(|| create_temporary(&file, force)).transpose()?;
    let (mut backups, bar) = Box::pin(instances.open(None, output)).await?;
    let exported = match &temporary {
        Some(temporary) => {
            Box::pin(backups.export(tokio::fs::File::from_std(temporary.as_file().try_clone()?))).await
        }
        None => Box::pin(backups.export(tokio::io::stdout())).await,
    };
    drop(bar);
    let resulting_state =
        if temporary.is_some() { "no backup was written" } else { "the output is an incomplete backup" };
    let contents = exported.map_err(|error| explain(&error, resulting_state))?;
    let summary = match output {
        OutputFormat::Json => output::json_text(&contents)?,
        OutputFormat::Table => format!("exported {}", summarize(&contents)),
    };
    match temporary {
        Some(temporary) => {
            persist(temporary, &file, force)
                .with_context(|| format!("{} cannot be written", text::path(&file)))?;
            output::line(summary)?;
        }
        None => output::error_line(summary),
    }
    if contents.damaged > 0 {
        let hint = "all other messages can be imported; lines that start with {\"damaged\" list the missing ones\n\
                    these messages are dead letters now, and exports fail until they are purged";
        return Err(Problem::new(Exit::Failed, describe_damage(contents.damaged)).hint(hint).into());
    }
    Ok(())
}

/// Creates a private temporary file next to `file`. It is removed on drop.
fn create_temporary(file: &Path, force: bool) -> Result<NamedTempFile, Problem> {
    let name = text::path(file);
    match file.symlink_metadata() {
        Ok(found) if !found.is_file() => {
            Err(Problem::usage(format!("{name} is not a regular file")).hint("write - for standard output"))
        }
        Ok(_) if !force => Err(Problem::usage(format!("{name} exists")).hint("use --force to overwrite it")),
        _ => tempfile::Builder::new()
            .prefix(".qmesh-export-")
            .tempfile_in(parent_directory(file))
            .map_err(|why| Problem::usage(format!("{name} cannot be written: {why}"))),
    }
}

/// Syncs the temporary file, and renames it to `file`.
fn persist(temporary: NamedTempFile, file: &Path, force: bool) -> std::io::Result<()> {
    temporary.as_file().sync_all()?;
    if force { temporary.persist(file) } else { temporary.persist_noclobber(file) }?;
    // Sync the directory too. Only Unix can open a directory as a file.
    if cfg!(unix) { std::fs::File::open(parent_directory(file))?.sync_all() } else { Ok(()) }
}

fn parent_directory(file: &Path) -> &Path {
    file.parent()
        .filter(|parent_directory| !parent_directory.as_os_str().is_empty())
        .unwrap_or_else(|| Path::new("."))
}
