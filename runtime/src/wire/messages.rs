//! The Protobuf messages that open and control channels. No public type of the crate contains one
//! of them.

use prost::Message;

/// The version of the whole protocol. Peers with another version are refused.
pub(crate) const PROTOCOL: u32 = 1;

/// The first frame of a session, from both sides.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Hello {
    #[prost(uint32, tag = "1")]
    pub(crate) protocol: u32,
    #[prost(string, tag = "2")]
    pub(crate) mesh: String,
    #[prost(string, tag = "3")]
    pub(crate) name: String,
    /// Increases with every start of the node; 0 from a command line.
    #[prost(uint64, tag = "4")]
    pub(crate) incarnation: u64,
    #[prost(string, repeated, tag = "5")]
    pub(crate) codecs: Vec<String>,
    #[prost(string, repeated, tag = "6")]
    pub(crate) features: Vec<String>,
    /// Why the sender refuses the session; empty if it accepts.
    #[prost(string, tag = "7")]
    pub(crate) refused: String,
    /// Increases with every session that the sender dials between its start and its end; 0 if the
    /// sender did not dial, and from a command line.
    #[prost(uint64, tag = "8")]
    pub(crate) dial: u64,
    /// The latest session with the receiver that the sender has dialled and lost, by the number of its
    /// dial; 0 if there is none.
    #[prost(uint64, tag = "9")]
    pub(crate) lost: u64,
    /// The same of the sessions that the receiver has dialled.
    #[prost(uint64, tag = "10")]
    pub(crate) lost_of_receiver: u64,
}

/// All messages on the control channel after the `Hello`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Control {
    #[prost(oneof = "control::Kind", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 12, 13")]
    pub(crate) kind: Option<control::Kind>,
}

pub(crate) mod control {
    #[derive(Clone, PartialEq, prost::Oneof)]
    pub(crate) enum Kind {
        /// Asks for a `Pong` with the same number.
        #[prost(uint64, tag = "1")]
        Ping(u64),
        #[prost(uint64, tag = "2")]
        Pong(u64),
        /// The sender drains: the peer must open no further channels.
        #[prost(bool, tag = "3")]
        GoAway(bool),
        #[prost(message, tag = "4")]
        Request(super::Request),
        #[prost(message, tag = "5")]
        Response(super::Response),
        #[prost(message, tag = "6")]
        Revocations(super::Revocations),
        /// False: the sender does not need the session, and offers to end it. True: the sender agrees
        /// to the peer's offer, and begins nothing more on the session.
        #[prost(bool, tag = "7")]
        Rest(bool),
        #[prost(message, tag = "8")]
        Ended(super::Ended),
        /// The sender reports what it consumes of streams. Together they may exceed their own windows by
        /// this many bytes.
        #[prost(uint64, tag = "9")]
        StreamBudget(u64),
        #[prost(message, tag = "10")]
        Consumed(super::Consumed),
        /// The address from which the sender gets the receiver's packets.
        #[prost(string, tag = "12")]
        Observed(String),
        #[prost(message, tag = "13")]
        Rendezvous(super::Rendezvous),
    }
}

/// The sender, or a peer that told the sender, has lost its session with a node. The receiver checks
/// for itself whether the node has ended.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Ended {
    /// The 16 bytes of the id of the node.
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) node: Vec<u8>,
    #[prost(uint64, tag = "2")]
    pub(crate) incarnation: u64,
}

/// A step of hole punching, which other members pass on.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Rendezvous {
    /// The 16 bytes of the id of the node that has made the message.
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) from: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub(crate) to: Vec<u8>,
    #[prost(enumeration = "Step", tag = "3")]
    pub(crate) step: i32,
    /// Where the peers of `from` see it.
    #[prost(string, repeated, tag = "4")]
    pub(crate) addresses: Vec<String>,
    /// A random number, which is the same in all copies of the message.
    #[prost(fixed64, tag = "5")]
    pub(crate) number: u64,
    /// How many members in a row may still pass the message on.
    #[prost(uint32, tag = "6")]
    pub(crate) hops: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub(crate) enum Step {
    Unspecified = 0,
    Ask = 1,
    Ready = 2,
    Dialling = 3,
}

/// Asks a relay for a channel to another node.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Relay {
    /// The 16 bytes of the id of that node.
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) node: Vec<u8>,
}

/// The newest lists of revoked certificates that the sender has. A node that has an older one asks
/// for the list.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Revocations {
    #[prost(message, repeated, tag = "1")]
    pub(crate) lists: Vec<ListNumber>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct ListNumber {
    /// The 16 bytes of the id of the authority's key.
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) authority: Vec<u8>,
    #[prost(uint64, tag = "2")]
    pub(crate) number: u64,
    /// Whether the sender has a newer list of this authority, too, which lacks some of the revocations in
    /// this one. The newest list comes last.
    #[prost(bool, tag = "3")]
    pub(crate) is_older: bool,
}

/// How many bytes of a stream the sender has consumed, counted from the end of the call or its reply.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Consumed {
    #[prost(uint64, tag = "1")]
    pub(crate) channel: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) bytes: u64,
}

/// A question of a command line.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Request {
    #[prost(uint64, tag = "1")]
    pub(crate) id: u64,
    /// JSON of a [`Query`](crate::control::Query).
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) query: bytes::Bytes,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Response {
    #[prost(uint64, tag = "1")]
    pub(crate) id: u64,
    /// JSON of the answer.
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) answer: bytes::Bytes,
}

/// Opens a call channel.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Open {
    #[prost(string, tag = "1")]
    pub(crate) service: String,
    #[prost(string, tag = "2")]
    pub(crate) codec: String,
    /// The methods that the caller wants to use. If empty, the service describes all of its
    /// methods.
    #[prost(message, repeated, tag = "3")]
    pub(crate) methods: Vec<OpenMethod>,
    /// How long the node may look for an endpoint, if a command line asks; 0 between nodes.
    #[prost(uint64, tag = "4")]
    pub(crate) patience_ms: u64,
    /// The command line for which the caller calls.
    #[prost(message, optional, tag = "5")]
    pub(crate) guest: Option<DelegatedCaller>,
    /// Whether the service may send further [`Opened`] frames when the caller's rights change. Only
    /// their field `forbidden` counts.
    #[prost(bool, tag = "6")]
    pub(crate) takes_news: bool,
    /// Set if the caller calls by a reference: the life of the node that the reference means.
    #[prost(uint64, optional, tag = "7")]
    pub(crate) incarnation: Option<u64>,
    /// The 16 bytes of the id of the callback that the reference means; empty for a service.
    #[prost(bytes = "vec", tag = "8")]
    pub(crate) callback: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct OpenMethod {
    #[prost(string, tag = "1")]
    pub(crate) name: String,
    /// The signature that the caller expects. Empty from tools, which accept any signature.
    #[prost(string, tag = "2")]
    pub(crate) signature: String,
}

/// The service's answer, with one entry for each method that the caller asked for, in the same
/// order. The place in this list is the method's number on the channel.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Opened {
    #[prost(message, repeated, tag = "1")]
    pub(crate) methods: Vec<OpenedMethod>,
    /// How many one-way sends may be unacknowledged.
    #[prost(uint64, tag = "2")]
    pub(crate) one_way_window: u64,
    /// How many calls may be unanswered.
    #[prost(uint64, tag = "3")]
    pub(crate) calls_max: u64,
    /// The largest arguments in bytes.
    #[prost(uint64, tag = "4")]
    pub(crate) message_bytes_max: u64,
    /// The largest metadata of a call in bytes: keys and values.
    #[prost(uint64, tag = "5")]
    pub(crate) metadata_bytes_max: u64,
    /// In a further `Opened` frame: the endpoint has ended, so the caller begins no more calls on the channel.
    #[prost(bool, tag = "6")]
    pub(crate) has_ended: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct OpenedMethod {
    /// Why the method cannot be called; empty if it can.
    #[prost(string, tag = "1")]
    pub(crate) refused: String,
    #[prost(bool, tag = "2")]
    pub(crate) unknown: bool,
    #[prost(bool, tag = "3")]
    pub(crate) one_way: bool,
    #[prost(bool, tag = "4")]
    pub(crate) idempotent: bool,
    /// Whether the caller sends a stream.
    #[prost(bool, tag = "5")]
    pub(crate) upload: bool,
    /// Whether the service sends a stream.
    #[prost(bool, tag = "6")]
    pub(crate) download: bool,
    /// The name; empty if the caller asked for this method by name.
    #[prost(string, tag = "7")]
    pub(crate) name: String,
    /// The signature; empty if the caller asked for this method by name.
    #[prost(string, tag = "8")]
    pub(crate) signature: String,
    /// Why the caller may not use this one-way method; empty if it may. For other methods, the
    /// reply of a call says so.
    #[prost(string, tag = "9")]
    pub(crate) forbidden: String,
}

/// The parts of a call that usually have their default value. Absent fields mean the default.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct CallHead {
    /// How many levels of nested calls may follow below this one.
    #[prost(uint32, optional, tag = "1")]
    pub(crate) hops: Option<u32>,
    /// How many retries the handler and all calls below it may make.
    #[prost(uint32, optional, tag = "2")]
    pub(crate) retries: Option<u32>,
    #[prost(btree_map = "string, string", tag = "3")]
    pub(crate) metadata: std::collections::BTreeMap<String, String>,
    /// The ids of a trace and a span, and the flags, as in W3C's `traceparent`. Empty if the call
    /// is not traced.
    #[prost(bytes = "vec", optional, tag = "4")]
    pub(crate) trace: Option<Vec<u8>>,
    /// W3C's `tracestate`.
    #[prost(string, tag = "5")]
    pub(crate) tracestate: String,
    #[prost(message, repeated, tag = "6")]
    pub(crate) baggage: Vec<BaggageEntry>,
    /// The place of the call in a trace that the nodes keep in their own memory: the ids of that trace
    /// and of the span above the call. If absent, the nodes keep the trace of field 4, if it is recorded.
    #[prost(bytes = "vec", optional, tag = "7")]
    pub(crate) kept: Option<Vec<u8>>,
    /// The key that the call is for.
    #[prost(string, optional, tag = "8")]
    pub(crate) key: Option<String>,
    /// Whether the reply may have [`WireNotes`].
    #[prost(bool, tag = "9")]
    pub(crate) takes_notes: bool,
    /// The address of the entity that makes this call for a key.
    #[prost(fixed64, optional, tag = "10")]
    pub(crate) entity: Option<u64>,
    /// What that entity runs: see [`EntityWork`](crate::call::waiter::EntityWork).
    #[prost(uint32, tag = "11")]
    pub(crate) entity_work: u32,
}

/// What a handler says beside its answer.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct WireNotes {
    /// The text of the service's own error.
    #[prost(string, optional, tag = "1")]
    pub(crate) text: Option<String>,
    /// The status code of gRPC that the error names; 0 if it names none.
    #[prost(uint32, tag = "2")]
    pub(crate) code: u32,
    #[prost(message, repeated, tag = "3")]
    pub(crate) headers: Vec<WireEntry>,
    #[prost(message, repeated, tag = "4")]
    pub(crate) trailers: Vec<WireEntry>,
}

/// A header or a trailer of an answer.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct WireEntry {
    #[prost(string, tag = "1")]
    pub(crate) key: String,
    #[prost(string, tag = "2")]
    pub(crate) value: String,
}

/// An entry of the W3C baggage.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct BaggageEntry {
    #[prost(string, tag = "1")]
    pub(crate) key: String,
    #[prost(string, tag = "2")]
    pub(crate) value: String,
    #[prost(string, tag = "3")]
    pub(crate) properties: String,
}

/// Asks an instance of a service to let a key go, since the sender owns the key now.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Claim {
    #[prost(string, tag = "1")]
    pub(crate) service: String,
    #[prost(string, tag = "2")]
    pub(crate) key: String,
    /// The latest epoch that the sender has heard of.
    #[prost(uint64, tag = "3")]
    pub(crate) epoch: u64,
    /// The instances of the service, as the sender knows them: see [`key::view`](crate::call::key::view).
    #[prost(fixed64, tag = "4")]
    pub(crate) view: u64,
}

/// The answer, when the last call for the key has ended.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Yielded {
    /// Whether the instance has the same view, and holds no key at all that belongs to another one.
    #[prost(bool, tag = "1")]
    pub(crate) is_clear: bool,
    /// The latest epoch that the instance has heard of.
    #[prost(uint64, tag = "2")]
    pub(crate) epoch: u64,
}

/// A command line, as the node that it is connected to identifies it.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct DelegatedCaller {
    /// The 16 bytes of its id.
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) id: Vec<u8>,
    #[prost(string, tag = "2")]
    pub(crate) name: String,
}

/// Why a channel was not opened, or why a call failed. [`crate::wire::failure_code`] has the
/// numbers.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct WireFailure {
    #[prost(uint32, tag = "1")]
    pub(crate) outcome: u32,
    #[prost(uint32, tag = "2")]
    pub(crate) reason: u32,
    #[prost(string, tag = "3")]
    pub(crate) detail: String,
    /// The status code of gRPC with which a sender ends its stream; 0 if there is none.
    #[prost(uint32, tag = "4")]
    pub(crate) code: u32,
}

#[cfg(test)]
mod tests;
