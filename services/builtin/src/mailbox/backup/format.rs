//! The lines of a backup: a header, records, and a trailer. `docs/protocol/formats.md` specifies them.
//!
//! Each line's checksum seeds the checksum of the next line. Before a reader uses a record, it has therefore
//! verified that no line so far was changed, dropped or reordered.

use std::{collections::BTreeSet, io::ErrorKind};

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, BufReader};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::mailbox::{
    MailboxError, Seq,
    backup::{BackupError, record::Record},
};

/// The format version that this build writes. Later versions of qmesh must still be able to read it.
const FORMAT: u64 = 1;
/// The prefix of a backup in any format version. The version number follows.
const MAGIC: &str = r#"{"header":{"qmesh_mailbox_backup":"#;
/// The longest line in bytes. It has room for the largest payload in base64. Longer lines are rejected.
const LINE_BYTES_MAX: u64 = 6 << 20;
/// The length of a line's [`checksum_suffix`].
const SUFFIX_BYTES: usize = r#","checksum":"0123456789abcdef"}"#.len() + 1;

/// A summary of a backup's contents.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Contents {
    /// The number of mailboxes in the backup.
    pub mailboxes: u64,
    /// The number of mailboxes with settings.
    pub settings: u64,
    /// The number of messages, excluding dead letters.
    pub messages: u64,
    /// The number of dead letters.
    pub dead_letters: u64,
    /// The number of messages omitted because they were damaged in the store. The backup lists each of them.
    pub damaged: u64,
}

/// A header or trailer line.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
enum Frame {
    Header { qmesh_mailbox_backup: u64, id: String, unix_ms: u64 },
    Trailer(Contents),
}

/// Counts records, and checks their order.
#[derive(Default)]
struct RecordCounter {
    contents: Contents,
    mailboxes: BTreeSet<String>,
    /// The mailbox and sequence number of the previous record.
    last: (String, Seq),
}

/// Encodes the lines of a backup. Pure.
#[derive(Default)]
pub(super) struct Writer {
    counter: RecordCounter,
    checksum: u64,
    lines: Vec<u8>,
}

/// Reads the records of a backup, and checks each.
pub(super) struct Reader<R> {
    input: BufReader<R>,
    counter: RecordCounter,
    checksum: u64,
    line: Vec<u8>,
    /// How many lines have been read.
    lines: u64,
    /// How many bytes have been read.
    pub(super) bytes: usize,
    /// Uniquely identifies this backup.
    pub(super) id: u64,
}

/// Reads and verifies a whole backup, without a node.
///
/// # Errors
/// The input cannot be read, is not a backup, has a newer format, or is truncated or damaged.
pub async fn verify(input: impl AsyncRead + Unpin) -> Result<Contents, BackupError> {
    let mut reader = Reader::open(input).await?;
    while reader.next().await?.is_some() {}
    Ok(reader.contents())
}

/// The checksum suffix of a line.
fn checksum_suffix(checksum: u64) -> String {
    format!(",\"checksum\":\"{checksum:016x}\"}}\n")
}

impl Contents {
    /// The messages and dead letters together.
    #[must_use]
    pub const fn all_messages(&self) -> u64 {
        self.messages + self.dead_letters
    }
}

impl RecordCounter {
    fn add(&mut self, record: &Record) -> Result<(), String> {
        let (mailbox, seq) = record.position();
        if mailbox != self.last.0 && self.mailboxes.insert(mailbox.to_owned()) {
            self.contents.mailboxes += 1;
            mailbox.clone_into(&mut self.last.0);
        } else if mailbox != self.last.0 || seq <= self.last.1 {
            return Err(format!("the records of {mailbox} are out of order"));
        }
        self.last.1 = seq;
        *match record {
            Record::Settings { .. } => &mut self.contents.settings,
            Record::Message(message) if message.dead.is_some() => &mut self.contents.dead_letters,
            Record::Message(_) => &mut self.contents.messages,
            Record::Damaged { .. } => &mut self.contents.damaged,
        } += 1;
        Ok(())
    }
}

impl Writer {
    pub(super) fn new(id: u64, unix_ms: u64) -> Self {
        let mut writer = Self::default();
        writer.line(&Frame::Header { qmesh_mailbox_backup: FORMAT, id: format!("{id:016x}"), unix_ms });
        writer
    }

    /// Adds a record, provided that a reader would accept it.
    pub(super) fn add(&mut self, record: &Record) -> Result<(), MailboxError> {
        record.check()?;
        self.counter.add(record).map_err(MailboxError::Invalid)?;
        self.line(record);
        Ok(())
    }

    pub(super) fn finish(&mut self) {
        self.line(&Frame::Trailer(self.counter.contents));
    }

    /// Takes the buffered lines.
    pub(super) fn take(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.lines)
    }

    pub(super) const fn contents(&self) -> Contents {
        self.counter.contents
    }

    /// Adds a JSON object, with the checksum as its last member.
    pub(super) fn line(&mut self, object: &impl Serialize) {
        let start = self.lines.len();
        serde_json::to_writer(&mut self.lines, object).expect("backup lines serialize as JSON");
        self.lines.pop();
        self.checksum = xxh3_64_with_seed(&self.lines[start..], self.checksum);
        self.lines.extend(checksum_suffix(self.checksum).as_bytes());
    }
}

impl<R: AsyncRead + Unpin> Reader<R> {
    /// Reads the header.
    pub(super) async fn open(input: R) -> Result<Self, BackupError> {
        let (input, counter) = (BufReader::with_capacity(64 << 10, input), RecordCounter::default());
        let mut reader = Self { input, counter, checksum: 0, line: Vec::new(), lines: 0, bytes: 0, id: 0 };
        reader.read_line().await?;
        let rest = reader.line.strip_prefix(MAGIC.as_bytes()).ok_or(BackupError::NoBackup)?;
        let digits = rest.split(|byte| !byte.is_ascii_digit()).next().unwrap_or_default();
        if let Some(found) = serde_json::from_slice(digits).ok().filter(|found| *found > FORMAT) {
            return Err(BackupError::LaterFormat { found, latest: FORMAT });
        }
        reader.check_line()?;
        match reader.parse()? {
            Frame::Header { qmesh_mailbox_backup: FORMAT, .. } => Ok(Self { id: reader.checksum, ..reader }),
            _ => Err(BackupError::NoBackup),
        }
    }

    /// Returns the next record, or `None` at the trailer of a complete backup.
    pub(super) async fn next(&mut self) -> Result<Option<Record>, BackupError> {
        self.read_line().await?;
        self.check_line()?;
        if self.line.starts_with(br#"{"trailer""#) {
            return self.check_trailer().await.map(|()| None);
        }
        let record: Record = self.parse()?;
        record.check().map_err(|error| match error {
            MailboxError::Invalid(why) => self.damaged(why),
            other => self.damaged(other.to_string()),
        })?;
        self.counter.add(&record).map_err(|why| self.damaged(why))?;
        Ok(Some(record))
    }

    pub(super) const fn contents(&self) -> Contents {
        self.counter.contents
    }

    async fn check_trailer(&mut self) -> Result<(), BackupError> {
        if !matches!(self.parse()?, Frame::Trailer(contents) if contents == self.contents()) {
            return Err(self.damaged("the trailer's counts do not match the records"));
        }
        self.read_line().await?;
        while self.line == b"\n" {
            self.read_line().await?;
        }
        if self.line.is_empty() { Ok(()) } else { Err(self.damaged("it follows the trailer")) }
    }

    async fn read_line(&mut self) -> Result<(), BackupError> {
        self.line.clear();
        self.lines += 1;
        let read = (&mut self.input).take(LINE_BYTES_MAX).read_until(b'\n', &mut self.line).await;
        let bytes = match read {
            // The input may be a decoder, which has found malformed data.
            Err(error) if error.kind() == ErrorKind::InvalidData => {
                return Err(self.damaged(error.to_string()));
            }
            read => read?,
        };
        self.bytes = self.bytes.wrapping_add(bytes);
        // Editors and transfers add carriage returns.
        if self.line.ends_with(b"\r\n") {
            self.line.remove(self.line.len() - 2);
        }
        Ok(())
    }

    /// Checks the line, and removes its checksum.
    fn check_line(&mut self) -> Result<(), BackupError> {
        if !self.line.ends_with(b"\n") {
            return Err(if (self.line.len() as u64) < LINE_BYTES_MAX {
                BackupError::Truncated { line: self.lines - 1 }
            } else {
                self.damaged("it is too long")
            });
        }
        let (checked, rest) = self.line.split_at(self.line.len().saturating_sub(SUFFIX_BYTES));
        self.checksum = xxh3_64_with_seed(checked, self.checksum);
        if rest != checksum_suffix(self.checksum).as_bytes() {
            return Err(self.damaged("its checksum is wrong, or the line before it is missing"));
        }
        self.line.truncate(checked.len());
        self.line.push(b'}');
        Ok(())
    }

    fn parse<T: DeserializeOwned>(&self) -> Result<T, BackupError> {
        // Report only the column, because serde's message could quote a payload.
        let unknown =
            |why: serde_json::Error| format!("it is not a record of this format (column {})", why.column());
        serde_json::from_slice(&self.line).map_err(|why| self.damaged(unknown(why)))
    }

    fn damaged(&self, why: impl Into<String>) -> BackupError {
        BackupError::Damaged { line: self.lines, why: why.into() }
    }
}

#[cfg(test)]
mod tests;
