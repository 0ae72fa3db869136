//! The owner of a map: a durable entity with one row for each entry.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound::{Excluded, Included, Unbounded},
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use qmesh::{Context, Describe, Receiver, Server, durable::Store};
use serde::{Deserialize, Serialize};

use super::{LOADED, OWNER_IDLE_TIMEOUT, Owner, Settings};
use crate::{
    access::Right,
    census::Kind,
    error::Error,
    limits::{self, PIECE_BYTES, VALUE_BYTES_MAX},
    protocol::{
        Checked, Item, MapOwner, MapOwnerContract, MapOwnerServer, Operation, Record, Records, Request,
        Written,
    },
};

/// Maximum entries of a map.
const MAP_ENTRIES_MAX: usize = 100_000;
/// Maximum size of a map's keys and values, plus 128 bytes for each entry.
const MAP_BYTES_MAX: usize = 64 << 20;
/// Maximum time to live of an entry.
const TTL_MAX: Duration = Duration::from_hours(10 * 366 * 24);
/// Maximum entries that expire in one turn.
const EXPIRED_MAX: usize = 4096;
/// The name of the reminder for the next expiry.
const EXPIRE: &str = "expire";

#[derive(Default, Serialize, Deserialize, Describe)]
pub(crate) struct MapState {
    pub(crate) revision: u64,
    /// The estimated memory, which is reserved before the rows are loaded.
    pub(crate) bytes: usize,
    #[serde(skip)]
    entries: Option<Entries>,
}

struct Entries {
    owner: Owner,
    records: BTreeMap<Arc<str>, Arc<Record>>,
    expiries: BTreeSet<(u64, Arc<str>)>,
    bytes: usize,
}

pub(crate) fn server(store: impl Store, settings: Settings) -> Server<MapOwnerContract, MapState> {
    let server = MapOwnerServer::per_key(|_| MapState::default()).idle_timeout(OWNER_IDLE_TIMEOUT);
    server.durable(store).dependency(settings).started(MapState::load).reminder(EXPIRE, MapState::expire)
}

fn now_ms(cx: &Context) -> u64 {
    let since = cx.node_ref().now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// A row is the revision and the expiry (0 for none) in 8 little-endian bytes each, and then the value.
pub(crate) fn encode(record: &Record) -> Vec<u8> {
    let (revision, expires) = (record.revision.to_le_bytes(), record.expires.unwrap_or(0).to_le_bytes());
    [&revision, &expires, record.value.as_bytes()].concat()
}

pub(crate) fn decode(key: &str, row: &[u8]) -> Option<Record> {
    let (revision, rest) = row.split_first_chunk()?;
    let (expires, value) = rest.split_first_chunk()?;
    let (revision, expires) = (u64::from_le_bytes(*revision), u64::from_le_bytes(*expires));
    let value = str::from_utf8(value).ok()?.into();
    Some(Record { key: key.into(), value, revision, expires: (expires != 0).then_some(expires) })
}

impl MapState {
    async fn load(&mut self, cx: &Context) -> Result<(), Error> {
        let owner = Owner::new(cx, Kind::Map, cx.key(), self.revision)?;
        owner.tracked.resize(0, self.bytes);
        let mut entries = Entries { owner, records: BTreeMap::new(), expiries: BTreeSet::new(), bytes: 0 };
        for (key, row) in cx.rows().await? {
            let unreadable = || Error::Invalid(format!("the stored entry {key:?} is unreadable"));
            entries.insert(Arc::new(decode(&key, &row).ok_or_else(unreadable)?));
        }
        self.entries = Some(entries);
        Ok(())
    }
}

impl MapState {
    /// Makes changes, and then stores the revision and the time of the next expiry.
    fn change<T>(&mut self, cx: &Context, change: impl FnOnce(&mut Entries) -> T) -> T {
        let entries = self.entries.as_mut().expect(LOADED);
        let (before, result) = (entries.next_expiry(), change(entries));
        match entries.next_expiry() {
            next if next == before && cx.reminder().is_none() => {}
            Some(next) => cx.remind_at(EXPIRE, UNIX_EPOCH + Duration::from_millis(next)),
            None => cx.cancel_reminder(EXPIRE),
        }
        (self.revision, self.bytes) = (entries.owner.position.revision, entries.bytes);
        result
    }

    fn expire(&mut self, cx: &Context) -> std::future::Ready<()> {
        let now = now_ms(cx);
        self.change(cx, |entries| {
            let due = entries.expiries.iter().take_while(|(time, _)| *time <= now).take(EXPIRED_MAX);
            for key in Vec::from_iter(due.map(|(_, key)| Arc::clone(key))) {
                entries.delete(cx, key);
            }
        });
        std::future::ready(())
    }
}

impl MapOwner for MapState {
    async fn subscribe(&mut self, cx: &Context) -> Result<Receiver<Item>, Error> {
        let Entries { owner, records, .. } = self.entries.as_mut().expect(LOADED);
        owner.subscribe(cx, records.values())
    }

    async fn check(&self, cx: &Context) -> Result<Checked, Error> {
        self.entries.as_ref().expect(LOADED).owner.check(cx)
    }

    async fn read(&self, cx: &Context, prefix: String, after: String, limit: u32) -> Result<Records, Error> {
        let (Entries { owner, records, .. }, now) = (self.entries.as_ref().expect(LOADED), now_ms(cx));
        owner.require(cx, Right::Read)?;
        let start = if after < prefix { Included(&*prefix) } else { Excluded(&*after) };
        let following = records.range::<str, _>((start, Unbounded)).map(|(_, record)| record);
        let mut matching = following
            .take_while(|record| record.key.starts_with(&prefix))
            .filter(|record| record.expires.is_none_or(|time| time > now));
        let (mut page, mut bytes) = (Vec::new(), 0);
        while page.len() < limit as usize
            && bytes < PIECE_BYTES
            && let Some(record) = matching.next()
        {
            bytes += record.bytes();
            page.push(Arc::clone(record));
        }
        Ok(Records { revision: self.revision, records: page, has_more: matching.next().is_some() })
    }

    async fn write(&mut self, cx: &Context, request: Request) -> Result<Written, Error> {
        self.change(cx, |entries| entries.write(cx, request))
    }
}

impl Entries {
    fn next_expiry(&self) -> Option<u64> {
        self.expiries.first().map(|(time, _)| *time)
    }

    fn write(&mut self, cx: &Context, request: Request) -> Result<Written, Error> {
        let Request { key, operation, if_revision, ttl_ms } = request;
        self.owner.require(cx, Right::Write)?;
        limits::check_key(&key)?;
        if ttl_ms.is_some_and(|ttl| ttl == 0 || Duration::from_millis(ttl) > TTL_MAX) {
            return Err(Error::Invalid("a time to live is between 1 ms and ten years".to_owned()));
        }
        if self.records.get(&key).and_then(|record| record.expires).is_some_and(|time| time <= now_ms(cx)) {
            self.delete(cx, Arc::clone(&key));
        }
        let current = self.records.get(&key);
        let (existed, revision) = (current.is_some(), current.map_or(0, |record| record.revision));
        if if_revision.is_some_and(|expected| expected != revision) {
            return Err(Error::Conflict { revision });
        }
        let (expires, mut sum) = (ttl_ms.map(|ttl| now_ms(cx) + ttl), 0);
        match operation {
            Operation::Set(value) => {
                limits::check_value(&value, VALUE_BYTES_MAX)?;
                self.put(cx, key, value, expires)?;
            }
            Operation::Add(amount) => {
                sum = add(current.map_or("0", |record| &record.value), amount)?;
                let expires = current.map_or(expires, |record| record.expires);
                self.put(cx, key, sum.to_string().into(), expires)?;
            }
            Operation::Delete if existed => self.delete(cx, key),
            Operation::Delete => {}
        }
        Ok(Written { position: self.owner.position, existed, sum })
    }

    fn put(
        &mut self,
        cx: &Context,
        key: Arc<str>,
        value: Arc<str>,
        expires: Option<u64>,
    ) -> Result<(), Error> {
        let record = Record { key, value, revision: self.owner.next_revision(), expires };
        let before = self.records.get(&record.key).map(|record| record.bytes());
        let growth = record.bytes().saturating_sub(before.unwrap_or(0));
        if growth > 0 {
            if self.bytes + growth > MAP_BYTES_MAX
                || (before.is_none() && self.records.len() >= MAP_ENTRIES_MAX)
            {
                return Err(Error::Limit(format!(
                    "a map has at most {MAP_ENTRIES_MAX} entries and {MAP_BYTES_MAX} bytes; delete some, or split it"
                )));
            }
            self.owner.check_memory(growth)?;
        }
        let record = Arc::new(record);
        cx.put_row(&record.key, &encode(&record));
        self.insert(Arc::clone(&record));
        self.owner.publish(Item::Put(record));
        Ok(())
    }

    fn delete(&mut self, cx: &Context, key: Arc<str>) {
        cx.delete_row(&key);
        self.remove(&key);
        self.owner.tracked.resize(self.records.len(), self.bytes);
        self.owner.publish(Item::Delete { key, revision: self.owner.next_revision() });
    }

    fn insert(&mut self, record: Arc<Record>) {
        self.remove(&record.key);
        self.bytes += record.bytes();
        self.expiries.extend(record.expires.map(|time| (time, Arc::clone(&record.key))));
        self.records.insert(Arc::clone(&record.key), record);
        self.owner.tracked.resize(self.records.len(), self.bytes);
    }

    fn remove(&mut self, key: &str) {
        let Some((key, record)) = self.records.remove_entry(key) else { return };
        self.bytes -= record.bytes();
        if let Some(time) = record.expires {
            self.expiries.remove(&(time, key));
        }
    }
}

fn add(value: &str, amount: i64) -> Result<i64, Error> {
    let not_integer =
        |_| Error::Invalid("the value is not a 64-bit integer, so nothing can be added".to_owned());
    let sum = value.trim().parse::<i64>().map_err(not_integer)?.checked_add(amount);
    sum.ok_or_else(|| Error::Limit("the sum does not fit into 64 bits".to_owned()))
}
