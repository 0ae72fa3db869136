//! Reads tokens or keys from a file or a URL, and stores the last fetched key set.

use std::{
    fmt, io,
    path::{Path, PathBuf},
    time::Duration,
};

use data_encoding::HEXLOWER;
use qmesh::files::{self, Access};
use tokio::{task::spawn_blocking, time::sleep};

use super::{fetch::Remote, validity::fingerprint};

/// Maximum size of a token file or a key file. A larger one is invalid.
const FILE_BYTES_MAX: usize = 64 << 20;
/// How long a changed file must stay the same before it applies, so that a half-written file withdraws
/// nothing.
const SETTLE_TIME: Duration = Duration::from_millis(200);
/// How many settle times an empty file must stay empty, because `command > file` empties it while the command
/// runs.
const EMPTY_SETTLE_ROUNDS: u32 = 25;
/// Interval at which token files and key files are read.
const READ_EVERY: Duration = Duration::from_secs(1);
/// Minimum interval between two reads of a key file, however many tokens name unknown keys.
const READ_GAP: Duration = Duration::from_millis(100);
/// Interval at which a key set is fetched. A key that the issuer withdraws works for at most this long.
const FETCH_EVERY: Duration = Duration::from_mins(5);
/// Interval at which a failed fetch is retried.
const RETRY_EVERY: Duration = Duration::from_secs(10);
/// Minimum interval between two fetches, however many tokens name unknown keys.
const FETCH_GAP: Duration = Duration::from_secs(2);

/// The place from which tokens or keys are reloaded.
pub(super) enum Origin {
    File(TextFile),
    Remote(Box<Remote>),
}

#[derive(Clone)]
pub(super) struct TextFile {
    pub(super) path: PathBuf,
}

// === impl Origin ===

impl Origin {
    /// Returns the current text. A file's text must be `is_known`, or stay the same for a moment.
    pub(super) async fn load(&self, is_known: impl Fn(&str) -> bool) -> io::Result<String> {
        let file = match self {
            Self::Remote(remote) => return remote.fetch().await,
            Self::File(file) => file,
        };
        let text = file.read_in_background().await?;
        if is_known(&text) {
            return Ok(text);
        }
        let rounds = if text.is_empty() { EMPTY_SETTLE_ROUNDS } else { 1 };
        for _ in 0..rounds {
            sleep(SETTLE_TIME).await;
            if file.read_in_background().await? != text {
                return Err(io::Error::other("the file is still being written"));
            }
        }
        Ok(text)
    }

    pub(super) const fn is_public(&self) -> bool {
        matches!(self, Self::Remote(_))
    }

    /// The minimum time between two loads.
    pub(super) const fn gap(&self) -> Duration {
        if self.is_public() { FETCH_GAP } else { READ_GAP }
    }

    /// The time until the next load, unless a token asks for an earlier one.
    pub(super) const fn interval(&self, has_failed: bool) -> Duration {
        match self {
            Self::File(_) => READ_EVERY,
            Self::Remote(_) if has_failed => RETRY_EVERY,
            Self::Remote(_) => FETCH_EVERY,
        }
    }

    /// The file in a node's directory that holds the last fetched text.
    pub(super) fn stored_copy(&self, directory: &Path) -> Option<TextFile> {
        let Self::Remote(remote) = self else { return None };
        let id = HEXLOWER.encode(&fingerprint(remote.location().as_bytes())[..16]);
        Some(TextFile { path: directory.join(format!("jwks-{id}.json")) })
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(file) => file.path.display().fmt(f),
            Self::Remote(remote) => remote.fmt(f),
        }
    }
}

// === impl TextFile ===

impl TextFile {
    pub(super) fn read(&self) -> io::Result<String> {
        files::read_text(&self.path, FILE_BYTES_MAX)
    }

    pub(super) async fn read_in_background(&self) -> io::Result<String> {
        let file = self.clone();
        spawn_blocking(move || file.read()).await?
    }

    /// Replaces the file atomically.
    pub(super) async fn write(&self, text: String) -> io::Result<()> {
        let path = self.path.clone();
        spawn_blocking(move || files::write(&path, text, Access::Default)).await?
    }
}
