//! The head of the file: its format, its identity, and which commit of the tables is known to be on disk.

use std::io;

use xxhash_rust::xxh3::xxh3_64;

use super::{
    file::Disk,
    numbers::{u32_at, u64_at},
};
use crate::format::check_format;

/// The format version that this build writes. Later versions of qmesh must still be able to read it.
pub(super) const FORMAT: u32 = 4;
/// The first bytes of the head. The format follows.
pub(super) const MAGIC: &[u8; 16] = b"qmesh mailboxes\n";
/// The size of the head. It fits in one sector, so the head is written atomically.
const HEAD_BYTES: u64 = 56;

/// The head of a file in the current format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Head {
    pub(super) state: State,
    pub(super) id: u64,
    /// The seed of checksums.
    pub(super) salt: u64,
    /// The last commit known to be synced. Recovery must not fall back to an earlier commit. 0 during an
    /// upgrade.
    pub(super) commit: u64,
}

/// The last recorded lifecycle state of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// Recovery is in progress. Recovery may already have given damaged pages new checksums. If the tables
    /// have a later commit than the head records, no journal records follow that commit yet.
    Opening = 1,
    Open = 2,
    /// The file was closed cleanly, so the journal is empty.
    Closed = 3,
}

/// The result of parsing the start of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ParsedHead {
    Present(Head),
    /// The head of an older format, which contains only the format number.
    Earlier(u32),
    Damaged(&'static str),
}

impl Head {
    /// The head of a new file, or of one that is upgraded.
    pub(super) fn new() -> Self {
        Self { state: State::Opening, id: rand::random(), salt: rand::random(), commit: 0 }
    }

    /// Writes the head without syncing. From then on, older versions of qmesh reject the file.
    pub(super) fn write(&self, disk: &Disk) -> io::Result<()> {
        disk.write_head(self.to_bytes())
    }

    fn to_bytes(self) -> Vec<u8> {
        let mut bytes = [&MAGIC[..], &FORMAT.to_le_bytes(), &(self.state as u32).to_le_bytes()].concat();
        bytes.extend([self.id, self.salt, self.commit].map(u64::to_le_bytes).as_flattened());
        bytes.extend(xxh3_64(&bytes).to_le_bytes());
        bytes
    }

    /// Decodes the fields and verifies their checksum. Ignores the magic and the format.
    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let mut states = [State::Opening, State::Open, State::Closed].into_iter();
        let state = states.find(|state| u32_at(bytes, 20) == Some(*state as u32))?;
        let head =
            Self { state, id: u64_at(bytes, 24)?, salt: u64_at(bytes, 32)?, commit: u64_at(bytes, 40)? };
        (head.to_bytes()[20..] == bytes[20..]).then_some(head)
    }
}

impl ParsedHead {
    /// Reads the head. Fails for a format that this version does not know.
    pub(super) fn read(disk: &Disk) -> io::Result<Self> {
        if disk.len()? == 0 {
            return Ok(Self::Damaged("the file is empty"));
        }
        Self::parse(&disk.bytes(0..HEAD_BYTES)?)
    }

    pub(super) fn parse(bytes: &[u8]) -> io::Result<Self> {
        Ok(match (Head::from_bytes(bytes), bytes.strip_prefix(MAGIC).and_then(|rest| u32_at(rest, 0))) {
            (Some(head), Some(FORMAT)) => Self::Present(head),
            (Some(_), _) | (None, Some(FORMAT)) => Self::Damaged("the head has a wrong checksum"),
            (None, None | Some(0)) => Self::Damaged("the head is lost, or this is not the file of a store"),
            (None, Some(format)) => {
                check_format(format, FORMAT).map_err(io::Error::other)?;
                Self::Earlier(format)
            }
        })
    }

    pub(super) const fn head(self) -> Option<Head> {
        if let Self::Present(head) = self { Some(head) } else { None }
    }

    pub(super) const fn format(self) -> Option<u32> {
        match self {
            Self::Present(_) => Some(FORMAT),
            Self::Earlier(format) => Some(format),
            Self::Damaged(_) => None,
        }
    }
}
