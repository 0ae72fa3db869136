//! One connection's part in a document's awareness.
//!
//! A client repeats every state that it receives. A connection therefore holds one client id only: the first
//! whose state is not such an echo. Otherwise a late echo would bring a departed client back.

use std::collections::BTreeMap;

use bytes::Bytes;
use qmesh_replicas::{
    Entry, Error, Event, Member, Membership,
    relay::{Awareness, AwarenessState},
};
use serde::de::IgnoredAny;

use super::message::State;

/// Maximum states that a connection remembers to recognize echoes, while its client has sent none of its own.
const ECHOES_MAX: usize = 1024;

pub(super) struct Tracker {
    awareness: Awareness,
    own: Own,
    /// The client id and clock of each member that the client knows.
    shown: BTreeMap<Box<str>, (u64, u64)>,
}

enum Own {
    /// The latest clock that was sent for each client id.
    Unknown(BTreeMap<u64, u64>),
    Client {
        id: u64,
        clock: u64,
        membership: Option<Membership<AwarenessState>>,
    },
}

impl Tracker {
    pub(super) const fn new(awareness: Awareness) -> Self {
        Self { awareness, own: Own::Unknown(BTreeMap::new()), shown: BTreeMap::new() }
    }

    /// Takes a state from the client.
    ///
    /// # Errors
    /// It is the client's own, but is not JSON, or exceeds a limit.
    pub(super) fn receive(&mut self, State { client, clock, json }: State<'_>) -> Result<(), Error> {
        if let Own::Unknown(sent) = &self.own
            && json != "null"
            && sent.get(&client).map_or(sent.len() < ECHOES_MAX, |sent| clock > *sent)
        {
            self.own = Own::Client { id: client, clock, membership: None };
        }
        let Own::Client { id, clock: latest, membership } = &mut self.own else { return Ok(()) };
        if client != *id || clock < *latest {
            return Ok(());
        }
        // A client adopts any clock for its own id, and must be able to count on from it.
        u32::try_from(clock).map_err(|_large| Error::Invalid("its clock is too large".to_owned()))?;
        *latest = clock;
        // The other clients would throw on anything else.
        serde_json::from_str::<IgnoredAny>(json)
            .map_err(|why| Error::Invalid(format!("it is not JSON: {why}")))?;
        match membership {
            _ if json == "null" => *membership = None,
            Some(membership) => membership.update(&(clock, json.to_owned()))?,
            None => *membership = Some(self.awareness.join(client, &(clock, json.to_owned()))?),
        }
        Ok(())
    }

    pub(super) fn leave(&mut self) {
        self.own = Own::Unknown(BTreeMap::new());
    }

    /// Passes the messages for a change of the awareness to `send`.
    pub(super) fn show(&mut self, event: Event<Member<AwarenessState>>, send: &mut impl FnMut(Bytes)) {
        let left = |(client, clock)| State { client, clock, json: "null" }.encode();
        match event {
            Event::Snapshot { entries, .. } => {
                let mut before = std::mem::take(&mut self.shown);
                for entry in &entries {
                    before.remove(entry.key());
                }
                before.into_values().map(left).for_each(&mut *send);
                entries.iter().filter_map(|entry| self.put(entry)).for_each(send);
            }
            Event::Put(entry) => self.put(&entry).into_iter().for_each(send),
            Event::Delete { key, .. } => self.shown.remove(&*key).map(left).into_iter().for_each(send),
            _ => {}
        }
    }

    /// Only gateways write these members, so each has this form.
    fn put(&mut self, entry: &Entry<Member<AwarenessState>>) -> Option<Bytes> {
        let Member { key, value: (clock, json), .. } = entry.value().ok()?;
        let client = key.parse().ok()?;
        self.shown.insert(entry.key().into(), (client, clock));
        if let Own::Unknown(sent) = &mut self.own
            && (sent.len() < ECHOES_MAX || sent.contains_key(&client))
        {
            sent.insert(client, clock);
        }
        let is_own = matches!(self.own, Own::Client { id, .. } if id == client);
        (!is_own).then(|| State { client, clock, json: &json }.encode())
    }
}
