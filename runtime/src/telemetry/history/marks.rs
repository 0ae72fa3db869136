//! The deaths, restarts and rollouts that a node has seen. They are kept apart from its events, which other events
//! displace.

use std::collections::{BTreeMap, VecDeque};

use qmesh_discovery::{Change, NodeRecord, NodeState};
use xxhash_rust::xxh3::xxh3_64;

use super::{NAME_BYTES_MAX, Reading, truncated};
use crate::{
    events::{self, EventLog, MeshEvent},
    report::{
        findings::list,
        history::{Mark, MarkKind, NodeMark},
        is_internal,
    },
};

/// Maximum marks. The oldest one is evicted, but deaths go last.
const MARKS_MAX: usize = 192;
/// Maximum services of a node for which its marks are shown.
const SERVICES_MAX: usize = 64;
/// Maximum services whose versions are followed.
const VERSIONS_MAX: usize = 1024;

#[derive(Default)]
pub(super) struct Marks {
    /// Oldest first.
    marks: VecDeque<Seen>,
    /// For each service, the incarnation and version of the instance that started last. Names and versions are hashed.
    versions: BTreeMap<u64, (u64, u64)>,
    /// The sequence number of the last event that was read.
    last_event: u64,
}

pub(super) struct Seen {
    pub(super) at_ms: u64,
    kind: MarkKind,
    pub(super) node: Box<str>,
    /// Tells apart the marks of one kind, and is the same on all nodes that see this one.
    id: u64,
    /// The hashed names of the affected services. `None` for all services.
    services: Option<Box<[u64]>>,
    text: Box<str>,
    /// Whether this is a death that counts towards a crash loop.
    is_crash: bool,
}

impl Marks {
    /// Marks a change of the directory. Nodes that started before the incarnation `since` were already there.
    pub(super) fn add_change(&mut self, change: &Change, since: u64, now_ms: u64) {
        match change {
            // A draining node was stopping on purpose.
            Change::Died(record) if record.state != NodeState::Draining => self.add_death(record, now_ms),
            Change::Died(record) | Change::Left(record) => {
                self.add_of(record, MarkKind::Left, "left", now_ms)
            }
            Change::Updated { before, after } if before.incarnation != after.incarnation => {
                if before.state != NodeState::Draining {
                    self.add_death(before, now_ms);
                }
                self.add_restart(after, before.services.iter().map(|it| hash(&it.name)).collect(), now_ms);
            }
            Change::Joined(record) => {
                let ended = self.marks.iter().rfind(|mark| mark.is_end_of(&record.name));
                if let Some(ended) = ended.filter(|ended| ended.id != id_of(record)) {
                    self.add_restart(record, ended.services.clone().unwrap_or_default().into(), now_ms);
                }
            }
            Change::Updated { .. } => {}
        }
        if let Change::Joined(record) | Change::Updated { after: record, .. } = change {
            self.add_rollouts(record, since, now_ms);
        }
    }

    fn add_death(&mut self, record: &NodeRecord, now_ms: u64) {
        let own = record.services.iter().filter(|service| !is_internal(service));
        let served = list(own.map(|service| service.name.as_str()));
        let what = if served.is_empty() { "died".to_owned() } else { format!("died; it served {served}") };
        self.add_of(record, MarkKind::Died, &what, now_ms);
    }

    /// The first record of a node has no services yet, so the mark uses the `services` of its last incarnation.
    fn add_restart(&mut self, record: &NodeRecord, mut services: Vec<u64>, now_ms: u64) {
        services.truncate(SERVICES_MAX);
        let seen = Seen::of(record, MarkKind::Restarted, "has restarted", now_ms);
        self.add(Seen { services: Some(services.into()), ..seen });
    }

    fn add_of(&mut self, record: &NodeRecord, kind: MarkKind, what: &str, now_ms: u64) {
        self.add(Seen::of(record, kind, what, now_ms));
    }

    /// Marks each service of `record` whose version has changed since the previous instance started.
    fn add_rollouts(&mut self, record: &NodeRecord, since: u64, now_ms: u64) {
        for service in record.services.iter().filter(|service| !is_internal(service)) {
            let (name, version) = (hash(&service.name), hash(&service.version));
            let known = self.versions.get(&name).copied();
            if known.map_or(self.versions.len() == VERSIONS_MAX, |(latest, _)| record.incarnation < latest) {
                continue;
            }
            self.versions.insert(name, (record.incarnation, version));
            if record.incarnation > since && known.is_some_and(|(_, before)| before != version) {
                let what = format!("runs the new version {} of {}", service.version, service.name);
                let seen = Seen::of(record, MarkKind::Rollout, &what, now_ms);
                self.add(Seen { id: seen.id ^ name, services: Some([name].into()), ..seen });
            }
        }
    }

    /// Marks the node's new events, if they are restarts or rollouts. `unix_ms` is `now_ms` by their clock.
    pub(super) fn add_events(&mut self, events: &EventLog, unix_ms: u64, now_ms: u64) {
        for happened in events.after(self.last_event, usize::MAX).events {
            self.last_event = happened.seq;
            let (event, node) = (&happened.event, happened.node.as_str());
            let (kind, id, service) = match event {
                MeshEvent::ServiceRestarted { service, .. } | MeshEvent::ServiceStopped { service, .. } => {
                    (MarkKind::ServiceFailed, hash(node) ^ happened.seq, Some(service))
                }
                MeshEvent::CanaryAdvanced { service, .. }
                | MeshEvent::CanaryPromoted { service, .. }
                | MeshEvent::CanaryAborted { service, .. } => {
                    (MarkKind::Rollout, hash(&event.to_string()), Some(service))
                }
                MeshEvent::PolicyChanged { number, .. } => (MarkKind::Policy, *number, None),
                _ => continue,
            };
            let text = if kind == MarkKind::ServiceFailed {
                format!("on {node}, {event}")
            } else {
                event.to_string()
            };
            self.add(Seen {
                at_ms: now_ms.saturating_sub(unix_ms.saturating_sub(happened.unix_ms)),
                kind,
                node: truncated(node, NAME_BYTES_MAX).into(),
                id,
                services: service.map(|service| [hash(service)].into()),
                text: events::why(text).into(),
                is_crash: false,
            });
        }
    }

    fn add(&mut self, new: Seen) {
        if self.marks.iter().any(|mark| (mark.kind, mark.id) == (new.kind, new.id)) {
            return;
        }
        if self.marks.len() == MARKS_MAX {
            self.marks.remove(self.marks.iter().position(|mark| mark.kind != MarkKind::Died).unwrap_or(0));
        }
        self.marks.push_back(new);
    }

    pub(super) fn expire(&mut self, oldest_ms: u64) {
        self.marks.retain(|mark| mark.at_ms >= oldest_ms);
    }

    pub(super) fn crashes(&self) -> impl Iterator<Item = &Seen> {
        self.marks.iter().filter(|mark| mark.is_crash)
    }

    pub(super) fn forget_crashes(&mut self, node: &str) {
        for mark in self.marks.iter_mut().filter(|mark| *mark.node == *node) {
            mark.is_crash = false;
        }
    }

    pub(super) fn read(&self, reading: Reading<'_>) -> Vec<NodeMark> {
        let wanted = reading.query.service.as_deref().map(hash);
        let is_wanted = |seen: &&Seen| {
            wanted.zip(seen.services.as_ref()).is_none_or(|(wanted, services)| services.contains(&wanted))
                && reading.unix_ms(seen.at_ms) >= reading.query.from_unix_ms
        };
        let mark = |seen: &Seen| {
            let (node, text) = (seen.node.to_string(), seen.text.to_string());
            NodeMark {
                id: seen.id,
                mark: Mark { unix_ms: reading.unix_ms(seen.at_ms), kind: seen.kind, node, text },
            }
        };
        self.marks.iter().filter(is_wanted).map(mark).collect()
    }
}

impl Seen {
    /// A mark about a node and all its services. `what` continues a sentence that starts with its name.
    fn of(record: &NodeRecord, kind: MarkKind, what: &str, at_ms: u64) -> Self {
        let services = record.services.iter().take(SERVICES_MAX).map(|service| hash(&service.name));
        Self {
            at_ms,
            kind,
            node: truncated(&record.name, NAME_BYTES_MAX).into(),
            id: id_of(record),
            services: Some(services.collect()),
            text: events::why(format_args!("{} {what}", record.name)).into(),
            // A node without services may be a script, which ends without a shutdown each time.
            is_crash: kind == MarkKind::Died && !record.services.is_empty(),
        }
    }

    fn is_end_of(&self, node: &str) -> bool {
        matches!(self.kind, MarkKind::Died | MarkKind::Left) && *self.node == *node
    }
}

/// Identifies one incarnation of a node.
fn id_of(record: &NodeRecord) -> u64 {
    hash(&record.name) ^ record.incarnation
}

fn hash(name: &str) -> u64 {
    xxh3_64(name.as_bytes())
}
