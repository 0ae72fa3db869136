//! Topics: publish a message once, and every subscriber in the mesh gets it. There is no broker.
//!
//! Each node that publishes or subscribes serves [`Topics::server`]:
//!
//! ```
//! use qmesh::{Authority, MemoryNetwork, prelude::*};
//! use qmesh_services::topics::{Item, Topics};
//!
//! # #[tokio::main(flavor = "current_thread", start_paused = true)]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let (identity, network) = (Identity::issued_by(&Authority::ephemeral("shop")?), MemoryNetwork::new(1));
//! let node = |name| Node::builder(name).identity(identity.clone()).memory(&network).seed(Address::memory("till"));
//! let (at_till, at_depot) = (Topics::new(), Topics::new());
//! let _till = node("till").serve(at_till.server()).start().await?;
//! let _depot = node("depot").serve(at_depot.server()).start().await?;
//!
//! let mut orders = at_depot.subscribe("orders.*.created").await?;
//! let published = at_till.publish("orders.eu.created", b"a pear").await?;
//! assert_eq!((published.nodes, published.subscribers), (1, 1));
//!
//! let Item::Message(order) = orders.next().await? else { panic!("nothing was missed") };
//! assert_eq!((order.topic(), &order.payload()[..]), ("orders.eu.created", &b"a pear"[..]));
//! # Ok(())
//! # }
//! ```

mod filters;
mod frames;
#[cfg(any(test, feature = "__fuzzing"))]
pub(crate) mod fuzzing;
mod groups;
mod hub;
mod inspect;
mod link;
mod message;
mod queue;
mod report;
mod service;
mod subscriber;
mod subscription;
mod table;
mod trace;
mod watches;

use bytes::Bytes;
use qmesh::{Code, Context, Describe, ErrorCode, Receiver};
use serde::{Deserialize, Serialize};

pub(crate) use self::{
    filters::{check_short_filter, check_topic, matches},
    hub::CONFIRMATION_MAX,
    message::{PAYLOAD_BYTES_MAX, Parts},
    subscriber::Sink,
};
pub use self::{
    hub::Topics,
    link::Interest,
    message::{Message, Publication},
    report::{NodeReport, SubscriberRow, TopicRow},
    subscription::{Item, Subscribe, Subscription, WhenSlow},
};
use crate::Content;

/// The name of the service in the mesh.
pub const SERVICE: &str = "topics.Topics";

/// The service behind [`Topics`]. Nodes use it to follow each other, and tools use it to publish and
/// subscribe.
#[qmesh::service(
    name = "topics.Topics",
    advice = "it is for nodes and `qmesh topic`; other programs call Publish and Subscribe"
)]
pub trait TopicExchange {
    /// Publishes a message at this node. With `retain`, the message is the last value of its topic.
    #[writes]
    async fn publish(
        &self,
        topic: String,
        payload: Content,
        headers: Option<Vec<Header>>,
        retain: Option<bool>,
    ) -> Result<Published, TopicError>;

    /// Subscribes at this node, for as long as the stream is read.
    async fn subscribe(&self, cx: &Context, request: Subscribe) -> Result<Receiver<Event>, TopicError>;

    /// Returns what has arrived since the last call with this `watch`. The first call subscribes, and the
    /// subscription ends ten seconds after the last call. For callers without streams.
    #[writes]
    async fn poll(&self, cx: &Context, watch: u64, filter: String) -> Result<Vec<Event>, TopicError>;

    /// Returns the topics and subscribers of every node.
    #[idempotent]
    async fn overview(&self, cx: &Context) -> Vec<NodeReport>;

    /// Returns the topics and subscribers of this node.
    #[idempotent]
    async fn report(&self, cx: &Context) -> NodeReport;

    /// Between nodes: receives the caller's subscriptions, and streams the matching messages that this node
    /// publishes. `run` changes when the caller restarts.
    async fn follow(
        &self,
        cx: &Context,
        run: u64,
        interest: Receiver<Vec<Interest>>,
    ) -> Result<Receiver<Bytes>, TopicError>;
}

/// The number of recipients of a message. A node counts once the message is queued on its session. If the
/// message is lost after that, its subscribers get [`Item::Missed`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, Describe)]
#[non_exhaustive]
pub struct Published {
    /// The nodes that get a copy, this one included.
    pub nodes: u32,
    /// The subscribers on these nodes. A queue group counts as one.
    pub subscribers: u32,
}

/// A header of a message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Describe)]
pub struct Header {
    /// Its name.
    pub name: String,
    /// Its value.
    pub value: String,
}

/// An event of a tool's subscription.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Describe)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    /// The subscription has started.
    Subscribed {
        /// See [`Subscription::unconfirmed`].
        unconfirmed: Vec<String>,
    },
    /// See [`Item::Message`].
    Message {
        /// The topic.
        topic: String,
        /// The node that published the message.
        publisher: String,
        /// The headers.
        headers: Vec<Header>,
        /// The payload.
        payload: Content,
    },
    /// See [`Item::Missed`].
    Missed(u64),
    /// See [`Item::Interrupted`].
    Interrupted(String),
}

/// An error from publishing or subscribing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize, Describe)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum TopicError {
    /// A name, a header or a size is not valid.
    #[error("{0}")]
    Invalid(String),
    /// A limit was reached.
    #[error("full: {0}")]
    Full(String),
    /// A blocking subscriber had no capacity in time, so no subscriber got the message. The string is the
    /// topic, and [`Topics::blocked_by`] identifies the subscriber. For a caller on another node, the
    /// subscriber follows the topic in parentheses.
    #[error("not published: a subscriber of `{0}` makes publishers wait, and its queue stayed full")]
    Blocked(String),
    /// The subscriber fell behind, and had asked to be closed in that case.
    #[error("the subscription has ended, since it did not keep up")]
    TooSlow,
    /// No node is running this [`Topics`]: the node is shutting down, or does not serve [`Topics::server`].
    /// A durable entity also gets this if its state cannot be stored, which fails its call.
    #[error("topics are not running on this node: it is shutting down, or does not serve `Topics::server`")]
    Stopped,
}

// === impl TopicError ===

impl ErrorCode for TopicError {
    fn code(&self) -> Code {
        match self {
            Self::Invalid(_) => Code::InvalidArgument,
            Self::Full(_) | Self::Blocked(_) | Self::TooSlow => Code::ResourceExhausted,
            Self::Stopped => Code::Unavailable,
        }
    }
}
