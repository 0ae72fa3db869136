//! The serving side of a call: from the channel, or from a caller on this node, through the queue
//! to the actor that runs the service's methods, and back with the answer.
//!
//! A service begins as a [`Server`], which a node starts. Then its callers reach it by an
//! [`Endpoint`].

mod acknowledgement;
mod actor;
mod argument_order;
pub(crate) mod authorize;
mod batch;
mod call_table;
mod context;
mod contract;
mod described;
mod drain;
mod encoded_sends;
mod endpoint;
mod entities;
mod entity_waits;
mod form;
mod host;
mod inbox;
pub(crate) mod incoming_calls;
mod incoming_stream_call;
mod keys;
mod layered;
mod layered_calls;
mod lifecycle;
mod methods;
pub(crate) mod negotiate;
mod notes;
mod raw;
mod readiness;
mod replies;
mod reply;
mod returns;
mod revision;
pub(crate) mod rights;
mod server;
mod state;
mod stream_reply;
mod streams;
mod streams_by_name;
pub(crate) mod untyped;
mod vital;
mod warm_up;
mod withdrawal;

pub use context::Context;
pub use contract::{Contract, Serve, misrouted};
pub use form::{Form, StreamForm, form, stream_form};
pub use lifecycle::{Job, JobResult};
pub use notes::{ErrorProbe, explained};
pub use raw::{QueuedRawCall, RawCall, RawContract, RawServer, RawServerError, RawService};
pub use readiness::Readiness;
pub use reply::{Never, Reply, Responder};
pub use returns::{CallResult, Fallible, Forms, Plain, Returns};
pub use revision::ChangeSignal;
pub use server::Server;
pub use state::{Holder, Unshared};
pub use stream_reply::{Ports, StreamReply};
pub use streams::{Answers, FallibleStreaming, StreamForms, StreamResult, Streaming, Upload};
pub use warm_up::WarmUp;
pub(crate) use withdrawal::Withdrawal;

pub(crate) use crate::contract::wrong_name;
pub(crate) use acknowledgement::OneWays;
pub(crate) use actor::{Mailbox, Recipient};
pub(crate) use argument_order::{ArgumentOrder, ArgumentOrders};
pub(crate) use batch::{BATCH, Batch, Envelope};
pub(crate) use context::{CallScope, Conditions, ServiceCore};
pub(crate) use described::Described;
pub(crate) use drain::{Drain, DrainedCall, DrainedWork, ServedStream, counted};
pub(crate) use endpoint::{Endpoint, LocalEndpoint};
pub(crate) use entities::{Activations, LifeState, Unsaved};
pub(crate) use entity_waits::EntityWaits;
pub(crate) use host::Host;
pub(crate) use inbox::Inbox;
pub(crate) use keys::{Answered, Instance, Instances, KeyHost, Member};
pub(crate) use layered::{LayeredSend, one_way_timed_out};
pub(crate) use replies::Replies;
pub(crate) use reply::{LocalAnswer, RawReply, Settled, put_reply_head};
pub(crate) use revision::{Revision, StateChanges};
pub(crate) use server::{AnyServer, ServiceStartError, SpawnableService};
pub(crate) use stream_reply::{RawStreamReply, SettledStream};
pub(crate) use streams_by_name::{LocalStreams, StreamsByName};
