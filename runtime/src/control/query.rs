//! The questions that command lines ask a node over the control channel, and that nodes ask each
//! other, and their answers. Both travel as JSON.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{
    call::Failure,
    codec::Json,
    description::Description,
    events::Happened,
    node::diagnostics::dead_nodes::DeadNode,
    report::{
        About, MethodInfo, NodeInfo, ServiceInfo, SpanInfo, Tap, TapQuestion, TraceFilter, TraceInfo, Traffic,
    },
    supervisor::ActorInfo,
};

/// A question.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Query {
    Nodes,
    Services,
    Tree,
    About,
    /// As `About`, after the node has pinged its peers.
    Probe,
    /// The dead nodes that the node remembers. A node asks this when it starts.
    Dead,
    /// Makes the node forget the dead node of this name.
    Forget {
        node: String,
    },
    /// Events after a number, the oldest first. If there is none yet, the answer waits for one.
    Events {
        /// The number of the last event that was read. 0 for all events that are kept.
        after: u64,
        /// The same by node name, for a question to several nodes.
        #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
        after_of: BTreeMap<String, u64>,
        max: u32,
        #[serde(default)]
        wait_ms: u64,
    },
    Methods {
        service: String,
        timeout_ms: u64,
    },
    /// The description of a service. A node asks another one about that node's own endpoint. For a
    /// command line, the node finds an endpoint, and waits up to `timeout_ms` for one.
    Describe {
        service: String,
        #[serde(default)]
        timeout_ms: u64,
    },
    Call {
        service: String,
        method: String,
        arguments: Json,
        timeout_ms: u64,
        /// The head that the call would have on a channel. It carries the trace.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        head: Vec<u8>,
        /// Set by a page of the console that repeats the call to stay up to date: calls with the same
        /// value go to the same endpoint, and their traces are not kept.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        poll: Option<String>,
    },
    Traffic,
    Tap(TapQuestion),
    /// Whether a run of a service has ended. While the run goes on, the answer waits.
    Life(LifeQuestion),
    /// The revision of a service. While it is the one that was seen, the answer waits.
    Revision(RevisionQuestion),
    /// The calls that the node keeps, the latest first.
    Traces(TraceFilter),
    /// The spans of all traces whose id begins with this.
    Trace {
        trace: String,
    },
    /// The lists of revoked certificates that the node has.
    Revocations,
    /// A new list of revoked certificates, which the node verifies and spreads.
    Revoke {
        list: String,
    },
    /// The certificate for a new host that was invited: an encoded
    /// [`JoinRequest`](qmesh_transport::JoinRequest). Only nodes ask this.
    Admit {
        request: Vec<u8>,
    },
    /// A new certificate for the node that asks.
    Renew,
    /// A new certificate in place of one that has expired: the node's certificates as DER, its own
    /// first. Only nodes ask this.
    Return {
        certificates: Vec<Vec<u8>>,
    },
    /// A new certificate for the authority on the host of the node that asks, which is below the mesh's:
    /// the present one as PEM. Only nodes ask this.
    Extend {
        certificate: String,
    },
    /// A question for another node, which the connected node passes on. The other node refuses
    /// questions that only a command line may ask.
    Of {
        /// The name or id of the other node.
        node: String,
        query: Box<Self>,
    },
    /// A question for each node of the mesh.
    Everywhere {
        query: Box<Self>,
    },
}

impl Query {
    /// Whether only nodes ask each other this: the asked node issues a certificate.
    pub(crate) const fn is_for_certificate(&self) -> bool {
        matches!(self, Self::Admit { .. } | Self::Renew | Self::Return { .. } | Self::Extend { .. })
    }

    /// How long the answer may wait for something to report.
    pub(crate) fn patience(&self) -> Duration {
        let wait_ms = match self {
            Self::Events { wait_ms, .. } => *wait_ms,
            Self::Tap(asked) => asked.wait_ms,
            Self::Life(asked) => asked.wait_ms,
            Self::Revision(asked) => asked.wait_ms,
            _ => 0,
        };
        Duration::from_millis(wait_ms).min(WAIT_MAX)
    }

    /// The question for all nodes as it is sent to one of them. Values by node are found under the
    /// full name of the node, or under its plain name if no other node has the same.
    pub(crate) fn of_node(&self, name: Option<&str>, full_name: &str) -> Self {
        let read = |after: u64, after_of: &BTreeMap<String, u64>| {
            let read = |name| after_of.get(name).copied();
            read(full_name).max(name.and_then(read)).unwrap_or(after)
        };
        match self {
            Self::Events { after, after_of, max, wait_ms } => Self::Events {
                after: read(*after, after_of),
                after_of: BTreeMap::new(),
                max: *max,
                wait_ms: *wait_ms,
            },
            Self::Tap(asked) => Self::Tap(TapQuestion {
                service: asked.service.clone(),
                after: read(asked.after, &asked.after_of),
                after_of: BTreeMap::new(),
                ..*asked
            }),
            other => other.clone(),
        }
    }
}

/// Asks about a run of a service: the time from its start, or restart, to its next failure.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LifeQuestion {
    pub(crate) service: String,
    /// The incarnation of the node that is meant.
    pub(crate) incarnation: u64,
    /// The key of an entity, whose lives are its runs. No effect if the service has no entities.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) key: Option<String>,
    /// The 16 bytes of the id of a callback, which is meant instead of a service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) callback: Option<[u8; 16]>,
    /// The number of the run. Without it, the answer tells the number of the current run at once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) run: Option<u64>,
    #[serde(default)]
    pub(crate) wait_ms: u64,
}

/// Asks for the revision of a service: a number that differs after each change of its state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RevisionQuestion {
    pub(crate) service: String,
    /// The incarnation of the node that is meant.
    pub(crate) incarnation: u64,
    /// The revision of the last answer. Without it, the answer comes at once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) seen: Option<u64>,
    #[serde(default)]
    pub(crate) wait_ms: u64,
}

/// What became of a run of a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "snake_case")]
pub(crate) enum RunState {
    /// The service runs, and this is the number of its run.
    Runs { run: u64 },
    /// The run has ended with a failure, and the state is lost.
    Failed { why: String },
    /// The entity has run its last job, and is gone.
    PutAway,
    /// The node has restarted.
    Replaced,
    /// The node does not serve it, or has no such entity.
    NotServed,
    /// An answer of a later version.
    #[serde(other)]
    Unknown,
}

/// Maximum duration of a long poll for events. After it, the reply is empty and the client polls again.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// An answer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Answer {
    Nodes(Vec<NodeInfo>),
    Services(Vec<ServiceInfo>),
    Tree(Vec<ActorInfo>),
    About(Box<About>),
    Dead(Vec<DeadNode>),
    /// Whether the node remembered the dead node that it was to forget.
    Forgotten(bool),
    Events {
        events: Vec<Happened>,
        /// How many events there were between the last one that was read and these.
        missed: u64,
    },
    Methods(Vec<MethodInfo>),
    Traces(Vec<TraceInfo>),
    Spans(Vec<SpanInfo>),
    Value(Json),
    ServiceError(Json),
    Traffic(Traffic),
    Tapped(Tap),
    Life(RunState),
    Description(Box<Description>),
    Revision(u64),
    Revocations(Vec<String>),
    Failed(Failure),
    /// A certificate as PEM, followed by any intermediate certificates.
    Certificate(String),
    /// Why there is no certificate: a sentence for people.
    NoCertificate {
        why: String,
        /// Whether another node may be able to issue it.
        ask_others: bool,
        /// Whether asking again may help.
        #[serde(default)]
        may_change: bool,
    },
    /// By node name. Nodes with the same name are listed by name and id.
    Everywhere(BTreeMap<String, Self>),
    /// The node did not understand the question.
    Unknown(String),
}

/// A call whose timeout is too long gets one day.
pub(crate) fn timeout(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds.min(24 * 60 * 60 * 1000))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_read_of_a_node_is_found_when_another_has_its_name() {
        let after_of = BTreeMap::from([("a".to_owned(), 5), ("a (1)".to_owned(), 7), ("b".to_owned(), 9)]);
        let query = Query::Events { after: 0, after_of, max: 10, wait_ms: 0 };
        let after = |name, full_name: &str| match query.of_node(name, full_name) {
            Query::Events { after, after_of, .. } if after_of.is_empty() => after,
            other => panic!("{other:?}"),
        };
        assert_eq!(after(Some("b"), "b (2)"), 9, "it is the only one of its name");
        assert_eq!(after(None, "b (2)"), 0, "`b` may have been another one");
        assert_eq!((after(None, "a (1)"), after(Some("a"), "a (1)")), (7, 7), "the later of both");
        assert_eq!(after(Some("c"), "c (3)"), 0);
    }
}
