//! The latest forward step of the clock, which does not count towards the deduplication windows of rows that are
//! loaded later. The node's directory keeps it, because a restarted node could not tell it from downtime.

use std::{fs, io, path::Path};

use qmesh::files::{self, Access};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use crate::mailbox::{Limits, limits::millis};

/// A later format gets another name.
const FILE: &str = "clock-step-1.json";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ForwardStep {
    /// The time just after the step.
    ended_at: u64,
    length_ms: u64,
}

impl ForwardStep {
    /// Records a step that has just ended. Steps within one window add up, and a backward step undoes them.
    pub(super) fn record(&mut self, by_ms: i64, now: u64, limits: &Limits) {
        let Ok(length_ms) = u64::try_from(by_ms) else {
            self.ended_at = self.ended_at.saturating_add_signed(by_ms);
            self.length_ms = self.length_ms.saturating_add_signed(by_ms);
            return;
        };
        let since_last_ms = now.saturating_sub(length_ms).saturating_sub(self.ended_at);
        let earlier_ms = if since_last_ms < millis(limits.deduplication) { self.length_ms } else { 0 };
        *self = Self { ended_at: now, length_ms: earlier_ms.saturating_add(length_ms) };
    }

    /// When the window of a message starts that was accepted at this time.
    pub(super) fn window_start(self, accepted_at: u64) -> u64 {
        accepted_at.saturating_add(self.length_ms).min(self.ended_at).max(accepted_at)
    }

    /// Reads the step from a node's directory. It no longer applies if the clock has been set back past it.
    pub(super) async fn load(folder: &Path, now: u64) -> io::Result<Self> {
        let path = folder.join(FILE);
        let step: Self = match spawn_blocking(|| fs::read(path)).await? {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Self::default(),
            text => serde_json::from_slice(&text?)?,
        };
        Ok(if step.ended_at <= now { step } else { Self::default() })
    }

    pub(super) async fn save(self, folder: &Path) -> io::Result<()> {
        let path = folder.join(FILE);
        let text = serde_json::to_vec(&self)?;
        spawn_blocking(move || files::write(&path, text, Access::Default)).await?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_stored_step_applies_unless_it_is_in_the_future() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("clock-step-1.json"), r#"{"ended_at":9000,"length_ms":5000}"#).unwrap();
        assert_eq!(ForwardStep::load(folder.path(), 9000).await.unwrap().window_start(1000), 6000);
        assert_eq!(ForwardStep::load(folder.path(), 8999).await.unwrap().window_start(1000), 1000);
    }
}
