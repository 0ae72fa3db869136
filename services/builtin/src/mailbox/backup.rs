//! Online backups of a mesh's mailboxes: messages, dead letters and settings.
//!
//! ```
//! use qmesh::{Authority, MemoryNetwork, prelude::*};
//! use qmesh_services::mailbox::{Embedded, MailboxService, Mailboxes, Message, backup::Backups};
//!
//! # #[tokio::main(flavor = "current_thread", start_paused = true)]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let folder = tempfile::tempdir()?;
//! # let identity = Identity::issued_by(&Authority::ephemeral("shop")?);
//! # let start = async |file| {
//! #     let service = MailboxService::new(Embedded::file(folder.path().join(file))).owners("node/post", "*");
//! #     let node = Node::builder("post").identity(identity.clone()).memory(&MemoryNetwork::new(1));
//! #     node.serve(service.server()).start().await
//! # };
//! # let (old, new) = (start("old.db").await?, start("new.db").await?);
//! // `old` and `new` are nodes of two meshes, and owners of all mailboxes there.
//! Mailboxes::new(&old).send(Message::to("billing", "invoice 7")).await?;
//! let mut backup = Vec::new();
//! Backups::new(&old).export(&mut backup).await?;
//! assert_eq!(Backups::new(&new).import(&backup[..]).await?.stored, 1);
//! # Ok(())
//! # }
//! ```
//!
//! The client drives both export and import, and calls each instance directly. Each instance therefore
//! authorizes the caller, and no single instance has to stay up throughout. `docs/operate/backup.md` lists
//! the guarantees.

mod error;
mod export;
mod format;
#[cfg(any(test, feature = "__fuzzing"))]
pub(crate) mod fuzzing;
mod import;
mod incremental;
mod protocol;
mod read;
mod record;
mod service;
mod survey;
mod transport;
mod write;

use std::{fmt, time::Duration};

use qmesh::NodeRef;
use serde::Serialize;

pub(super) use self::service::server;
pub use self::{
    error::BackupError,
    format::{Contents, verify},
    import::Imported,
    transport::FromNode,
};

/// Lets the CLI reach instances over its own connections. Not a stable interface.
#[doc(hidden)]
pub mod __cli {
    pub use super::{incremental::Spool, protocol::*, transport::Transport};
}

/// The name of the service that each instance runs beside [`mailbox.Mailbox`](super::SERVICE).
pub const SERVICE: &str = "mailbox.Backup";
/// Default time that an export or import waits without progress. It then fails with an error that names the
/// node.
const RETRY_DEADLINE: Duration = Duration::from_secs(30);

/// Exports and imports the mailboxes of a mesh. The caller has to be an [owner](super::MailboxService::owners) of
/// all mailboxes.
pub struct Backups<T = FromNode> {
    transport: T,
    retry_deadline: Duration,
    on_progress: Box<dyn FnMut(Progress) + Send + Sync>,
}

/// The progress of an export or import.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Progress {
    /// The number of messages and dead letters processed.
    pub done: u64,
    /// The estimated total for an export.
    pub expected: Option<u64>,
}

impl Backups {
    /// Creates a backup client that calls as this node.
    pub fn new(node: impl Into<NodeRef>) -> Self {
        Self::over(FromNode::new(node.into()))
    }
}

impl<T> Backups<T> {
    #[doc(hidden)]
    pub fn over(transport: T) -> Self {
        Self { transport, retry_deadline: RETRY_DEADLINE, on_progress: Box::new(|_| ()) }
    }

    /// Sets how long to wait for an unavailable instance or a stalled handover (default 30 s).
    #[must_use]
    pub fn retry_deadline(self, retry_deadline: Duration) -> Self {
        Self { retry_deadline, ..self }
    }

    /// Adds a function that is called after each page of messages.
    #[must_use]
    pub fn on_progress(self, mut report: impl FnMut(Progress) + Send + Sync + 'static) -> Self {
        let mut earlier = self.on_progress;
        let on_progress = Box::new(move |progress| {
            earlier(progress);
            report(progress);
        });
        Self { on_progress, ..self }
    }
}

// === impl Backups ===

impl<T> fmt::Debug for Backups<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Backups").field("retry_deadline", &self.retry_deadline).finish_non_exhaustive()
    }
}
