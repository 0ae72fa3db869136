//! The events of a mesh as a node sees them. Each event has a type, and one line in the log.

mod event_log;
mod follow;

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};

pub(crate) use event_log::EventLog;
pub use follow::Events;

use crate::time::duration::HumanDuration;

/// The target of the log lines.
pub(crate) const TARGET: &str = "qmesh::event";
/// The maximum length of a text in an event, in bytes. Some texts come from peers. Longer texts are
/// truncated.
const WHY_BYTES_MAX: usize = 512;
/// The maximum number of addresses of a node in an event. The rest are omitted.
const ADDRESSES_MAX: usize = 8;

/// An event, with the time and the node that saw it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Happened {
    /// The number of the event. It grows with each event of this node, also over its restarts.
    pub seq: u64,
    /// The time in milliseconds since 1970, by the clock of the node that saw the event.
    pub unix_ms: u64,
    /// The name of the node that saw the event.
    pub node: String,
    /// How many events of this kind were left out before this one, because there were too many at a
    /// time.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub left_out: u64,
    /// What happened.
    #[serde(flatten)]
    pub event: MeshEvent,
}

impl Happened {
    /// As JSON for people and programs: its fields, with its sentence as `text`, and its
    /// `severity`.
    pub fn described(&self) -> impl Serialize + '_ {
        #[derive(Serialize)]
        struct Described<'a> {
            #[serde(flatten)]
            happened: &'a Happened,
            text: String,
            severity: Severity,
        }
        Described { happened: self, text: self.event.to_string(), severity: self.event.severity() }
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "as serde wants it")]
const fn is_zero(count: &u64) -> bool {
    *count == 0
}

/// The severity of an event or of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Severity {
    /// Normal operation.
    Info,
    /// Somebody should look at it.
    Warning,
    /// Something is broken. A severity of a later version is read as this one.
    #[serde(other)]
    Error,
}

/// A value of an event in the form that `tracing` takes.
trait Logged {
    fn logged(&self) -> impl tracing::Value + '_;
}

/// Defines the events. Each has its level in the log, its name there and in JSON, its fields, and
/// its sentence for people.
macro_rules! mesh_events {
    ($(
        $(#[$about:meta])+
        $level:ident $name:literal
        $variant:ident { $($(#[$about_field:meta])+ $field:ident: $type:ty,)* } => $sentence:literal $(, $word:expr)?;
    )+) => {
        /// Something that happened in a mesh, as one node sees it. Its text form is a sentence for
        /// people.
        ///
        /// Peers are named as in their certificates. `why` is only for people.
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(tag = "event")]
        #[non_exhaustive]
        pub enum MeshEvent {
            $(
                $(#[$about])+
                #[serde(rename = $name)]
                $variant { $($(#[$about_field])+ $field: $type,)* },
            )+
            /// An event of a newer version of qmesh that this version does not know.
            #[serde(other, rename = "unknown")]
            Unknown,
        }

        impl MeshEvent {
            /// The names of all kinds, as [`kind`](Self::kind) returns them.
            pub const KINDS: &'static [&'static str] = &[$($name),+];

            /// The name in the log and in JSON: `joined`, `session_down`, …
            #[must_use]
            pub const fn kind(&self) -> &'static str {
                match self {
                    $(Self::$variant { .. } => $name,)+
                    Self::Unknown => "unknown",
                }
            }

            const fn level(&self) -> tracing::Level {
                match self {
                    $(Self::$variant { .. } => tracing::Level::$level,)+
                    Self::Unknown => tracing::Level::INFO,
                }
            }

            /// Writes the event to the log.
            fn log(&self, node: &str, left_out: Option<u64>) {
                match self {
                    $(Self::$variant { $($field),* } => tracing::event!(
                        target: TARGET, tracing::Level::$level, node, left_out, $($field = $field.logged(),)* $name
                    ),)+
                    Self::Unknown => {}
                }
            }
        }

        impl fmt::Display for MeshEvent {
            #[expect(unused_variables, reason = "not every field is in the sentence")]
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                match self {
                    $(Self::$variant { $($field),* } => write!(f, $sentence $(, $word)?),)+
                    Self::Unknown => f.write_str("an event that this version of qmesh does not know"),
                }
            }
        }
    };
}

mesh_events! {
    /// The node has started.
    INFO "started" Started {
        /// The version of qmesh.
        version: String,
        /// The incarnation of the node, which grows with each start.
        incarnation: u64,
        /// The addresses at which other nodes reach it.
        addresses: Vec<String>,
    } => "the node has started, with version {version}";

    /// The node shuts down gracefully. It drains first.
    INFO "stopping" Stopping {} => "the node stops";

    /// The node shuts down gracefully, and waits for running calls and streams.
    INFO "waiting" Waiting {
        /// What it waits for.
        what: String,
        /// The maximum time that it waits, in seconds.
        up_to_s: u64,
    } => "the node waits for {what}, up to {up_to_s} s";

    /// The tokio runtime in which the node was started has ended, so the node has ended, too.
    WARN "runtime_ended" RuntimeEnded {
        /// What to do about it.
        why: String,
    } => "the node has ended: {why}";

    /// A node has joined the mesh.
    INFO "joined" Joined {
        /// The node.
        peer: String,
        /// Its id.
        id: String,
        /// The addresses at which other nodes reach it, at most eight.
        addresses: Vec<String>,
    } => "{peer} joined";

    /// A node has restarted.
    INFO "restarted" Restarted {
        /// The node.
        peer: String,
        /// The incarnation of the node, which grows with each start.
        incarnation: u64,
    } => "{peer} has restarted";

    /// A node drains: it takes no new calls.
    INFO "draining" Draining {
        /// The node.
        peer: String,
    } => "{peer} drains";

    /// A node left gracefully.
    INFO "left" Left {
        /// The node.
        peer: String,
    } => "{peer} left";

    /// A node fell silent. It was killed, or cannot be heard.
    WARN "died" Died {
        /// The node.
        peer: String,
    } => "{peer} died: it does not answer any more";

    /// The session with a node was lost, while the directory still lists the node as alive. If
    /// gossip does not hear from it either, the node is dead.
    WARN "suspected" Suspected {
        /// The node.
        peer: String,
    } => "{peer} is suspected to be dead";

    /// A session with a node was established.
    INFO "session_up" SessionUp {
        /// The other node.
        peer: String,
        /// The path, such as `quic`, `tcp` or `relay`.
        path: String,
        /// Whether this node dialled the other one.
        dialled: bool,
    } => "session with {peer} up, over {path}";

    /// A session was replaced by another one with the same peer.
    INFO "session_replaced" SessionReplaced {
        /// The other node.
        peer: String,
        /// Why.
        why: String,
    } => "session with {peer} replaced: {why}";

    /// A session has ended.
    INFO "session_down" SessionDown {
        /// The other node.
        peer: String,
        /// Why.
        why: String,
    } => "session with {peer} down: {why}";

    /// A replaced session was closed although it was still in use, because its peer had too many of
    /// them.
    WARN "session_cut" SessionCut {
        /// The other node.
        peer: String,
    } => "the oldest replaced session with {peer} was cut, as there were too many";

    /// A live node cannot be dialled. Reported once per reason, until there is a session.
    WARN "unreachable" Unreachable {
        /// The node.
        peer: String,
        /// The addresses that were dialled, at most eight.
        addresses: Vec<String>,
        /// What went wrong.
        why: String,
    } => "{peer} cannot be reached: {why}";

    /// No node of the mesh answers at the address of a seed. Reported once per reason.
    WARN "seed_silent" SeedSilent {
        /// The address that was dialled.
        address: String,
        /// What went wrong.
        why: String,
    } => "no session with the seed {}", at(address, why);

    /// A seed answers again.
    INFO "seed_answers" SeedAnswers {
        /// The address that was dialled.
        address: String,
    } => "the seed {address} answers again";

    /// The node has no peer outside of its data directory, although its host has joined a mesh, or it knew
    /// such peers and they have not left.
    WARN "alone" Alone {
        /// For how long, in seconds.
        for_s: u64,
        /// The peers that fell silent, at most eight.
        missing: Vec<String>,
    } => "the node is alone: neither its seeds nor the peers that it knew answer";

    /// The node was alone, and has a peer again.
    INFO "rejoined" Rejoined {} => "the node has found its mesh again";

    /// The host has another IP address, and the node announces it.
    INFO "address_changed" AddressChanged {
        /// The addresses at which other nodes reach it now, at most eight.
        addresses: Vec<String>,
    } => "the node has new addresses: {}", addresses.join(", ");

    /// A peer sees this node at an address that the node does not announce, as behind a NAT.
    INFO "address_observed" AddressObserved {
        /// The peer.
        peer: String,
        /// The address.
        address: String,
    } => "{peer} sees this node at {address}";

    /// This node begins to carry a session of two others.
    INFO "relay_started" RelayStarted {
        /// The node that has dialled.
        from: String,
        /// The node that was dialled.
        to: String,
    } => "the node relays between {from} and {to}";

    /// A session that this node has carried has ended.
    INFO "relay_ended" RelayEnded {
        /// The node that has dialled.
        from: String,
        /// The node that was dialled.
        to: String,
    } => "a relayed session between {from} and {to} has ended";

    /// This node has refused to carry a session, since it carries as many as it may.
    WARN "relay_full" RelayFull {
        /// The node that has dialled.
        from: String,
        /// The node that was dialled.
        to: String,
    } => "the relay has no room for a session between {from} and {to}";

    /// A peer that dialled this node was refused, or gave up.
    WARN "peer_refused" PeerRefused {
        /// The address that it came from. It is not verified.
        address: String,
        /// Why.
        why: String,
    } => "no session with a peer: {}", at(address, why);

    /// The node closed a channel that a peer had opened, because of what the peer sent, or did not
    /// send.
    WARN "channel_broken" ChannelBroken {
        /// The peer.
        peer: String,
        /// What was wrong.
        why: String,
    } => "a channel of {peer} was closed: {why}";

    /// A service of this node warms up, and takes no calls yet.
    INFO "service_warming" ServiceWarming {
        /// The service.
        service: String,
    } => "{service} warms up";

    /// A service of this node takes calls.
    INFO "service_ready" ServiceReady {
        /// The service.
        service: String,
    } => "{service} takes calls";

    /// A job of a service of this node failed: one that runs at intervals, or the last one. The
    /// service keeps its state.
    WARN "job_failed" JobFailed {
        /// The service.
        service: String,
        /// The name of the job's function.
        job: String,
        /// Why it failed.
        why: String,
    } => "{service}: the job {job} failed: {why}";

    /// An entity of a service of this node failed and lost its state. Its next call makes a new one.
    WARN "entity_failed" EntityFailed {
        /// The service.
        service: String,
        /// The key of the entity.
        key: String,
        /// Why it failed.
        why: String,
    } => "{service}: the entity `{key}` failed: {why}";

    /// Another instance has run entities of this node while it presumed this node dead. They load their state again.
    WARN "entities_superseded" EntitiesSuperseded {
        /// The service.
        service: String,
        /// The node of the other instance.
        peer: String,
        /// How many entities reload.
        entities: u64,
    } => "{service}: {entities} entities have lived on {peer} meanwhile, and load their state again";

    /// A service of this node failed and was restarted with a new state.
    WARN "service_restarted" ServiceRestarted {
        /// The service.
        service: String,
        /// How often it was restarted, including this time.
        restarts: u64,
        /// Why it failed.
        why: String,
    } => "{service} was restarted: {why}";

    /// A service of this node failed more often than its restart policy allows, and was stopped.
    ERROR "service_stopped" ServiceStopped {
        /// The service.
        service: String,
        /// The last failure.
        why: String,
    } => "{service} failed too often and was given up: {why}";

    /// A part of the node itself failed and was restarted.
    WARN "actor_restarted" ActorRestarted {
        /// Its path in the supervision tree.
        actor: String,
        /// How often it was restarted, including this time.
        restarts: u64,
        /// Why it failed.
        why: String,
    } => "{actor} was restarted: {why}";

    /// A part of the node itself failed too often, and was stopped.
    ERROR "actor_stopped" ActorStopped {
        /// Its path in the supervision tree.
        actor: String,
        /// The last failure.
        why: String,
    } => "{actor} failed too often and was given up: {why}";

    /// A policy of a service of this node refused a call.
    WARN "call_refused" CallRefused {
        /// The service.
        service: String,
        /// The method.
        method: String,
        /// The caller: `node/NAME` or `client/NAME`.
        caller: String,
        /// The command line for which the caller called, according to the caller.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        guest: Option<String>,
    } => "{caller} may not call {service}/{method}";

    /// A service of this node refused a call, because its queue is full or the call would have
    /// waited too long.
    WARN "service_overloaded" ServiceOverloaded {
        /// The service.
        service: String,
        /// How many calls wait or run.
        depth: u64,
        /// How many calls may wait or run.
        capacity: u64,
        /// How long a call waits, in milliseconds.
        wait_ms: u64,
    } => "{service} refuses calls: {depth} of {capacity} places are taken, and a call waits for {}",
        HumanDuration(Duration::from_millis(*wait_ms));

    /// An instance fails this node's calls while other instances answer them. It gets only probes now.
    WARN "instance_ejected" InstanceEjected {
        /// The service.
        service: String,
        /// The node of the instance.
        peer: String,
        /// The last failure.
        why: String,
    } => "{service} on {peer} is ejected: {why}";

    /// An ejected instance has answered its probes, and gets calls again.
    INFO "instance_restored" InstanceRestored {
        /// The service.
        service: String,
        /// The node of the instance.
        peer: String,
    } => "{service} on {peer} answers again, and is no longer ejected";

    /// Something that a member announced by gossip was rejected.
    WARN "record_rejected" RecordRejected {
        /// The name of the member, or its id if the name is not known.
        from: String,
        /// What was wrong, as in `error.type` of the metric `qmesh.gossip.rejected`.
        reason: String,
    } => "an announcement of {from} was rejected: {reason}";

    /// Gossip ended and was restarted.
    WARN "gossip_restarted" GossipRestarted {
        /// Why it ended.
        why: String,
    } => "gossip was restarted: {why}";

    /// An authority of the mesh has revoked certificates. The node refuses them from now on.
    WARN "revoked" Revoked {
        /// The owners: `node/NAME` or `client/NAME`, at most eight.
        owners: Vec<String>,
    } => "the certificates of {} were revoked", owners.join(", ");

    /// The certificate of the node itself was revoked.
    ERROR "certificate_revoked" CertificateRevoked {} =>
        "the certificate of this node was revoked, and its peers refuse it: issue a new one";

    /// The node has a newer certificate.
    INFO "certificate_renewed" CertificateRenewed {
        /// When the new certificate expires, in seconds since 1970.
        expires: u64,
    } => "the certificate was renewed";

    /// The node's certificate expires soon, and nobody has renewed it.
    WARN "certificate_expires" CertificateExpires {
        /// When it expires, in seconds since 1970.
        expires: u64,
        /// The days that are left.
        days: u64,
    } => "the certificate ends in {days} days: issue a new one";

    /// This node has issued a certificate: to a new host that was invited, or to a node whose
    /// certificate has passed half of its life.
    INFO "certificate_issued" CertificateIssued {
        /// The owner: `node/NAME` or `client/NAME`.
        owner: String,
        /// Whether it replaces an older certificate of the same key.
        renewed: bool,
    } => "a certificate was issued to {owner}";

    /// A new host has asked for a certificate, and got none.
    WARN "newcomer_refused" NewcomerRefused {
        /// The address that it came from. It is not verified.
        address: String,
        /// Why.
        why: String,
    } => "a new host at {address} got no certificate: {why}";

    /// The certificate could not be renewed.
    WARN "certificate_not_renewed" CertificateNotRenewed {
        /// Why.
        why: String,
    } => "the certificate could not be renewed: {why}";
}

impl MeshEvent {
    /// The severity of the event.
    #[must_use]
    pub fn severity(&self) -> Severity {
        match self.level() {
            tracing::Level::ERROR => Severity::Error,
            tracing::Level::WARN => Severity::Warning,
            _ => Severity::Info,
        }
    }

    /// The other node that the event is about, if any.
    #[must_use]
    pub fn peer(&self) -> Option<&str> {
        match self {
            Self::Joined { peer, .. }
            | Self::Restarted { peer, .. }
            | Self::Draining { peer }
            | Self::Left { peer }
            | Self::Died { peer }
            | Self::Suspected { peer }
            | Self::SessionUp { peer, .. }
            | Self::SessionReplaced { peer, .. }
            | Self::SessionDown { peer, .. }
            | Self::SessionCut { peer }
            | Self::AddressObserved { peer, .. }
            | Self::Unreachable { peer, .. }
            | Self::InstanceEjected { peer, .. }
            | Self::InstanceRestored { peer, .. }
            | Self::ChannelBroken { peer, .. } => Some(peer),
            Self::RecordRejected { from, .. } => Some(from),
            Self::CallRefused { caller, .. } => caller.strip_prefix("node/"),
            _ => None,
        }
    }

    /// The service that the event is about, if any.
    #[must_use]
    pub fn service(&self) -> Option<&str> {
        match self {
            Self::ServiceWarming { service }
            | Self::ServiceReady { service }
            | Self::EntityFailed { service, .. }
            | Self::EntitiesSuperseded { service, .. }
            | Self::ServiceRestarted { service, .. }
            | Self::ServiceStopped { service, .. }
            | Self::ServiceOverloaded { service, .. }
            | Self::InstanceEjected { service, .. }
            | Self::InstanceRestored { service, .. }
            | Self::CallRefused { service, .. } => Some(service),
            _ => None,
        }
    }
}

/// Cuts a reason to the length that an event may have.
pub(crate) fn why(reason: impl fmt::Display) -> String {
    let mut reason = reason.to_string();
    reason.truncate(reason.floor_char_boundary(WHY_BYTES_MAX));
    reason
}

/// The reason with the address that it is about, which many reasons name themselves.
fn at(address: &str, why: &str) -> String {
    if why.contains(address) { why.to_owned() } else { format!("{address}: {why}") }
}

/// Cuts a list of addresses to the length that an event may have.
pub(crate) fn addresses(addresses: &[qmesh_transport::Address]) -> Vec<String> {
    addresses.iter().take(ADDRESSES_MAX).map(ToString::to_string).collect()
}

// === impl Logged ===

impl Logged for String {
    fn logged(&self) -> impl tracing::Value + '_ {
        self.as_str()
    }
}

impl Logged for Option<String> {
    fn logged(&self) -> impl tracing::Value + '_ {
        self.as_deref()
    }
}

impl Logged for Vec<String> {
    fn logged(&self) -> impl tracing::Value + '_ {
        tracing::field::debug(self)
    }
}

impl Logged for u64 {
    fn logged(&self) -> impl tracing::Value + '_ {
        *self
    }
}

impl Logged for bool {
    fn logged(&self) -> impl tracing::Value + '_ {
        *self
    }
}

#[cfg(test)]
mod tests;
