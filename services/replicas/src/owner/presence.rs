//! The owner of a presence: an entity without a store. Each node holds its members under one lease.

use std::{collections::BTreeMap, future::Ready, sync::Arc, time::Duration};

use qmesh::{Caller, Context, Receiver, Server, identity::Role};
use serde::Deserialize;

use super::{LOADED, OWNER_IDLE_TIMEOUT, Owner, Settings};
use crate::{
    access::Right,
    census::Kind,
    error::Error,
    limits::{self, MEMBER_BYTES_MAX, MEMBERS_MAX},
    protocol::{
        AWARENESS_PREFIX, Announcement, Checked, Item, PRESENCE_PREFIX, PresenceOwner, PresenceOwnerContract,
        PresenceOwnerServer, Record,
    },
};

/// The lease of a node's members, in ticks of one second. A paused owner does not tick, so no lease expires
/// during the pause.
const LEASE_TICKS: u32 = 6;

#[derive(Default)]
pub(crate) struct PresenceState(Option<Members>);

struct Members {
    owner: Owner,
    /// Each member with its session, by id.
    members: BTreeMap<Arc<str>, (Arc<Record>, u64)>,
    leases: BTreeMap<u64, Lease>,
    bytes: usize,
}

struct Lease {
    id: u64,
    sequence: u64,
    ticks_left: u32,
}

pub(crate) fn server(settings: Settings) -> Server<PresenceOwnerContract, PresenceState> {
    let server = PresenceOwnerServer::per_key(|_| PresenceState::default()).idle_timeout(OWNER_IDLE_TIMEOUT);
    server
        .dependency(settings)
        .started(PresenceState::load)
        .every(Duration::from_secs(1), PresenceState::expire_leases)
}

impl PresenceState {
    fn load(&mut self, cx: &Context) -> Result<(), Error> {
        let (kind, name) = match cx.key().strip_prefix(AWARENESS_PREFIX) {
            Some(name) => (Kind::Awareness, name),
            None => (Kind::Presence, cx.key().strip_prefix(PRESENCE_PREFIX).unwrap_or_default()),
        };
        let owner = Owner::new(cx, kind, name, 0)?;
        self.0 = Some(Members { owner, members: BTreeMap::new(), leases: BTreeMap::new(), bytes: 0 });
        Ok(())
    }
}

impl PresenceState {
    fn expire_leases(&mut self, _cx: &Context) -> Ready<()> {
        let state = self.0.as_mut().expect(LOADED);
        let count = state.leases.len();
        state
            .leases
            .retain(|_, lease| lease.ticks_left.checked_sub(1).map(|left| lease.ticks_left = left).is_some());
        if state.leases.len() < count {
            let expired =
                state.members.iter().filter(|(_, (_, session))| !state.leases.contains_key(session));
            for id in Vec::from_iter(expired.map(|(id, _)| Arc::clone(id))) {
                state.remove(id);
            }
        }
        std::future::ready(())
    }
}

impl PresenceOwner for PresenceState {
    async fn subscribe(&mut self, cx: &Context) -> Result<Receiver<Item>, Error> {
        let Members { owner, members, .. } = self.0.as_mut().expect(LOADED);
        owner.subscribe(cx, members.values().map(|(record, _)| record))
    }

    async fn check(&self, cx: &Context) -> Result<Checked, Error> {
        self.0.as_ref().expect(LOADED).owner.check(cx)
    }

    async fn announce(
        &mut self,
        cx: &Context,
        announcement: Announcement,
    ) -> Result<(u64, Vec<String>), Error> {
        let (state, Announcement { session, sequence, members }) =
            (self.0.as_mut().expect(LOADED), announcement);
        let is_reader = state.owner.require(cx, Right::Read)? < Right::Write;
        let new = || Lease { id: cx.node_ref().random(), sequence: 0, ticks_left: LEASE_TICKS };
        let lease = state.leases.entry(session).or_insert_with(new);
        if sequence < lease.sequence {
            return Ok((lease.id, Vec::new()));
        }
        (lease.sequence, lease.ticks_left) = (sequence, LEASE_TICKS);
        let (lease, mut refused) = (lease.id, Vec::new());
        for (id, member) in members {
            let held = state.members.get(&id).map(|(record, _)| &*record.value);
            if is_reader
                && !held.into_iter().chain(member.as_deref()).all(|it| is_own(cx.original_caller(), it))
            {
                refused.push(id.to_string());
                continue;
            }
            match member {
                Some(member) => {
                    if let Err(why) = state.put(Arc::clone(&id), member, session) {
                        tracing::debug!(target: "qmesh::replicas", name = cx.key(), %why, "a member is refused");
                        refused.push(id.to_string());
                    }
                }
                // Another session may have taken the member over.
                None if state.members.get(&id).is_some_and(|(_, holder)| *holder != session) => {}
                None => state.remove(id),
            }
        }
        Ok((lease, refused))
    }
}

/// Whether an encoded member is the caller's own. A node may also announce its clients' members.
fn is_own(caller: &Caller, member: &str) -> bool {
    #[derive(Deserialize)]
    struct Announced {
        caller: String,
    }
    serde_json::from_str::<Announced>(member).is_ok_and(|member| {
        member.caller == caller.to_string()
            || (caller.role() == Role::Node && member.caller.starts_with("client/"))
    })
}

impl Members {
    fn put(&mut self, id: Arc<str>, value: Arc<str>, session: u64) -> Result<(), Error> {
        limits::check_key(&id)?;
        limits::check_value(&value, MEMBER_BYTES_MAX)?;
        // Each node enforces the stated limit, by a replica that may lag.
        let is_full = self.members.len() >= 2 * MEMBERS_MAX;
        match self.members.get_mut(&id) {
            Some((record, holder)) if record.value == value => {
                *holder = session;
                return Ok(());
            }
            Some((record, _)) if value.len() <= record.value.len() => {}
            None if is_full => {
                return Err(Error::Limit(format!("a presence has at most {MEMBERS_MAX} members")));
            }
            _ => self.owner.check_memory(value.len())?,
        }
        let record = Arc::new(Record {
            key: Arc::clone(&id),
            value,
            revision: self.owner.next_revision(),
            expires: None,
        });
        self.bytes += record.bytes();
        self.bytes -=
            self.members.insert(id, (Arc::clone(&record), session)).map_or(0, |(old, _)| old.bytes());
        self.owner.tracked.resize(self.members.len(), self.bytes);
        self.owner.publish(Item::Put(record));
        Ok(())
    }

    /// Publishes the removal even of an unknown member, which replicas may remember from an earlier owner.
    fn remove(&mut self, id: Arc<str>) {
        self.bytes -= self.members.remove(&id).map_or(0, |(record, _)| record.bytes());
        self.owner.tracked.resize(self.members.len(), self.bytes);
        self.owner.publish(Item::Delete { key: id, revision: self.owner.next_revision() });
    }
}
