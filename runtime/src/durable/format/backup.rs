//! The lines of a backup: a header, the rows in pieces, and a trailer that proves its completeness. Pure.

use std::num::NonZeroU64;

use bytes::Bytes;
use data_encoding::BASE64;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3Default;

use crate::durable::store::{Row, StoredReply};

/// The format that this build writes. Later versions of qmesh must still be able to read it.
const FORMAT: u32 = 1;
/// Maximum bytes of a row in one line, so that a line fits into a message.
const PIECE_BYTES: usize = 1 << 20;
/// Maximum bytes of an imported row.
const ROW_BYTES_MAX: usize = 64 << 20;

/// One line. `data` is base64, and ends the row whose earlier pieces precede it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::durable) enum Line {
    Backup {
        format: u32,
        service: String,
    },
    Piece {
        data: String,
    },
    Entity {
        key: String,
        due: Option<u64>,
        data: String,
    },
    Reply {
        key: String,
        id: String,
        expires: u64,
        data: String,
    },
    Row {
        key: String,
        id: String,
        data: String,
    },
    End {
        entities: u64,
        checksum: String,
        /// The number of rows that were already damaged in the store.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        damaged: Option<NonZeroU64>,
    },
}

/// Writes or reads one backup.
#[derive(Default)]
pub(in crate::durable) struct Backup {
    pub(in crate::durable) entities: u64,
    pub(in crate::durable) damaged: u64,
    checksum: Xxh3Default,
    /// The pieces of the current row. `None` before the header and after the trailer.
    pieces: Option<Vec<u8>>,
    pub(in crate::durable) is_complete: bool,
}

impl Backup {
    pub(in crate::durable) fn header(service: &str) -> Line {
        Line::Backup { format: FORMAT, service: service.to_owned() }
    }

    pub(in crate::durable) fn trailer(&self) -> Line {
        Line::End {
            entities: self.entities,
            checksum: format!("{:016x}", self.checksum.digest()),
            damaged: NonZeroU64::new(self.damaged),
        }
    }

    pub(in crate::durable) fn write(&mut self, row: Row) -> Vec<Line> {
        let mut pieces: Vec<_> = self.count(&row).chunks(PIECE_BYTES).map(|it| BASE64.encode(it)).collect();
        let data = pieces.pop().unwrap_or_default();
        let last = match row {
            Row::Entity(key, _, due) => Line::Entity { key, due, data },
            Row::Reply(key, StoredReply { id, expires, .. }) => Line::Reply { key, id, expires, data },
            Row::OfEntity(key, id, _) => Line::Row { key, id, data },
        };
        pieces.into_iter().map(|data| Line::Piece { data }).chain([last]).collect()
    }

    /// Returns the row that a line completes, if any.
    pub(in crate::durable) fn read(&mut self, line: Line, own_service: &str) -> Result<Option<Row>, String> {
        let row = match line {
            _ if self.is_complete => return Err("the backup continues after its last line".to_owned()),
            Line::Backup { format, .. } if format != FORMAT => {
                return Err(format!("the backup has format {format}, which needs a later version of qmesh"));
            }
            Line::Backup { service, .. } if service != own_service => {
                return Err(format!(
                    "the backup is of {service}; import it there, or, to rename the service, edit its first line"
                ));
            }
            Line::Backup { .. } => {
                self.pieces = Some(Vec::new());
                return Ok(None);
            }
            Line::Piece { data } => return self.append(&data).map(|_| None),
            Line::Entity { key, due, data } => Row::Entity(key, self.finish(&data)?, due),
            Line::Reply { key, id, expires, data } => {
                Row::Reply(key, StoredReply { id, expires, bytes: self.finish(&data)? })
            }
            Line::Row { key, id, data } => Row::OfEntity(key, id, self.finish(&data)?),
            Line::End { damaged, .. } => {
                self.damaged = damaged.map_or(0, NonZeroU64::get);
                self.is_complete = self.append("")?.is_empty() && line == self.trailer();
                let damaged = || "the backup does not match its checksum".to_owned();
                return self.is_complete.then_some(None).ok_or_else(damaged);
            }
        };
        self.count(&row);
        Ok(Some(row))
    }

    fn append(&mut self, data: &str) -> Result<&mut Vec<u8>, String> {
        let pieces = self.pieces.as_mut().ok_or("this is not a backup from `qmesh state export`")?;
        pieces.extend(BASE64.decode(data.as_bytes()).map_err(|why| format!("the backup is damaged: {why}"))?);
        (pieces.len() <= ROW_BYTES_MAX)
            .then_some(pieces)
            .ok_or_else(|| "a row of the backup is too large".to_owned())
    }

    fn finish(&mut self, data: &str) -> Result<Bytes, String> {
        Ok(std::mem::take(self.append(data)?).into())
    }

    /// Adds a row to the trailer, and returns its bytes.
    fn count<'a>(&mut self, row: &'a Row) -> &'a [u8] {
        let (key, id, time, bytes) = match row {
            Row::Entity(key, bytes, due) => (key, "", due.unwrap_or(0), bytes),
            Row::Reply(key, reply) => (key, &*reply.id, reply.expires, &reply.bytes),
            Row::OfEntity(key, id, bytes) => (key, &**id, u64::MAX, bytes),
        };
        self.entities += u64::from(matches!(row, Row::Entity(..)));
        for part in [key.as_bytes(), id.as_bytes(), &time.to_le_bytes(), bytes] {
            self.checksum.update(&(part.len() as u64).to_le_bytes());
            self.checksum.update(part);
        }
        bytes
    }
}

/// Reads arbitrary bytes as the lines of a backup, and as the content of a row.
#[cfg(any(test, feature = "__fuzzing"))]
pub(crate) fn fuzz(bytes: &[u8]) {
    let (mut writer, row) = (Backup::default(), Row::Entity("a".to_owned(), bytes.to_vec().into(), None));
    let lines = [vec![Backup::header("s")], writer.write(row.clone()), vec![writer.trailer()]].concat();
    let mut reader = Backup::default();
    let rows: Result<Vec<_>, _> =
        lines.into_iter().filter_map(|line| reader.read(line, "s").transpose()).collect();
    assert_eq!((rows, reader.is_complete), (Ok(vec![row]), true));

    let mut reader = Backup { pieces: Some(Vec::new()), ..Backup::default() };
    let lines = bytes.split(|byte| *byte == b'\n').filter_map(|line| serde_json::from_slice(line).ok());
    lines.for_each(|line| drop(reader.read(line, "s")));
}
