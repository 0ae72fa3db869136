//! Splits the chunks of a request body into items. Sans-I/O.

use std::{mem, time::Duration};

use bytes::{Buf as _, Bytes};
use connectrpc::envelope::HEADER_SIZE;
use qmesh::{Failure, HumanDuration, Outcome, Reason};
use qmesh_ingress::budget::{Account, Buffer, Exhausted};

use crate::dispatch::status::Status;

/// How a body delimits its items.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Framing {
    /// One item per line. Blank lines are skipped.
    Lines,
    /// The envelopes of gRPC and Connect: a byte of flags and a 32-bit length. An item includes this header.
    Envelopes,
}

/// The reason why an upload cannot be read further.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ItemError {
    #[error("an item has more than {0} bytes")]
    TooLarge(usize),
    #[error("an item cannot be buffered: {0}")]
    Memory(#[from] Exhausted),
    #[error("an item has started, but did not arrive within {}", HumanDuration(*.0))]
    Late(Duration),
    #[error("the client's stream broke: {0}")]
    Broken(String),
}

pub(super) struct Splitter {
    framing: Framing,
    bytes_max: usize,
    /// Received bytes that have not been split yet.
    chunk: Bytes,
    /// The start of an item that spans several chunks.
    partial: Buffer,
}

// === impl Splitter ===

impl Splitter {
    pub(super) const fn new(framing: Framing, bytes_max: usize, account: Account) -> Self {
        Self { framing, bytes_max, chunk: Bytes::new(), partial: Buffer::new(account) }
    }

    /// Adds a chunk, after [`next`](Self::next) has returned `None`.
    pub(super) fn push(&mut self, chunk: Bytes) {
        self.chunk = chunk;
    }

    /// Returns the next complete item, or `None` if the chunk is consumed.
    pub(super) fn next(&mut self) -> Result<Option<Bytes>, ItemError> {
        let (end, final_bytes_max) = match self.framing {
            Framing::Lines => (self.end_of_line()?, self.bytes_max),
            Framing::Envelopes => {
                let bytes = self.envelope_bytes()?;
                (Some(bytes - self.partial.len()).filter(|end| *end <= self.chunk.len()), bytes)
            }
        };
        let Some(end) = end else {
            self.partial.extend(&mem::take(&mut self.chunk), final_bytes_max)?;
            return Ok(None);
        };
        let last = self.chunk.split_to(end);
        if self.partial.is_empty() {
            return Ok(Some(last));
        }
        self.partial.extend(&last, self.partial.len() + last.len())?;
        Ok(Some(self.partial.take().into()))
    }

    /// Handles the end of the body, and returns the last line if it has no line break.
    pub(super) fn finish(&mut self) -> Result<Option<Bytes>, ItemError> {
        match self.framing {
            _ if self.partial.is_empty() => Ok(None),
            Framing::Lines => Ok(Some(self.partial.take().into())),
            Framing::Envelopes => Err(ItemError::Broken("it ends within a message".to_owned())),
        }
    }

    pub(super) fn is_within_item(&self) -> bool {
        !self.partial.is_empty()
    }

    /// Finds the end of the current line in the chunk.
    fn end_of_line(&mut self) -> Result<Option<usize>, ItemError> {
        if self.partial.is_empty() {
            self.chunk.advance(self.chunk.len() - self.chunk.trim_ascii_start().len());
        }
        let end = self.chunk.iter().position(|byte| *byte == b'\n');
        if self.partial.len() + end.unwrap_or(self.chunk.len()) > self.bytes_max {
            return Err(ItemError::TooLarge(self.bytes_max));
        }
        Ok(end)
    }

    /// Returns the size of the current envelope, or of a header if that is incomplete.
    fn envelope_bytes(&self) -> Result<usize, ItemError> {
        if self.partial.len() + self.chunk.len() < HEADER_SIZE {
            return Ok(HEADER_SIZE);
        }
        let length = self.partial.iter().chain(self.chunk.iter()).take(HEADER_SIZE).skip(1);
        let length = length.fold(0, |length, byte| (length << 8) | usize::from(*byte));
        if length > self.bytes_max {
            return Err(ItemError::TooLarge(self.bytes_max));
        }
        Ok(length.saturating_add(HEADER_SIZE))
    }
}

// === impl ItemError ===

impl ItemError {
    /// The failure that aborts the upload. Its outcome becomes *unknown* if the call has started.
    pub(super) fn into_failure(self) -> Failure {
        let reason = match self {
            Self::TooLarge(_) => Reason::TooLarge,
            Self::Memory(why) => why.reason(),
            Self::Late(_) => Reason::DeadlineExceeded,
            Self::Broken(_) => Reason::BadArguments,
        };
        Failure::new(Outcome::NotSent, reason, self.to_string())
    }
}

impl From<ItemError> for Status {
    fn from(error: ItemError) -> Self {
        match error {
            ItemError::Memory(why) => why.into(),
            other => other.into_failure().into(),
        }
    }
}
