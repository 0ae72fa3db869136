//! `qmesh backup` and `qmesh restore`: one directory with the exports of several services.

mod completeness;
pub(crate) mod export;
pub(crate) mod policy;
mod progress;
pub(crate) mod restore;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use qmesh::files;
use qmesh_terminal::{
    exit::{Exit, Problem},
    text,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The format of the directory. Later versions of qmesh must still be able to read it.
const FORMAT: u32 = 1;
const MANIFEST_FILE: &str = "backup.json";
const MAILBOXES_FILE: &str = "mailboxes.jsonl";

/// What a directory contains.
#[derive(Serialize, Deserialize)]
struct Manifest {
    format: u32,
    /// The trailer of each service's export, which ties the file to this backup.
    services: BTreeMap<String, Value>,
    /// The number of messages, if the backup has the mailboxes.
    #[serde(deserialize_with = "Option::deserialize")]
    messages: Option<u64>,
    has_policy: bool,
    /// The checksum of the state of the policy, such as aborts. Backups of 0.1.3 have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    policy_checksum: Option<String>,
}

impl Manifest {
    /// One line for each part.
    fn summary(&self, done: &str) -> String {
        let services =
            self.services.iter().map(|(name, end)| format!("{name}, entities: {}", end["entities"]));
        let parts = services.chain(self.messages.map(|count| format!("mailboxes, messages: {count}")));
        Vec::from_iter(parts.map(|part| format!("{done} {part}"))).join("\n")
    }
}

fn read_manifest(directory: &Path) -> Result<Manifest, Problem> {
    let file = directory.join(MANIFEST_FILE);
    let invalid = |why: &dyn std::fmt::Display| {
        Problem::usage(format!("{} cannot be read: {why}", text::path(&file))).hint(
            "name a directory from `qmesh backup`; `qmesh state import` and `mailbox import` take one file",
        )
    };
    let text = files::read_text(&file, files::BYTES_MAX).map_err(|why| invalid(&why))?;
    let manifest: Value = serde_json::from_str(&text).map_err(|why| invalid(&why))?;
    if let Some(format) = manifest["format"].as_u64().filter(|format| *format != u64::from(FORMAT)) {
        return Err(Problem::usage(format!(
            "the backup has format {format}, which needs a later version of qmesh"
        )));
    }
    serde_json::from_value(manifest).map_err(|why| invalid(&why))
}

fn state_file(directory: &Path, service: &str) -> PathBuf {
    directory.join(format!("state-{service}.jsonl"))
}

/// Adds a line to the hint of an error.
fn with_hint(error: anyhow::Error, hint: &str) -> anyhow::Error {
    let what = format!("{error:#}");
    let problem = error.downcast::<Problem>().unwrap_or_else(|_other| Problem::new(Exit::Failed, ""));
    problem.with_message(what).add_hint(hint).into()
}
