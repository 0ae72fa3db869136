//! Accepts messages into a mailbox. A receipt is returned only after the store has the message.

use std::{slice, sync::Arc, time::Duration};

use bytes::Bytes;
use qmesh::server::ClockReading;
use qmesh_store::encoding::append;

use crate::mailbox::{
    Change, MailboxError, Message, Receipt,
    access::Rights,
    entry::{Body, Entry, MessageState, append_sealed, checksum, encode_each, entity_of},
    instance::{Instance, unix_ms},
    instance_state::{Commit, InstanceState},
    limits::millis,
    mailbox_state::NewMessage,
    resend::FirstAttempt,
};

/// Maximum difference between a signature's timestamp and the instance's clock. Beyond it, the message is
/// rejected.
const SKEW_MAX: Duration = Duration::from_secs(300);
/// Estimated encoded size of an entry, and of a body without its payload, headers and signature. Used to
/// preallocate buffers.
const OVERHEAD_BYTES: usize = 160;

/// An accepted message that is waiting for the store before its receipt can be returned.
pub(super) struct Accepted {
    /// Resolves once the store has the message.
    commit: Commit,
    receipt: Receipt,
}

/// Validated messages from one sender to one mailbox.
struct Submission<'a> {
    mailbox: &'a str,
    messages: &'a [Message],
    /// The encoded body of each message.
    bodies: Vec<Bytes>,
    rights: &'a Rights,
    first_attempt: Option<FirstAttempt>,
}

/// The results of offering messages to a mailbox.
struct Admission {
    /// Whether each message was a duplicate.
    results: Vec<Result<bool, MailboxError>>,
    commit: Commit,
    /// Whether this instance accepted the messages as the fallback for an unavailable owner.
    is_on_second_node: bool,
}

impl Instance {
    /// Accepts a valid message into memory, which fixes its order relative to later messages.
    pub(super) async fn accept(
        self: &Arc<Self>,
        message: Message,
        rights: &Rights,
        first_attempt: Option<FirstAttempt>,
    ) -> Result<Accepted, MailboxError> {
        let mailbox = &message.recipient;
        let mut submission = self.encode(mailbox, slice::from_ref(&message), rights)?;
        submission.first_attempt = first_attempt;
        // `Away` means that the owner is unavailable. The message may then go to a fallback instance, which
        // is called the second node.
        let admission =
            match self.with_mailbox(mailbox, |state| submission.store(state, self.now(), false)).await {
                Err(MailboxError::Away(owner)) if message.allows_second_node => {
                    self.with(|state| match state.members.second_node(mailbox) {
                        Some(second) if second == state.name => submission.store(state, self.now(), true),
                        Some(second) => Err(MailboxError::Elsewhere(second.to_owned())),
                        None => Err(MailboxError::Away(owner)),
                    })
                }
                admission => admission,
            };
        let Admission { mut results, commit, is_on_second_node } = admission?;
        let receipt = Receipt::of(message, self.node.name(), results.remove(0)?);
        Ok(Accepted { commit, receipt: Receipt { is_on_second_node, ..receipt } })
    }

    /// Stores one or more valid messages. Returns whether each was a duplicate.
    pub(super) async fn accept_many(
        self: &Arc<Self>,
        mailbox: &str,
        messages: &[Message],
        rights: &Rights,
    ) -> Result<Vec<Result<bool, MailboxError>>, MailboxError> {
        let mut submission = self.encode(mailbox, messages, rights)?;
        let admission =
            self.with_mailbox(mailbox, |state| submission.store(state, self.now(), false)).await?;
        admission.commit.wait().await.map(|_no_rows| admission.results)
    }

    fn encode<'a>(
        &self,
        mailbox: &'a str,
        messages: &'a [Message],
        rights: &'a Rights,
    ) -> Result<Submission<'a>, MailboxError> {
        let stored_ms = unix_ms(&self.node);
        let bodies = messages.iter().map(|message| Body {
            unix_ms: message.signature.as_ref().map_or(stored_ms, |signature| signature.unix_ms),
            message,
        });
        if bodies.clone().any(|body| body.unix_ms.abs_diff(stored_ms) > millis(SKEW_MAX)) {
            return Err(MailboxError::Invalid(format!(
                "the signature's timestamp differs by more than 5 min from the clock of {}",
                self.node.name()
            )));
        }
        let capacity = messages.iter().map(|message| message.bytes() + OVERHEAD_BYTES).sum();
        Ok(Submission {
            mailbox,
            messages,
            bodies: encode_each(bodies, capacity, append),
            rights,
            first_attempt: None,
        })
    }
}

impl Submission<'_> {
    fn store(
        &mut self,
        state: &mut InstanceState,
        now: ClockReading,
        is_on_second_node: bool,
    ) -> Result<Admission, MailboxError> {
        let Self { mailbox, messages, rights, .. } = *self;
        rights.check_send(mailbox, state.settings(mailbox))?;
        let disclose = |node_limit| rights.disclose_node_limit(node_limit);
        state.check_attached().map_err(disclose)?;
        if is_on_second_node {
            // Record that this instance holds rows of a mailbox that another instance owns.
            state.mark_stray(mailbox);
        }
        let (sender, default_ttl) = (Arc::from(rights.caller.as_str()), millis(state.limits.time_to_live));
        // In an entry, `at` is the time of acceptance, `ends` is the expiry time, and `fate` is the state.
        let entry = |(message, body): (&Message, &Bytes)| {
            let ttl = message.ttl_ms.unwrap_or(default_ttl);
            let due = message.delay_ms.map_or(0, |delay| now.unix_ms.saturating_add(delay));
            Entry {
                sender: Arc::clone(&sender),
                id: message.id.as_str().into(),
                key: message.key.as_deref().map(Arc::from),
                at: now.unix_ms,
                bytes: body.len() as u64,
                ttl,
                ends: now.unix_ms.max(due).saturating_add(ttl),
                due,
                attempts: 0,
                fate: MessageState::Live,
                unchecked: !rights.is_owner(),
                sum: checksum(body),
                damaged: false,
                alone: false,
                entity: entity_of(&sender, message),
            }
        };
        let entries = Vec::from_iter(messages.iter().zip(&self.bodies).map(entry));
        let changes = encode_each(entries.iter(), entries.len() * OVERHEAD_BYTES, append_sealed)
            .into_iter()
            .zip(std::mem::take(&mut self.bodies))
            .map(|(entry, body)| Change::Set { entry, body: Some(body) });
        let new_messages =
            entries.into_iter().zip(changes).map(|(entry, change)| NewMessage { entry, change });
        let in_window =
            self.first_attempt.map_or(Ok(()), |first| first.check_window(now.unix_ms, &state.limits));
        let results = state.accept(mailbox, new_messages.collect(), in_window, &disclose, now);
        let is_synced =
            messages.iter().zip(&results).any(|(message, result)| !message.is_buffered && result.is_ok());
        Ok(Admission { results, commit: state.confirm(mailbox, is_synced), is_on_second_node })
    }
}

impl Accepted {
    pub(super) async fn receipt(self) -> Result<Receipt, MailboxError> {
        self.commit.wait().await.map(|_no_rows| self.receipt)
    }
}
