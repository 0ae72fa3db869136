//! `qmesh backup` and `qmesh restore`: one directory with the exports of several services.

pub(crate) mod export;
pub(crate) mod restore;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use qmesh_terminal::exit::{Exit, Problem};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The format of the directory. Later versions of qmesh must still be able to read it.
const FORMAT: u32 = 1;
const MANIFEST_FILE: &str = "backup.json";
const MAILBOXES_FILE: &str = "mailboxes.jsonl";
const POLICY_FILE: &str = "policy.toml";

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

fn state_file(directory: &Path, service: &str) -> PathBuf {
    directory.join(format!("state-{service}.jsonl"))
}

/// Adds a line to the hint of an error.
fn with_hint(error: anyhow::Error, hint: &str) -> anyhow::Error {
    let what = format!("{error:#}");
    let problem = error.downcast::<Problem>().unwrap_or_else(|_other| Problem::new(Exit::Failed, ""));
    problem.with_message(what).add_hint(hint).into()
}
