//! `qmesh mailbox import`: adds a backup to the mailboxes, or only checks it.

use std::path::{Path, PathBuf};

use qmesh_services::mailbox::backup::{Contents, Imported, verify};
use qmesh_terminal::{
    exit::Problem,
    output::{self, OutputFormat},
    text,
};
use tokio::{
    fs::File,
    io::{AsyncRead, AsyncSeekExt as _},
};

use super::backup::{InstanceArgs, describe_damage, explain, summarize};
use crate::parse::{paths, text_stream::TextStream};

/// Arguments of `qmesh mailbox import`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  qmesh mailbox import mail.jsonl
  gunzip < mail.jsonl.gz | qmesh mailbox import -

It is safe to repeat an import: messages that are still stored are skipped.")]
pub(crate) struct Args {
    /// The backup file, or - for standard input. A file is fully verified before anything is stored.
    #[arg(value_parser = paths::parser())]
    file: PathBuf,
    /// Only verify the backup and print a summary. No node is needed.
    #[arg(long, conflicts_with = "again")]
    check: bool,
    /// Also restore messages that were deleted after an earlier import of this backup.
    #[arg(long)]
    again: bool,
    #[command(flatten)]
    instances: InstanceArgs,
}

/// Imports the backup, and prints the result.
pub(super) async fn run(args: Args, output: OutputFormat) -> anyhow::Result<()> {
    let mut total = None;
    let input: Box<dyn AsyncRead + Unpin> = if args.file == Path::new("-") {
        Box::new(tokio::io::stdin())
    } else {
        let unreadable = |why| Problem::usage(format!("{} cannot be read: {why}", text::path(&args.file)));
        let mut file = File::open(&args.file).await.map_err(unreadable)?;
        if !args.check && file.metadata().await?.is_file() {
            total = Some(check(&mut file).await?.all_messages());
            file.rewind().await?;
        }
        Box::new(file)
    };
    if args.check {
        return print_contents(&check(input).await?, output);
    }
    let input = TextStream::new(input);
    let (mut backups, bar) = Box::pin(args.instances.open(total, output)).await?;
    let imported = if args.again {
        Box::pin(backups.import_again(input)).await
    } else {
        Box::pin(backups.import(input)).await
    };
    drop(bar);
    let resulting_state = "the backup may be partly imported; it is safe to repeat the import";
    print(&imported.map_err(|error| explain(&error, resulting_state))?, output)
}

pub(crate) async fn check(input: impl AsyncRead + Unpin) -> Result<Contents, Problem> {
    verify(TextStream::new(input)).await.map_err(|error| explain(&error, "nothing was imported"))
}

fn print_contents(contents: &Contents, output: OutputFormat) -> anyhow::Result<()> {
    match output {
        OutputFormat::Json => output::json(contents)?,
        OutputFormat::Table => output::line(format!("the backup is intact: {}", summarize(contents)))?,
    }
    if contents.damaged > 0 {
        output::notice(&describe_damage(contents.damaged), output);
    }
    Ok(())
}

fn print(imported: &Imported, output: OutputFormat) -> anyhow::Result<()> {
    let Imported { stored, present, handled, settings, .. } = *imported;
    match output {
        OutputFormat::Json => output::json(imported)?,
        OutputFormat::Table => output::line(format!(
            "{} stored, {present} already there, {handled} already handled; mailboxes whose settings match the backup: {settings}",
            text::count(stored, "message")
        ))?,
    }
    print_remarks(imported, output);
    Ok(())
}

/// Prints what an import has left out.
pub(crate) fn print_remarks(imported: &Imported, output: OutputFormat) {
    let Imported { handled, other_settings, damaged, .. } = *imported;
    let remarks = [
        (handled > 0).then(|| {
            "handled messages were acknowledged or purged, and stay deleted; --again brings back those whose \
             ids have left the deduplication window"
                .to_owned()
        }),
        (other_settings > 0).then(|| {
            format!("mailboxes that keep settings different from the backup: {other_settings}; see their node's log for the names")
        }),
        (damaged > 0).then(|| describe_damage(damaged)),
    ];
    for remark in remarks.into_iter().flatten() {
        output::notice(&remark, output);
    }
}
