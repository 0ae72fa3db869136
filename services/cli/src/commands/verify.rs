//! `qmesh mailbox verify` and `qmesh state verify`: check a stopped node's file, and salvage the intact data.

use std::path::{Path, PathBuf};

use qmesh_services::store::{DamagedRow, Embedded, Verification};
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::{self, OutputFormat},
    text,
};
use serde::Serialize;

use crate::{connect::identity::DataDir, parse::paths};

#[derive(Debug, clap::Args)]
#[command(after_help = "Stop the node first. The file is not modified. The exit code is 1 if it is damaged.")]
pub(crate) struct Args {
    /// The file (default: the only one of its kind in the data directory).
    #[arg(value_parser = paths::parser())]
    file: Option<PathBuf>,
    /// Write all intact data to this new file.
    #[arg(long, value_name = "NEW_FILE", value_parser = paths::parser())]
    salvage: Option<PathBuf>,
    #[command(flatten)]
    data_dir: DataDir,
}

#[derive(Serialize)]
struct Report {
    /// For a file that shows no kind, the command decides.
    #[serde(skip)]
    has_entities: bool,
    file: String,
    salvaged_to: Option<String>,
    is_sound: bool,
    #[serde(flatten)]
    verification: Verification,
}

/// `kind` is the command: `mailbox` or `state`.
pub(super) async fn run(
    Args { file, salvage, data_dir }: Args,
    kind: &str,
    output: OutputFormat,
) -> anyhow::Result<()> {
    let file = file.map_or_else(|| find_only_file(&data_dir.path, kind), Ok)?;
    let (name, salvaged_to) = (text::path(&file), salvage.as_deref().map(text::path));
    let check = move || salvage.map_or_else(|| Embedded::verify(&file), |new| Embedded::salvage(&file, &new));
    let verification = tokio::task::spawn_blocking(check).await??;
    let has_entities = verification.has_entities || (kind == "state" && verification.format.is_none());
    let report =
        Report { has_entities, file: name, salvaged_to, is_sound: verification.is_sound(), verification };
    match output {
        OutputFormat::Json => output::json(&report)?,
        OutputFormat::Table => report.lines().into_iter().try_for_each(output::prose)?,
    }
    if report.is_sound {
        return Ok(());
    }
    Err(Problem::new(Exit::Failed, format!("{} is damaged", report.file)).hint(report.advice()).into())
}

fn find_only_file(data_dir: &Path, kind: &str) -> Result<PathBuf, Problem> {
    let (nodes, hint) = (data_dir.join("nodes"), format!("name the file: qmesh {kind} verify FILE"));
    let directories = nodes.read_dir().and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let directories =
        directories.map_err(|why| Problem::usage(format!("{}: {why}", text::path(&nodes))).hint(&*hint))?;
    let is_of_kind = |name: &str| match kind {
        "mailbox" => name == Embedded::MAILBOX_FILE,
        _ => name.starts_with("state-") && name.ends_with(".db"),
    };
    let files = directories
        .iter()
        .flat_map(|directory| directory.path().read_dir().into_iter().flatten().flatten())
        .filter(|file| file.file_name().to_str().is_some_and(is_of_kind))
        .map(|file| file.path());
    let files = Vec::from_iter(files);
    if let [file] = &files[..] {
        return Ok(file.clone());
    }
    let files = text::count(files.len(), &format!("{kind} file"));
    Err(Problem::usage(format!("{} has {files}", text::path(&nodes))).hint(hint))
}

fn format_rows(count: u64, kind: &str) -> String {
    text::count(count, &format!("{kind} row"))
}

fn describe(DamagedRow { mailbox, at, .. }: &DamagedRow) -> String {
    let time = i64::try_from(*at).ok().and_then(|at| jiff::Timestamp::from_microsecond(at).ok());
    match (&**mailbox, at, time) {
        ("", ..) => "damaged: the list of instances".to_owned(),
        (_, 0, _) => format!("damaged: the settings of {mailbox}"),
        (_, _, Some(time)) => format!("damaged: a message to {mailbox}, accepted at about {time:.3}"),
        (_, _, None) => format!("damaged: a message to {mailbox}"),
    }
}

impl Report {
    fn lines(&self) -> Vec<String> {
        let Self { has_entities, file, salvaged_to, is_sound, verification } = self;
        let (sound, damaged) = (
            format_rows(verification.sound_rows, "sound"),
            format_rows(verification.damaged_rows, "damaged"),
        );
        let mut lines = vec![if *has_entities {
            format!("{file}: {sound}")
        } else {
            format!("{file}: {sound}, {damaged}")
        }];
        lines.extend(verification.damaged.iter().map(describe));
        lines.extend(verification.problems.iter().map(|problem| format!("damaged: {problem}")));
        if !verification.problems.is_empty() && !has_entities {
            lines.push(
                "Further messages and acknowledgements may be lost, and so may mailbox settings.".to_owned(),
            );
        }
        // Stray rows are intact rows recovered from a lost part of the file. They may have been changed or
        // deleted since.
        if verification.stray_rows > 0 {
            let stray = format_rows(verification.stray_rows, "sound");
            lines.push(format!("{stray} may be out of date, so acknowledged messages may be redelivered."));
        }
        lines.extend(
            verification
                .stray_settings
                .iter()
                .map(|name| format!("The settings of {name} may be out of date.")),
        );
        if let Some(new_file) = salvaged_to {
            let lost = if *is_sound {
                ""
            } else if *has_entities {
                " All else is lost, so entities may be missing, incomplete or out of date."
            } else {
                " All else is lost. A mailbox without its settings lets everybody send."
            };
            lines.push(format!("{new_file} has the {sound}, and a new store id.{lost}"));
        }
        lines
    }

    fn advice(&self) -> String {
        match &self.salvaged_to {
            Some(new_file) if self.has_entities => format!(
                "start the node with {new_file} in its place, and confirm the loss with --accept-store"
            ),
            Some(new_file) => format!(
                "start the node with {new_file} in its place, confirm the loss with `qmesh mailbox forget NODE`, \
                 and check the settings with `qmesh mailbox set`"
            ),
            None if self.verification.problems.is_empty() => {
                "a node can still open the file, and turns the damaged rows into dead letters".to_owned()
            }
            None => {
                let kind = if self.has_entities { "state" } else { "mailbox" };
                format!("restore a backup, or run: qmesh {kind} verify {} --salvage NEW_FILE", self.file)
            }
        }
    }
}
