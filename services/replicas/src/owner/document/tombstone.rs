//! What remains of a deleted document, so that no client can bring it back. Pure.

use std::collections::BTreeMap;

use crate::{
    error::Error,
    lib0::{Decoder, put_numbers},
};

/// Maximum clients in a document's tombstone. Beyond it, those of the earliest deletions are forgotten.
const BARRED_CLIENTS_MAX: usize = 200_000;

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Tombstone {
    /// The revision of the latest deletion, or 0.
    pub(super) revision: u64,
    /// The clients that wrote the deleted content, each with the revision of its deletion.
    clients: BTreeMap<u64, u64>,
}

impl Tombstone {
    pub(crate) fn decode(row: &[u8]) -> Result<Self, Error> {
        let mut input = Decoder(row);
        let revision = input.number()?;
        let clients = (0..input.count()?).map(|_| Ok((input.number()?, input.number()?)));
        Ok(Self { revision, clients: clients.collect::<Result<_, Error>>()? })
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut row = Vec::new();
        put_numbers(&mut row, [self.revision, self.clients.len() as u64]);
        let clients = self.clients.iter().flat_map(|(client, revision)| [*client, *revision]);
        put_numbers(&mut row, clients);
        row
    }

    pub(super) fn add(&mut self, revision: u64, clients: impl Iterator<Item = u64>) {
        self.revision = revision;
        self.clients.extend(clients.map(|client| (client, revision)));
        if let Some(excess) = self.clients.len().checked_sub(BARRED_CLIENTS_MAX + 1) {
            let forgotten = *Vec::from_iter(self.clients.values().copied()).select_nth_unstable(excess).1;
            self.clients.retain(|_, revision| *revision > forgotten);
        }
    }

    pub(super) fn has_clients(&self) -> bool {
        !self.clients.is_empty()
    }

    pub(super) const fn without_clients(&self) -> Self {
        Self { revision: self.revision, clients: BTreeMap::new() }
    }

    /// Refuses a copy that has content of these clients, if that was deleted.
    pub(super) fn check(&self, mut clients: impl Iterator<Item = u64>) -> Result<(), Error> {
        clients.all(|client| !self.clients.contains_key(&client)).then_some(()).ok_or_else(Error::deleted)
    }
}
