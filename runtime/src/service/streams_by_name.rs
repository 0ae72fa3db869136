//! A call with streams that this node makes to its own service without a contract, by the name of
//! the method. Arguments, answer and items are bytes.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::{sync::oneshot, time::Instant};

use crate::{
    call::{Caller, Failure},
    codec::Codec,
    service::{
        Conditions, Contract, Envelope, LocalEndpoint, Ports, SettledStream, Withdrawal,
        incoming_stream_call::PATIENCE,
    },
    wire::items::Incoming,
};

/// What is called.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StreamsByName<'a> {
    /// For whom this node calls, if not for itself.
    pub(crate) guest: Option<&'a Caller>,
    /// The number of the method.
    pub(crate) method: usize,
    pub(crate) codec: Codec,
    pub(crate) arguments: &'a [u8],
    pub(crate) item_bytes_max: usize,
}

/// A call that the service has taken.
pub(crate) struct LocalStreams {
    /// Where the items of the caller's stream go, if the method takes one.
    pub(crate) incoming: Option<Incoming>,
    /// The answer, and the stream that follows it. Dropping it cancels the call.
    pub(crate) answer: BoxFuture<'static, SettledStream>,
    /// Ends the streams when the policies forbid the call.
    pub(crate) withdrawal: Withdrawal,
}

/// Queues the call.
///
/// # Errors
/// The call was not queued.
pub(super) async fn call<C: Contract>(
    endpoint: Arc<LocalEndpoint<C>>,
    StreamsByName { guest, method, codec, arguments, item_bytes_max }: StreamsByName<'_>,
    conditions: Conditions,
) -> Result<LocalStreams, Failure> {
    let scope = endpoint.scope_of_single(guest, method, conditions.head.labels.key())?;
    let (to, answer) = oneshot::channel();
    let mut ports = Ports::new(codec, item_bytes_max, to).noted(&conditions.head.labels);
    let decoded = endpoint.core.decode_stream::<C>(method, codec, arguments, &mut ports);
    let call = decoded.map_err(|error| endpoint.core.unreadable::<C>(method, &error))?;
    let now = Instant::now();
    let deadline = conditions.deadline.unwrap_or(now + PATIENCE);
    endpoint.inbox.admit(deadline, now).await?;
    let incoming = ports.incoming.take();
    let envelope = Envelope::new(call, method, conditions);
    let withdrawal = match guest {
        Some(_) => endpoint.guest_withdrawal(&scope, method),
        None => endpoint.own_withdrawal(method),
    };
    let answer = endpoint.run(&scope, envelope, answer, Instant::now());
    let cutting = withdrawal.clone();
    let answer = Box::pin(async move { cutting.cut_answer(answer).await });
    Ok(LocalStreams { incoming, answer, withdrawal })
}
