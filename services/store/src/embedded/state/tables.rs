//! The redb tables of a state file. One write transaction stays open between checkpoints, and serves all reads.

use std::{
    ops::Bound::{Excluded, Unbounded},
    sync::Arc,
};

use bytes::Bytes;
use qmesh::durable::{COVERAGE, Found, Listed, Row, StoredReply, Write};
use redb::{
    Builder, Database, Error, ReadTransaction, ReadableDatabase as _, ReadableTable as _, Table,
    TableDefinition, WriteTransaction,
};

use super::terms::{self, Progress, TERMS};
use crate::embedded::{owner, pages::Pages};

/// The size of redb's page cache for each durable service.
const STATE_CACHE_BYTES: usize = 32 << 20;
/// The records that are added to a new index at once.
const INDEXED_PAGE: usize = 4096;

const META: TableDefinition<'_, &str, u64> = TableDefinition::new("meta");
/// The due time (0 for none) and the record, by key.
const ENTITIES: TableDefinition<'_, &str, (u64, &[u8])> = TableDefinition::new("entities");
const DUE: TableDefinition<'_, (u64, &str), ()> = TableDefinition::new("due");
/// The expiry and the bytes, by key and id.
const REPLIES: TableDefinition<'_, (&str, &str), (u64, &[u8])> = TableDefinition::new("replies");
/// The rows of entities, by key and id.
const ROWS: TableDefinition<'_, (&str, &str), &[u8]> = TableDefinition::new("rows");
const EXPIRIES: TableDefinition<'_, (u64, &str, &str), ()> = TableDefinition::new("expiries");

pub(super) struct Tables {
    /// `None` after a failed checkpoint. It must be dropped before the database.
    open: Option<WriteTransaction>,
    database: Database,
    /// The number of checkpoints.
    epoch: u64,
    index: Progress,
}

impl Tables {
    pub(super) fn open(pages: Pages) -> Result<Self, Error> {
        let database = Builder::new().set_cache_size(STATE_CACHE_BYTES).create_with_backend(pages)?;
        let open = database.begin_write()?;
        let epoch = open.open_table(META)?.get("epoch")?.map_or(0, |epoch| epoch.value());
        // Every version of qmesh makes a checkpoint before it writes.
        let is_indexed = open.open_table(META)?.get("indexed")?.is_some_and(|it| it.value() == epoch);
        let index = if is_indexed { Progress::Built } else { Progress::Absent };
        Ok(Self { open: Some(open), database, epoch, index })
    }

    fn transaction(&self) -> Result<&WriteTransaction, Error> {
        self.open.as_ref().ok_or(Error::PreviousIo)
    }

    /// Commits durably, and returns the new epoch.
    pub(super) fn checkpoint(&mut self) -> Result<u64, Error> {
        let mut open = self.open.take().ok_or(Error::PreviousIo)?;
        open.open_table(META)?.insert("epoch", self.epoch + 1)?;
        if self.is_indexed() {
            open.open_table(META)?.insert("indexed", self.epoch + 1)?;
        }
        // Opening a table creates it, for snapshots.
        drop((open.open_table(ENTITIES)?, open.open_table(REPLIES)?, open.open_table(ROWS)?));
        // In two phases, so that a damaged checkpoint cannot pass for a torn one.
        open.set_two_phase_commit(true);
        open.commit()?;
        self.epoch += 1;
        self.open = Some(self.database.begin_write()?);
        Ok(self.epoch)
    }

    pub(super) fn owner(&self) -> Result<String, Error> {
        owner::read(&self.transaction()?.open_table(META)?)
    }

    pub(super) fn set_owner(&self, new: &str) -> Result<(), Error> {
        owner::write(&mut self.transaction()?.open_table(META)?, new)
    }

    /// Returns to the last checkpoint.
    pub(super) fn roll_back(&mut self) -> Result<(), Error> {
        self.open.take().ok_or(Error::PreviousIo)?.abort()?;
        self.open = Some(self.database.begin_write()?);
        Ok(())
    }

    /// The tables as of the last checkpoint.
    pub(super) fn snapshot(&self) -> Result<ReadTransaction, Error> {
        Ok(self.database.begin_read()?)
    }

    pub(super) fn write(&self, writes: &[(Arc<str>, Write)]) -> Result<(), Error> {
        let open = self.transaction()?;
        let (mut entities, mut index) = (open.open_table(ENTITIES)?, None);
        let mut terms = (self.index != Progress::Absent).then(|| open.open_table(TERMS)).transpose()?;
        for (key, Write { record, due, .. }) in writes {
            let (key, due) = (&**key, due.unwrap_or(0));
            let before = match record {
                Some(record) => entities.insert(key, (due, &record[..]))?,
                None => entities.remove(key)?,
            };
            if let Some(terms) = &mut terms {
                terms::update(terms, key, before.as_ref().map(|row| row.value().1), record.as_deref())?;
            }
            let before = before.map_or(0, |row| row.value().0);
            if before != due {
                let index = match &mut index {
                    Some(index) => index,
                    None => index.insert(open.open_table(DUE)?),
                };
                index.remove((before, key))?;
                (due != 0).then(|| index.insert((due, key), ())).transpose()?;
            }
        }
        if writes.iter().any(|(_, write)| write.clears_rows || !write.rows.is_empty()) {
            let mut rows = open.open_table(ROWS)?;
            writes.iter().try_for_each(|(key, write)| Self::write_rows(&mut rows, key, write))?;
        }
        if writes.iter().any(|(_, write)| !write.replies.is_empty()) {
            self.add_replies(
                writes.iter().flat_map(|(key, write)| write.replies.iter().map(|it| (&**key, it))),
            )?;
        }
        Ok(())
    }

    fn write_rows(rows: &mut Table<'_, (&str, &str), &[u8]>, key: &str, write: &Write) -> Result<(), Error> {
        if write.clears_rows {
            rows.retain_in((key, "")..(&*format!("{key}\0"), ""), |_, _| false)?;
        }
        for (id, content) in &write.rows {
            match content {
                Some(content) => rows.insert((key, &**id), &content[..])?,
                None => rows.remove((key, &**id))?,
            };
        }
        Ok(())
    }

    fn add_replies<'a>(&self, new: impl Iterator<Item = (&'a str, &'a StoredReply)>) -> Result<(), Error> {
        let open = self.transaction()?;
        let (mut replies, mut expiries) = (open.open_table(REPLIES)?, open.open_table(EXPIRIES)?);
        for (key, StoredReply { id, expires, bytes }) in new {
            if let Some(before) = replies.insert((key, &**id), (*expires, &bytes[..]))? {
                expiries.remove((before.value().0, key, &**id))?;
            }
            expiries.insert((*expires, key, &**id), ())?;
        }
        Ok(())
    }

    pub(super) fn insert(&self, row: Row) -> Result<(), Error> {
        match row {
            Row::Entity(key, record, due) => {
                self.write(&[(key.into(), Write { record: Some(record), due, ..Write::default() })])
            }
            Row::Reply(key, reply) => self.add_replies(std::iter::once((&*key, &reply))),
            Row::OfEntity(key, id, content) => {
                Ok(self.transaction()?.open_table(ROWS)?.insert((&*key, &*id), &content[..]).map(drop)?)
            }
        }
    }

    pub(super) fn clear(&self) -> Result<(), Error> {
        let open = self.transaction()?;
        open.delete_table(ENTITIES)?;
        open.delete_table(DUE)?;
        open.delete_table(REPLIES)?;
        open.delete_table(EXPIRIES)?;
        open.delete_table(ROWS)?;
        open.delete_table(TERMS)?;
        Ok(())
    }

    pub(super) fn is_indexed(&self) -> bool {
        self.index == Progress::Built
    }

    /// Adds the next records to an index that is not built yet.
    pub(super) fn index_page(&mut self) -> Result<(), Error> {
        let open = self.open.as_ref().ok_or(Error::PreviousIo)?;
        let after = match &self.index {
            Progress::Building(after) => after.clone(),
            Progress::Absent | Progress::Built => open.delete_table(TERMS).map(|_| String::new())?,
        };
        let (entities, mut terms) = (open.open_table(ENTITIES)?, open.open_table(TERMS)?);
        for (count, row) in (1..).zip(entities.range((Excluded(&*after), Unbounded))?) {
            let (key, row) = row?;
            terms::update(&mut terms, key.value(), None, Some(row.value().1))?;
            if count == INDEXED_PAGE {
                self.index = Progress::Building(key.value().to_owned());
                return Ok(());
            }
        }
        self.index = Progress::Built;
        Ok(())
    }

    pub(super) fn find(&self, term: &str, after: &str, limit: usize) -> Result<Found, Error> {
        if !self.is_indexed() {
            return Ok(Found { keys: Vec::new(), coverages: vec![COVERAGE.to_owned()] });
        }
        terms::find(&self.transaction()?.open_table(TERMS)?, term, after, limit)
    }

    pub(super) fn record(&self, key: &str) -> Result<Option<Bytes>, Error> {
        let entities = self.transaction()?.open_table(ENTITIES)?;
        Ok(entities.get(key)?.map(|row| Bytes::copy_from_slice(row.value().1)))
    }

    pub(super) fn reply(&self, key: &str, id: &str) -> Result<Option<Bytes>, Error> {
        let replies = self.transaction()?.open_table(REPLIES)?;
        Ok(replies.get((key, id))?.map(|row| Bytes::copy_from_slice(row.value().1)))
    }

    pub(super) fn rows(&self, key: &str, after: &str, limit: usize) -> Result<Vec<(String, Bytes)>, Error> {
        let (rows, next_key, mut page) =
            (self.transaction()?.open_table(ROWS)?, format!("{key}\0"), Vec::new());
        for row in rows.range((Excluded((key, after)), Excluded((&*next_key, ""))))?.take(limit) {
            let (key, content) = row?;
            page.push((key.value().1.to_owned(), Bytes::copy_from_slice(content.value())));
        }
        Ok(page)
    }

    pub(super) fn list(&self, after: &str, limit: usize) -> Result<Vec<Listed>, Error> {
        let (entities, mut page) = (self.transaction()?.open_table(ENTITIES)?, Vec::new());
        for row in entities.range((Excluded(after), Unbounded))?.take(limit) {
            let (key, row) = row?;
            let (due, record) = row.value();
            page.push(Listed {
                key: key.value().to_owned(),
                bytes: record.len() as u64,
                due: (due != 0).then_some(due),
            });
        }
        Ok(page)
    }

    pub(super) fn due(
        &self,
        after: (u64, &str),
        until: u64,
        limit: usize,
    ) -> Result<Vec<(u64, String)>, Error> {
        let (index, mut page) = (self.transaction()?.open_table(DUE)?, Vec::new());
        for row in index.range((Excluded(after), Excluded((until + 1, ""))))?.take(limit) {
            let (entry, _) = row?;
            page.push((entry.value().0, entry.value().1.to_owned()));
        }
        Ok(page)
    }

    /// Deletes expired replies. This is not journalled, so a crash repeats it.
    pub(super) fn expire(&self, now: u64, limit: usize) -> Result<usize, Error> {
        let open = self.transaction()?;
        let (mut replies, mut expiries) = (open.open_table(REPLIES)?, open.open_table(EXPIRIES)?);
        let mut expired = Vec::new();
        for row in expiries.range(..(now, "", ""))?.take(limit) {
            let (entry, _) = row?;
            let (time, key, id) = entry.value();
            expired.push((time, key.to_owned(), id.to_owned()));
        }
        for (time, key, id) in &expired {
            expiries.remove((*time, &**key, &**id))?;
            replies.remove((&**key, &**id))?;
        }
        Ok(expired.len())
    }
}

/// Passes all rows to `send`, until that returns `false`.
pub(super) fn export(snapshot: &ReadTransaction, send: &mut dyn FnMut(Row) -> bool) -> Result<(), Error> {
    for row in snapshot.open_table(ENTITIES)?.iter()? {
        let (key, row) = row?;
        let (due, record) = row.value();
        if !send(Row::Entity(
            key.value().to_owned(),
            Bytes::copy_from_slice(record),
            (due != 0).then_some(due),
        )) {
            return Ok(());
        }
    }
    for row in snapshot.open_table(REPLIES)?.iter()? {
        let (key, row) = row?;
        let ((key, id), (expires, bytes)) = (key.value(), row.value());
        let reply = StoredReply { id: id.to_owned(), expires, bytes: Bytes::copy_from_slice(bytes) };
        if !send(Row::Reply(key.to_owned(), reply)) {
            return Ok(());
        }
    }
    for row in snapshot.open_table(ROWS)?.iter()? {
        let (key, content) = row?;
        let (key, id) = key.value();
        if !send(Row::OfEntity(key.to_owned(), id.to_owned(), Bytes::copy_from_slice(content.value()))) {
            break;
        }
    }
    Ok(())
}
