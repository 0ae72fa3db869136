//! The senders and the receiver of one mailbox, and their observations.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeSet,
    time::Duration,
};

use futures_util::future::{join, join_all};
use qmesh_services::mailbox::{Delivery, MailboxError, Mailboxes, Message, Receive, Settings};
use tokio::time::sleep;

/// The delay between sends, and between fetches.
const INTERVAL: Duration = Duration::from_millis(1500);

/// The ordering key of all messages. Without a key, later messages could overtake a message whose delivery
/// was interrupted by a fault.
const KEY: &str = "in order";

/// One mailbox. Its messages are consecutive numbers.
#[derive(Debug)]
pub(super) struct Traffic {
    pub(super) name: String,
    /// All numbers below this one have a receipt.
    stored: Cell<u32>,
    /// All numbers below this one were delivered.
    delivered: Cell<u32>,
    acked: RefCell<BTreeSet<u32>>,
    pub(super) violations: RefCell<Vec<String>>,
}

impl Traffic {
    /// Creates a mailbox to which only its owner may send, and fills it with `backlog` messages of `bytes`
    /// bytes each.
    pub(super) async fn begin(name: String, owner: &Mailboxes, backlog: u32, bytes: usize) -> Self {
        owner.configure(&name, Settings::default().sender("node/shop")).await.expect("the mesh is healthy");
        for number in 0..backlog {
            let message = Message::to(&name, vec![0; bytes]).id(number.to_string()).key(KEY);
            owner.send(message).await.expect("the mesh is healthy");
        }
        let (stored, delivered) = (Cell::new(backlog), Cell::new(0));
        Self { name, stored, delivered, acked: RefCell::default(), violations: RefCell::default() }
    }

    /// Sends and receives forever. The `unauthorized` client also tries to send.
    pub(super) async fn run(&self, owner: &Mailboxes, unauthorized: &Mailboxes) {
        let send = async {
            loop {
                let next = self.stored.get();
                if owner.send(Message::to(&self.name, "").id(next.to_string()).key(KEY)).await.is_ok() {
                    self.stored.set(next + 1);
                }
                if next.is_multiple_of(4) && unauthorized.send(Message::to(&self.name, "")).await.is_ok() {
                    self.record_violation("has accepted a message that its settings forbid");
                }
                sleep(INTERVAL).await;
            }
        };
        let receive = async {
            loop {
                sleep(INTERVAL).await;
                // Faults can make this fail. The checks after each fault decide whether a failure was
                // allowed.
                let _failed = self.receive(owner).await;
            }
        };
        join(send, receive).await;
    }

    /// Fetches one batch of messages, and checks and acknowledges each. Returns whether the batch had any
    /// message.
    async fn receive(&self, owner: &Mailboxes) -> Result<bool, MailboxError> {
        let batch = owner.fetch(Receive::of(&self.name), Duration::ZERO).await?;
        let handle = async |delivery: Delivery| {
            let Ok(number) = delivery.id.parse::<u32>() else {
                self.record_violation("has delivered a message that its settings forbid");
                return delivery.ack().await.unwrap_or_default();
            };
            if number > self.delivered.get() {
                self.record_violation(&format!("has delivered {number} before {}", self.delivered.get()));
            }
            if self.acked.borrow().contains(&number) {
                self.record_violation(&format!("has delivered {number} after its acknowledgement"));
            }
            self.delivered.set(self.delivered.get().max(number + 1));
            if delivery.ack().await.is_ok() {
                self.acked.borrow_mut().insert(number);
            }
        };
        Ok(!join_all(batch.into_iter().map(handle)).await.is_empty())
    }

    /// Receives all remaining messages from a healthy mesh, and checks that none is missing.
    pub(super) async fn drain(&self, owner: &Mailboxes) {
        loop {
            match self.receive(owner).await {
                Ok(true) => {}
                Ok(false) => break,
                Err(error) => return self.record_violation(&format!("fails in a healthy mesh: {error}")),
            }
        }
        if self.delivered.get() < self.stored.get() {
            self.record_violation(&format!(
                "has delivered {} of {} messages",
                self.delivered.get(),
                self.stored.get()
            ));
        }
    }

    pub(super) fn record_violation(&self, what: &str) {
        self.violations.borrow_mut().push(format!("the mailbox {} {what}", self.name));
    }
}
