//! The error type for backup export, import and verification.

use std::io;

use crate::mailbox::{MailboxError, backup::SERVICE};

/// An error from exporting, importing or verifying a backup. A failed export leaves an invalid backup, and a
/// failed import keeps what it has stored. Both are safe to retry.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The backup cannot be read or written.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The input does not start with a backup header.
    #[error("this is not a mailbox backup")]
    NoBackup,
    /// The backup was written by a newer version of qmesh.
    #[error("the backup has format {found}, and this version reads up to {latest}; use a later version")]
    LaterFormat {
        /// The format of the backup.
        found: u64,
        /// The latest format that this version reads.
        latest: u64,
    },
    /// The backup ends before its trailer.
    #[error("the backup is truncated after line {line}")]
    Truncated {
        /// The last complete line.
        line: u64,
    },
    /// A line is corrupt or invalid.
    #[error("the backup is damaged in line {line}: {why}")]
    Damaged {
        /// The line, counted from 1.
        line: u64,
        /// The problem with the line.
        why: String,
    },
    /// The directory has no instance, or cannot be read.
    #[error(transparent)]
    Directory(MailboxError),
    /// The named node holds mailboxes and is unavailable.
    #[error("{0} has mailboxes, and is unavailable")]
    Away(String),
    /// The named node serves mailboxes, but not their backups.
    #[error("{0} does not serve {SERVICE}")]
    Unsupported(String),
    /// The named nodes disagree about their store or their member list.
    #[error("{0} and {1} disagree about their store or their member list")]
    Divided(String, String),
    /// The named node holds another node's messages, and the handover has stalled.
    #[error("{0} has not finished its handover")]
    HandOver(String),
    /// The named node was forgotten during the export, or its store was replaced.
    #[error("{0} was forgotten during the export, or its store was replaced")]
    Lost(String),
    /// A backup in several passes has met an instance that restarted, or that received older messages.
    #[error("a mailbox instance has restarted or taken over messages during the backup")]
    Moved,
    /// An instance rejected a call or did not reply.
    #[error("{node}: {error}")]
    Instance {
        /// The name of its node.
        node: String,
        /// The error of the call.
        error: MailboxError,
    },
}

impl BackupError {
    /// Returns the node that caused the export or import to fail, if any.
    #[must_use]
    pub fn node(&self) -> Option<&str> {
        match self {
            Self::Away(node)
            | Self::Unsupported(node)
            | Self::Divided(_, node)
            | Self::HandOver(node)
            | Self::Lost(node)
            | Self::Instance { node, .. } => Some(node),
            _ => None,
        }
    }

    pub(super) fn at(node: &str, error: MailboxError) -> Self {
        match error {
            MailboxError::Away(away) => Self::Away(away),
            error => Self::Instance { node: node.to_owned(), error },
        }
    }
}
