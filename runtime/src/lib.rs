//! Write a service as an actor, start a node, call any service by name from anywhere in the mesh.
//!
//! A trait is the contract, a struct is the service, and a node runs it. A client of the same trait calls it, on this node
//! or on any other:
//!
//! ```
//! use qmesh::{Authority, MemoryNetwork, prelude::*};
//!
//! #[qmesh::service(name = "guests.Book")]
//! pub trait Book {
//!     /// Adds a line and says how many there are.
//!     async fn sign(&mut self, cx: &Context, text: String) -> usize;
//!     /// All lines.
//!     #[idempotent]
//!     async fn lines(&self) -> Vec<String>;
//! }
//!
//! #[derive(Default)]
//! struct Guests(Vec<String>);
//!
//! impl Book for Guests {
//!     async fn sign(&mut self, cx: &Context, text: String) -> usize {
//!         self.0.push(format!("{}: {text}", cx.caller().name()));
//!         self.0.len()
//!     }
//!
//!     async fn lines(&self) -> Vec<String> {
//!         self.0.clone()
//!     }
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! // Two nodes in one process. Over a real network, leave `memory` out; for development,
//! // `Identity::dev("./.qmesh")` is all the identity that is needed.
//! let (identity, network) = (Identity::issued_by(&Authority::ephemeral("home")?), MemoryNetwork::new(1));
//! let desk = Node::builder("desk").identity(identity.clone()).memory(&network);
//! let desk = desk.serve(BookServer::new(Guests::default)).start().await?;
//! let door = Node::builder("door").identity(identity).memory(&network);
//! let door = door.seed(Address::memory("desk")).start().await?;
//!
//! let book: BookClient = door.client();
//! assert_eq!(book.sign("hello").await?, 1);
//! assert_eq!(book.lines().await?, ["door: hello"]);
//!
//! door.shutdown().await;
//! desk.shutdown().await;
//! # Ok(())
//! # }
//! ```
//!
//! # The main types
//!
//! - A [`Node`] is one member of a mesh. [`Node::builder`] sets its identity ([`Identity`]), its addresses, the nodes that
//!   it asks first ([`SeedSource`]), and its services. The node supervises everything that it runs; [`Node::tree`] shows it.
//! - A **contract** is a trait with the attribute [`macro@service`]. The attribute makes a server (`BookServer`), which
//!   takes a factory for the service's state, and a client (`BookClient`).
//! - A **service** is an actor with a bounded queue. A `&mut self` method runs alone; `&self` methods run at the same time.
//!   Calls begin in the order in which they were admitted. After a panic the factory makes a new state
//!   ([`RestartPolicy`]); the queue is kept.
//! - A [`Context`] tells a handler who calls, until when, and whether the caller still waits.
//! - A [`Call`] is a builder until it is awaited. It waits for an endpoint, chooses one by load, and is repeated if that is
//!   safe. Within one node the arguments are moved, not encoded.
//! - A **stream** ([`stream()`]) is a bounded sequence of items. A method can take a [`Receiver`], return one, or both.
//! - A client [by key](ServiceClient::by_key) calls the instance that owns the key. A service may have an entity for each
//!   key ([`Server::per_key`]): a state and a queue of its own.
//! - A [`Remote`] is a reference to one service, entity or [callback](Node::callback). It travels in messages.
//! - A [`Failure`] says what is known of the execution: its [`Outcome`] is *not sent*, *not executed* or *unknown*.
//! - The [`Directory`] is what this node knows of all others: immutable snapshots, and watches.
//! - [`Config`] has every setting and limit, with presets for one host, one network and many networks.
//! - [`Server::authorize`] and [`Rules`] decide who may call what. Without them, every member of the mesh may call
//!   everything.
//! - [`Node::events`] reports what happens: nodes that join and leave, restarted services, refused calls ([`MeshEvent`]).
//! - `qmesh::run` is `main` in a few lines: it reads the settings, starts the node and ends it on a signal.
//! - A [`ControlClient`] asks a node about the mesh without being a member of it.
//!
//! # Features
//!
//! Those above `run` are on by default. What needs a feature says so. A program that turns off what it does
//! not need builds sooner.
//!
//! | feature | without it |
//! |---|---|
//! | `node` | there is only what contracts name, for crates that hold contracts: the attribute, [`Failure`], [`CallError`], [`Remote`], and the names of clients, [`Context`], [`Sender`] and [`Receiver`] |
//! | `aws-lc` | take `ring` for the cryptography |
//! | `chitchat` | gossip is by pulses, and a mesh that gossips by chitchat refuses the node |
//! | `dns` | the system's resolver looks up the seeds' host names |
//! | `opentelemetry` | the program has no tracer and no meter for [`Telemetry`]; nodes keep traces and pass them on all the same |
//! | `mdns` | nodes do not find each other in the local network |
//! | `run` | the program has a `main` of its own |
//! | `telemetry` | traces and metrics leave the process only by a provider that the program has |
//! | `console` | there are no pages for a browser |
//! | `testing` | there is no module `testing` |
//! | `uuid`, `chrono`, `rust_decimal` | [`Describe`] does not know the types of that crate |
//!
//! # What qmesh does not do
//!
//! - It is not a broker: a call goes from node to node, and is stored nowhere.
//! - It does not promise *exactly once*: a call whose outcome is unknown may have run.
//! - It keeps no order between calls of a client that spreads them over several endpoints.
//! - It reads no environment variables, and installs no subscriber, no crypto provider and no signal handler, unless the
//!   program leaves that to `qmesh::run`.
//!
//! # The folders of this crate
//!
//! They are listed in the order in which a call travels. Each uses only those above it, and a test checks that.
//!
//! | folder | what is in it |
//! |---|---|
//! | `contract` | what contracts name: failures, and the proof that a type can travel |
//! | `config`, `random`, `time`, `task` | settings; random numbers that a seed can replay; rate limits and the clock; tasks |
//! | `call` | what a call is for both sides: metadata, streams, and what a handler's own calls inherit |
//! | `codec` | arguments and answers as bytes |
//! | `description` | a contract as data, for programs that were not compiled with it |
//! | `events`, `supervisor`, `report` | events of the mesh; restarts; what a node reports of itself, as plain data |
//! | `telemetry`, `layer` | traces and metrics; `tower` layers in front of either side |
//! | `wire` | the bytes of a channel, and the session that carries it |
//! | `service` | the serving side: contract, queue, actor, answers, who may call |
//! | `node` | one member of a mesh: its state, its peers and sessions, its shutdown |
//! | `client` | the calling side: which endpoint, which channel, whether to retry |
//! | `control`, `http`, `console` | questions about the mesh, from command lines and browsers |
//! | `builder`, `handle` | how a program starts a node, and its handle |
//! | `run` | `main` in a few lines: settings, signals, logs |
//! | `testing` | a whole mesh within `cargo test` |

// A contract in `fuzzing` names this crate as any other crate's does.
#[cfg(any(test, feature = "__fuzzing"))]
extern crate self as qmesh;

#[cfg(feature = "node")]
mod builder;
#[cfg(feature = "node")]
mod call;
#[cfg(feature = "node")]
mod client;
#[cfg(feature = "node")]
mod codec;
#[cfg(feature = "node")]
mod config;
#[cfg(feature = "console")]
mod console;
mod contract;
#[cfg(feature = "node")]
mod control;
#[cfg(feature = "node")]
pub mod description;
#[cfg(feature = "node")]
mod events;
#[cfg(any(test, feature = "__fuzzing"))]
#[doc(hidden)]
pub mod fuzzing;
#[cfg(test)]
mod golden;
#[cfg(feature = "node")]
mod handle;
#[cfg(any(feature = "console", feature = "telemetry"))]
mod http;
#[cfg(feature = "__instructions")]
#[doc(hidden)]
pub mod instructions;
#[cfg(feature = "node")]
mod layer;
#[cfg(feature = "node")]
mod node;
#[cfg(feature = "node")]
mod random;
#[cfg(feature = "node")]
mod report;
#[cfg(feature = "run")]
mod run;
#[cfg(feature = "node")]
mod service;
#[cfg(feature = "node")]
mod supervisor;
#[cfg(feature = "node")]
mod task;
#[cfg(feature = "node")]
mod telemetry;
#[cfg(feature = "testing")]
pub mod testing;
#[cfg(feature = "node")]
mod time;
#[cfg(feature = "node")]
mod wire;

pub use contract::{CallError, Code, ErrorCode, Failure, Outcome, ParseRemoteError, Reason, Remote, Status};
#[cfg(not(feature = "node"))]
pub use contract::{Context, Receiver, Sender};
pub use qmesh_macros::{Describe, service};
/// The library behind [`Describe`], for types that implement its `JsonSchema` by hand.
#[cfg(feature = "node")]
pub use schemars;

#[cfg(feature = "node")]
pub use crate::{
    builder::{NodeBuilder, StartError},
    call::{
        Caller, Metadata,
        notes::AnswerMetadataError,
        stream::{Receiver, Sender, TrySendError, stream},
    },
    client::{
        Call, Candidate, DynamicCall, DynamicClient, DynamicError, FromNode, Monitor, OneWay, ServiceClient,
        ServiceError, StreamAnswer, StreamCall,
    },
    codec::{AddedCodec, Codec, CodecError, CustomCodec, Json},
    config::{Config, ConfigError, Limits},
    control::client::{ControlClient, ControlError, EventsAnswer, StreamTimes},
    events::{Events, Happened, MeshEvent, Severity},
    handle::{Node, callback::Callback, node_ref::NodeRef},
    layer::{CallLayer, Next, Request, Response},
    node::{CallbackError, DataDirError},
    report::{
        About, ActorRow, Certainty, Deadlock, Diagnosis, Ejection, EndReason, Ended, FailingCalls, Finding,
        Flow, Latency, MethodInfo, Monitored, NodeInfo, RefusedInfo, ServiceInfo, ServiceLoad, SessionLoad,
        SpanInfo, Tap, TapRequest, Tapped, TraceFilter, TraceInfo, TraceRow, Traffic, UnreachableInfo,
        UnsavedEntities, Waiting, Waterfall, WaterfallRow, deadlocks, rates,
    },
    service::{
        ChangeSignal, Context, Job, JobResult, Readiness, Server, WarmUp,
        authorize::{Decision, RuleError, Rules, Verdict},
    },
    supervisor::{ActorInfo, ActorState, RestartPolicy},
    telemetry::{
        Sampling, Telemetry,
        counters::{Counts, OneWayCounts},
    },
    time::duration::HumanDuration,
};
#[cfg(feature = "console")]
pub use console::{Console, ConsoleError, OpenConsole};
#[cfg(feature = "mdns")]
pub use qmesh_discovery::Mdns;
#[cfg(feature = "node")]
pub use qmesh_discovery::{
    Change, Directory, NodeRecord, NodeState, Protocol as GossipProtocol, SeedError, SeedSource,
    ServiceRecord, Snapshot, Watch,
};
/// For the command line.
#[cfg(feature = "node")]
#[doc(hidden)]
pub use qmesh_transport::Utf8Reader;
#[cfg(feature = "node")]
pub use qmesh_transport::{
    Address, Authority, CertificateRefused, CongestionControl, Credentials, DialError, Identity,
    IdentityError, Invitation, InvitationError, IssueOptions, Issuer, JoinError, MemoryNetwork, NodeId,
    PeerIdentity, PrivateKey, Protocol, ProtocolError, QuicConfig, RevocationError, RevocationList,
    RevokedOwner, Role, Visitor, VisitorStream, Visitors,
};
#[cfg(feature = "websocket")]
pub use qmesh_transport::{HttpProxy, ParseProxyError, WebCertificate, WebConfig};
#[cfg(feature = "run")]
pub use run::{Program, ProgramError, ProgramResult, run, run_with};
#[cfg(feature = "telemetry")]
pub use telemetry::{Export, ExportError, Metrics, Unreadable};

/// Calls and services without a Rust contract, whose values are bytes in a codec: for gateways.
#[cfg(feature = "node")]
pub mod raw {
    pub use crate::{
        call::{
            notes::AnswerMetadata,
            raw::{OwnError, RawAnswer, RawBody, RawError},
        },
        client::{RawClient, RawRequest},
        handle::served::{ServeError, Served},
        service::{RawCall, RawContract, RawServer, RawServerError, RawService},
    };
}

/// Traces that began outside of the mesh, or that travel with a message.
#[cfg(feature = "node")]
pub mod trace {
    pub use crate::telemetry::{MessageOperation, MessageSpan, OperationType, TraceParent, Within, within};
}

/// Metrics of a service's own: see [`NodeRef::observe`].
#[cfg(feature = "opentelemetry")]
pub mod metrics {
    pub use crate::telemetry::observe::{Metric, MetricKind, Reading};
}

/// Ports for programs outside of the mesh, which speak protocols of their own.
#[cfg(feature = "node")]
pub mod outside {
    #[cfg(feature = "websocket")]
    pub use qmesh_transport::outside::WebConnector;
    pub use qmesh_transport::outside::{
        PortCertificate, PortTls, QuicArrival, QuicConnection, QuicEnd, QuicPort, QuicReader, QuicStream,
        QuicVisitor, QuicWriter, SecuredStream, accept_https, gopher_pipe,
    };
    #[cfg(feature = "websocket")]
    pub use qmesh_transport::outside::{WebSocket, WebSocketMessage};

    pub use crate::handle::drain_hold::DrainHold;
}

/// What most programs import: `use qmesh::prelude::*;`.
pub mod prelude {
    #[cfg(feature = "node")]
    pub use crate::{Address, Config, Identity, Node, ServiceClient};
    pub use crate::{CallError, Context, Describe, Failure, Outcome, Receiver, Sender};
    pub use serde::{Deserialize, Serialize};
}

/// What the command line `qmesh` shares with `qmesh::run`. Not for use by hand: it changes without
/// notice.
#[cfg(feature = "run")]
#[doc(hidden)]
pub mod __cli {
    pub use crate::run::{
        Exporting, args, console, health, hosting, identity, local_time, logs, parse, reload, rules,
        run_with_flags, settings, show, signals, terminal, with_causes, wrap,
    };
}

/// What `#[qmesh::service]` writes against. Not for use by hand: it changes without notice.
#[doc(hidden)]
pub mod __private {
    pub use crate::{
        __with_node as with_node, __without_node as without_node,
        contract::{Code, Failure, SyncUnlessAllMethodsTakeMutSelf, Travels, travels},
    };
    #[cfg(feature = "node")]
    pub use crate::{
        call::{Method, Parameter, stream::Receiver},
        client::{Call, Client, Make, OneWay, ServiceClient, StreamCall},
        codec::{BadArguments, Codec},
        description::{
            field::{Describable, describable},
            names::origin,
            outline::{MethodOutline, Outline, ProtobufFiles, probe},
        },
        handle::callback::HasClient,
        service::{
            Answers, CallResult, Context, Contract, Fallible, FallibleStreaming, Form, Forms, Holder, Never,
            Plain, Ports, Reply, Responder, Returns, Serve, Server, StreamForm, StreamForms, StreamReply,
            StreamResult, Streaming, Unshared, Upload, form, misrouted, stream_form,
        },
    };
    pub use qmesh_macros::discard;
    pub use serde;

    #[cfg(feature = "node")]
    pub use crate::service::{ErrorProbe, QueuedRawCall, explained};
    #[cfg(feature = "protobuf")]
    pub use {
        crate::contract::protobuf::{read_message, read_oneof, write_message},
        prost,
        qmesh_macros::protobuf_type,
    };
}

/// Keeps what `#[qmesh::service]` writes for clients and servers, if this crate has the feature `node`.
///
/// The attribute cannot ask for that: `cfg` in what it writes means the features of the crate that has
/// the contract.
#[cfg(feature = "node")]
#[doc(hidden)]
#[macro_export]
macro_rules! __with_node {
    ($($item:tt)*) => { $($item)* };
}
#[cfg(not(feature = "node"))]
#[doc(hidden)]
#[macro_export]
macro_rules! __with_node {
    ($($item:tt)*) => {};
}

/// Keeps what `#[qmesh::service]` writes instead, if this crate lacks the feature `node`.
#[cfg(not(feature = "node"))]
#[doc(hidden)]
#[macro_export]
macro_rules! __without_node {
    ($($item:tt)*) => { $($item)* };
}
#[cfg(feature = "node")]
#[doc(hidden)]
#[macro_export]
macro_rules! __without_node {
    ($($item:tt)*) => {};
}
