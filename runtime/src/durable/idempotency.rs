//! Idempotency keys: which calls are the same, and the stored form of their reply.
//!
//! A stored reply is the digest of the request, the status, and the body with its response metadata.

use std::time::Duration;

use bytes::Bytes;
use qmesh_transport::Role;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{entity::Entity, outbox::DELIVERY_ID, store::StoredReply};
use crate::{
    call::{Failure, IDEMPOTENCY_KEY, Reason},
    codec::Codec,
    service::{Context, RawReply},
    time::duration::millis,
    wire::{failure_code, frame::status, notes},
};

/// Maximum length of an idempotency key. A call with a longer one is *not executed*.
const IDEMPOTENCY_KEY_BYTES_MAX: usize = 256;
/// The metadata entry in which a node that passes a key on names the key's owner, in place of itself.
const IDEMPOTENCY_SCOPE: &str = "idempotency-scope";
/// How long the reply to a call with an idempotency key is stored.
const KEY_RETENTION: Duration = Duration::from_hours(24);
/// How long a call from an outbox is deduplicated. Its sender repeats it after an outage of any length.
const DELIVERY_RETENTION: Duration = Duration::from_hours(7 * 24);

/// The encoded form of a call.
pub(super) struct Request {
    pub(super) method: &'static str,
    pub(super) codec: Codec,
    pub(super) arguments: Box<[u8]>,
}

/// A call that takes effect at most once.
pub(super) struct Once {
    id: String,
    digest: u64,
    /// Whether the call comes from an outbox.
    pub(super) is_delivery: bool,
}

impl Once {
    /// Returns `None` if the call has no key.
    pub(super) fn of(cx: &Context, request: &Request) -> Result<Option<Self>, Failure> {
        // A delivery does not belong to a caller, because its entity may move to another node.
        let is_from_node = || cx.on_behalf_of().is_none() && cx.caller().role() == Role::Node;
        let delivery = cx.metadata().get(DELIVERY_ID).filter(|_| is_from_node());
        let Some(key) = delivery.or_else(|| cx.metadata().get(IDEMPOTENCY_KEY)) else { return Ok(None) };
        if !(1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&key.len()) {
            let detail = format!("an idempotency key must have 1 to {IDEMPOTENCY_KEY_BYTES_MAX} bytes");
            return Err(Failure::not_executed(Reason::BadArguments, detail));
        }
        let scope = cx
            .metadata()
            .get(IDEMPOTENCY_SCOPE)
            .filter(|scope| is_from_node() && scope.len() <= IDEMPOTENCY_KEY_BYTES_MAX);
        let id = match (delivery, scope) {
            (Some(_), _) => format!("outbox {key}"),
            (None, Some(scope)) => format!("for {scope} {key}"),
            (None, None) => format!("{} {key}", cx.on_behalf_of().unwrap_or_else(|| cx.caller())),
        };
        Ok(Some(Self { id, digest: request.digest(), is_delivery: delivery.is_some() }))
    }

    /// Returns the result of an earlier call with this key, and restores its response metadata.
    ///
    /// # Errors
    /// The earlier call was a different one, or the store failed.
    pub(super) async fn earlier(
        &self,
        entity: &Entity,
        cx: &Context,
    ) -> Result<Option<Result<RawReply, Failure>>, Failure> {
        let unstored = entity.inner.lock().unstored.get(&self.id).cloned();
        let stored = match unstored {
            Some(bytes) => Some(bytes),
            None => entity
                .service
                .table()?
                .reply(&entity.key, &self.id)
                .await
                .map_err(|why| entity.service.read_failed(&why))?,
        };
        let Some(stored) = stored else { return Ok(None) };
        let damaged = || Failure::unknown(Reason::BadReply, "the stored reply is damaged");
        let ([digest @ .., status], body) = stored.split_first_chunk::<9>().ok_or_else(damaged)?;
        if u64::from_le_bytes(*digest) != self.digest {
            let detail = "the idempotency key was used for another method, other arguments or another \
                          encoding; use a new key for each operation";
            return Err(Failure::key_reused(detail));
        }
        let mut result = RawReply::read(*status, stored.slice_ref(body)).map_err(|_malformed| damaged())?;
        if let Ok(RawReply { status, body }) = &mut result
            && *status & status::NOTED != 0
        {
            let metadata = notes::take(body)?;
            *status ^= status::NOTED;
            if let Some(buffer) = cx.head().labels.response_metadata() {
                buffer.write(|written| *written = metadata);
            }
        }
        Ok(Some(result))
    }

    /// Encodes the result of the call. A one-way send has none.
    pub(super) fn store(
        self,
        result: Option<&Result<RawReply, Failure>>,
        cx: &Context,
        now: u64,
    ) -> StoredReply {
        let metadata = cx.head().labels.response_metadata().and_then(|buffer| buffer.copy());
        let (status, body): (u8, Bytes) = match (result, metadata) {
            (None, _) => (status::VALUE, Bytes::new()),
            (Some(Err(failure)), _) => (status::FAILURE, failure_code::encode(failure).into()),
            (Some(Ok(reply)), None) => (reply.status, reply.body.clone()),
            (Some(Ok(reply)), Some(it)) => (reply.status | status::NOTED, notes::put(it, &reply.body).into()),
        };
        let retention = if self.is_delivery { DELIVERY_RETENTION } else { KEY_RETENTION };
        let bytes = [&self.digest.to_le_bytes()[..], &[status], &body].concat().into();
        StoredReply { id: self.id, expires: now + millis(retention), bytes }
    }
}

impl Request {
    /// Ignores the order of map entries and white space, if JSON can represent the arguments.
    fn digest(&self) -> u64 {
        let seed = xxh3_64_with_seed(self.method.as_bytes(), xxh3_64(self.codec.name().as_bytes()));
        let canonical = self.codec.decode::<serde_json::Value>(&self.arguments).ok().map(|mut value| {
            value.sort_all_objects();
            value.to_string()
        });
        xxh3_64_with_seed(canonical.as_ref().map_or(&self.arguments, String::as_bytes), seed)
    }
}
