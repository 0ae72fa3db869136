//! The serving side of a call. A call arrives from a channel or a local caller and waits in the queue. The
//! service's actor then runs the method and sends the response.
//!
//! A service is defined as a [`Server`], which a node starts. Callers then reach it through an [`Endpoint`].

pub(crate) mod access;
mod actor;
mod batch;
mod blocking;
mod context;
pub(crate) mod contract;
mod counting;
mod deadlocks;
mod dependencies;
mod endpoint;
mod entities;
mod host;
mod inbox;
pub(crate) mod incoming;
mod keys;
mod lifecycle;
mod load;
mod methods;
mod raw;
mod replies;
mod revision;
mod server;
mod shard_commits;
mod state;
mod store_health;
mod store_status;
mod traced;

pub(crate) use access::withdrawal::Withdrawal;
pub use context::Context;
pub use contract::form::{Form, StreamForm, form, stream_form};
pub use contract::returns::{CallResult, Fallible, Forms, Plain, Returns};
pub use contract::streams::{Answers, FallibleStreaming, StreamForms, StreamResult, Streaming, Upload};
pub use contract::{Contract, Serve, misrouted};
pub use deadlocks::permits::HeldPermit;
pub use lifecycle::readiness::Readiness;
pub use lifecycle::warm_up::WarmUp;
pub use lifecycle::{Job, JobResult};
pub(crate) use raw::AnyReply;
#[cfg(feature = "run")]
pub use raw::has_placeholder_types;
pub use raw::{QueuedRawCall, RawCall, RawContract, RawServer, RawServerError, RawService};
pub use replies::notes::{ErrorProbe, StreamTrailers, explained};
pub use replies::reply::{Never, Reply, Responder};
pub use replies::stream_reply::{Ports, StreamReply};
pub use revision::ChangeSignal;
pub use server::Server;
pub use state::{Holder, Unshared};

pub(crate) use crate::contract::wrong_name;
pub(crate) use actor::{Mailbox, Recipient};
pub(crate) use batch::{BATCH, Batch, Envelope};
pub(crate) use context::{CallScope, Conditions, ServiceCore};
pub(crate) use contract::described::Described;
pub(crate) use contract::erased::{AnyCall, AnyContract};
pub(crate) use deadlocks::graph::WaitGraph;
pub(crate) use endpoint::Endpoint;
pub(crate) use entities::{ActivationStatus, Activations, OnQueued, Unsaved};
pub(crate) use host::Host;
pub(crate) use inbox::Inbox;
pub(crate) use incoming::argument_order::{ArgumentOrder, ArgumentOrders};
pub(crate) use incoming::layered::{LayeredSend, one_way_timed_out};
pub(crate) use incoming::streams_by_name::{LocalStreams, StreamsByName};
pub(crate) use keys::{Answered, Instance, Instances, KeyHost, Member};
pub(crate) use lifecycle::drain::{Drain, DrainCallGuard, DrainWorkGuard, ServedStream};
pub(crate) use lifecycle::{Lifecycle, NamedJob};
pub(crate) use load::commit_times::COMMIT_OPERATIONS_MAX;
pub(crate) use replies::acknowledgement::OneWays;
pub(crate) use replies::channel::Replies;
pub(crate) use replies::reply::{LocalAnswer, RawReply, Settled, put_reply_head};
pub(crate) use replies::stream_reply::{RawStreamReply, SettledStream};
pub(crate) use revision::{Revision, StateChanges};
pub(crate) use server::{AnyServer, Extension, MakeAround, ServiceStartError, SpawnableService};
pub use shard_commits::shard_of;
pub(crate) use store_health::StoreHealth;
pub(crate) use store_status::StoreStatus;
