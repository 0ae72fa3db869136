//! Mailboxes: durable queues that store each message until its recipient has handled it.
//!
//! One or more nodes serve [`MailboxService`]. Any node can send and receive through [`Mailboxes`]:
//!
//! ```
//! use qmesh::{Authority, MemoryNetwork, prelude::*};
//! use qmesh_services::mailbox::{Embedded, MailboxService, Mailboxes, Message};
//!
//! # #[tokio::main(flavor = "current_thread", start_paused = true)]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let folder = tempfile::tempdir()?;
//! let (identity, network) = (Identity::issued_by(&Authority::ephemeral("shop")?), MemoryNetwork::new(1));
//! let node = |name| Node::builder(name).identity(identity.clone()).memory(&network).seed(Address::memory("post"));
//! let service = MailboxService::new(Embedded::file(folder.path().join("mailboxes.db")));
//! let post = node("post").serve(service.server()).start().await?;
//! Mailboxes::new(&post).send(Message::to("billing", "invoice 7")).await?;
//!
//! // The mailbox `billing` belongs to the node of that name.
//! let billing = node("billing").start().await?;
//! let mut deliveries = Mailboxes::new(&billing).receive("billing").await?;
//! let delivery = deliveries.next().await?;
//! assert_eq!((delivery.sender.as_str(), &delivery.payload[..]), ("node/post", &b"invoice 7"[..]));
//! delivery.ack().await?;
//! # Ok(())
//! # }
//! ```

mod accept;
mod access;
pub mod backup;
mod bulk;
mod client;
mod cluster;
mod deliver;
mod entry;
mod error;
mod forward_step;
mod hand_over;
mod inspect;
mod instance;
mod instance_state;
mod lease;
mod leave;
mod limits;
mod mailbox_state;
mod members;
mod message;
pub(crate) mod messages;
mod names;
mod outbox;
mod partial;
mod parts;
mod recovery;
mod report;
mod resend;
mod service;
mod signature;
mod subscriptions;
mod trace;

use std::sync::Arc;

use bytes::Bytes;
use qmesh::{Context, Receiver};

pub use self::{
    access::{Acting, Settings},
    client::{Deliveries, Delivery, EntityCall, Mailboxes},
    error::MailboxError,
    lease::{Ending, Lease, Receive, Settlement},
    limits::Limits,
    members::{Meeting, Member, Standing},
    message::{Dead, DeadReason, Durability, Envelope, Message, PAYLOAD_BYTES_MAX, Receipt},
    outbox::Outbox,
    parts::{Assembler, Leased, Part, pieces},
    report::{MailboxRow, NodeReport},
    service::MailboxService,
    signature::Signature,
};
pub use crate::store::{Applied, Batch, Change, Embedded, Postgres, Row, RowKey, Seq, Store, StoreError};

/// The name of the service in the mesh.
pub const SERVICE: &str = "mailbox.Mailbox";
/// The file in a node's folder that records its mailbox store.
pub const STORE_RECORD: &str = "mailboxes.json";

/// The service behind [`Mailboxes`]. One instance owns each mailbox, and the other instances reply with
/// [`MailboxError::Elsewhere`].
#[qmesh::service(
    name = "mailbox.Mailbox",
    advice = "it is for nodes and `qmesh mailbox`; other programs call mailbox.Messages"
)]
pub trait Mailbox {
    /// Stores a message. Messages with the same sender and id are deduplicated for ten minutes.
    ///
    /// [`Mailboxes::send`] retries the call. The runtime does not, because it would report a rejected second
    /// attempt even though the first may have been stored.
    #[advice = r#"call /mailbox.Messages/Send with {"mailbox":"NAME","payload":{"text":"hello"}}"#]
    async fn send(
        &self,
        cx: &Context,
        message: Message,
        acting: Option<Acting>,
    ) -> Result<Receipt, MailboxError>;

    /// Like `send`, for up to 256 messages to one mailbox. Returns whether each message was a duplicate. The
    /// caller also needs permission to call `send`.
    #[advice = "call /mailbox.Messages/Send"]
    async fn send_many(
        &self,
        cx: &Context,
        messages: Arc<Vec<Message>>,
    ) -> Result<Vec<Result<bool, MailboxError>>, MailboxError>;

    /// Like `send`, for a payload that is too large for a call. The payload is streamed in [`pieces`].
    #[advice = "call /mailbox.Messages/Send"]
    async fn send_large(
        &self,
        cx: &Context,
        message: Message,
        acting: Option<Acting>,
        payload: Receiver<Bytes>,
    ) -> Result<Receipt, MailboxError>;

    /// Leases messages as they become ready, up to the receiver's prefetch limit. The stream completes when
    /// the mailbox moves or its node shuts down.
    #[advice = r#"call /mailbox.Messages/Fetch with {"mailbox":"NAME"}"#]
    async fn receive(
        &self,
        cx: &Context,
        request: Receive,
        receiver: u64,
    ) -> Result<Receiver<Part>, MailboxError>;

    /// Leases one batch. Waits up to `wait_ms` for its first message.
    #[advice = r#"call /mailbox.Messages/Fetch with {"mailbox":"NAME"}"#]
    async fn fetch(
        &self,
        cx: &Context,
        request: Receive,
        receiver: u64,
        wait_ms: u64,
    ) -> Result<Receiver<Part>, MailboxError>;

    /// Settles or renews leases. Returns whether each lease was still valid.
    #[advice = r#"call /mailbox.Messages/Ack, Release, Fail, Reject or Extend with {"lease":"LEASE"}"#]
    async fn settle(&self, mailbox: String, settlements: Vec<Settlement>) -> Result<Vec<bool>, MailboxError>;

    /// Closes a `receive` or `fetch`, and releases all its leases except those in `kept`.
    #[idempotent]
    #[advice = r#"call /mailbox.Messages/Ack, Release, Fail, Reject or Extend with {"lease":"LEASE"}"#]
    async fn close(&self, mailbox: String, receiver: u64, kept: Vec<Lease>) -> Result<(), MailboxError>;

    /// Returns the first messages without leasing them.
    async fn peek(&self, cx: &Context, mailbox: String, max: u32) -> Result<Receiver<Part>, MailboxError>;

    /// Deletes all messages, and returns their number.
    async fn purge(&self, cx: &Context, mailbox: String) -> Result<u64, MailboxError>;

    /// Requeues the dead letters of a mailbox, or only those with the given id, and returns their number.
    async fn retry(&self, cx: &Context, mailbox: String, id: Option<String>) -> Result<u64, MailboxError>;

    /// Returns the settings of a mailbox, after replacing them if new settings are given.
    #[idempotent]
    async fn configure(
        &self,
        cx: &Context,
        mailbox: String,
        settings: Option<Settings>,
    ) -> Result<Settings, MailboxError>;

    /// Returns the mailboxes of every instance.
    #[idempotent]
    async fn overview(&self) -> Vec<NodeReport>;

    /// Returns the mailboxes of this instance.
    #[idempotent]
    async fn report(&self) -> NodeReport;

    /// Removes an instance that is unavailable or has lost its store. Its mailboxes start empty on the other
    /// instances. If the instance returns with its file, its messages are merged into them.
    #[idempotent]
    async fn forget(&self, cx: &Context, node: String) -> Result<(), MailboxError>;

    /// Between instances: exchanges the list of members.
    #[idempotent]
    async fn meet(&self, cx: &Context, meeting: Meeting) -> Result<Meeting, MailboxError>;

    /// Between instances: asks this instance to hand a mailbox over to the caller. Resolves when the handover
    /// is complete.
    #[idempotent]
    async fn claim(&self, cx: &Context, meeting: Meeting, mailbox: String) -> Result<(), MailboxError>;

    /// Between instances: stores rows of a mailbox that this instance owns. An empty set of rows means that
    /// the caller has none left.
    async fn take(
        &self,
        cx: &Context,
        meeting: Meeting,
        mailbox: String,
        rows: Receiver<Bytes>,
    ) -> Result<(), MailboxError>;
}
