//! Runs a query, mutation or subscription as a stream of events to send over a WebSocket.

use std::{future::ready, sync::Arc};

use async_graphql::parser::types::OperationType;
use futures_util::{
    FutureExt, Stream, StreamExt,
    stream::{self, BoxStream},
};
use qmesh::{Receiver, raw::RawBody};
use tokio_util::sync::CancellationToken;

use super::{
    Engine,
    live::Live,
    operation::{Operation, RequestContext},
    parameters::Parameters,
    protocol::Event,
};
use crate::dispatch::{counters::Reservation, status::Status};

/// Streams an operation's events. The consumer must stop at the first error or `Complete`.
///
/// The operation only advances while the stream is polled, which applies backpressure. When `closing` is
/// cancelled, queries and mutations run to completion. Subscriptions stop without a final event, so that
/// clients resubscribe on their next socket.
pub(super) fn events(
    engine: Arc<Engine>,
    context: Arc<RequestContext>,
    parameters: Parameters,
    closing: CancellationToken,
) -> BoxStream<'static, Event> {
    let start_stream = async move {
        let operation = match Operation::new(&engine.cache, &context, parameters).await {
            Ok(operation) => operation,
            Err(refusal) => return stream::iter([Event::Error(refusal)]).boxed(),
        };
        if operation.live().is_some() {
            let reservation = match context.shared.count_stream() {
                Ok(reservation) => reservation,
                Err(status) => {
                    return stream::iter([Event::Error(operation.midstream_error(&status))]).boxed();
                }
            };
            let live = Live::new(&operation, &context, &engine.watches);
            until_closing(
                live_query_events(operation, Arc::clone(&context), live, reservation),
                context,
                closing,
            )
        } else if operation.kind == OperationType::Subscription && operation.services().count() == 1 {
            until_closing(items(operation, Arc::clone(&context)).flatten_stream(), context, closing)
        } else {
            stream::iter([Event::Next(operation.run(&context).await), Event::Complete]).boxed()
        }
    };
    start_stream.flatten_stream().boxed()
}

/// Stops a subscription when `closing` is cancelled. If the caller's credentials are no longer valid
/// (`check_proof` fails), cancels `closing` to close the socket, because a client would not retry a
/// subscription that merely failed.
fn until_closing(
    events: impl Stream<Item = Event> + Send + 'static,
    context: Arc<RequestContext>,
    closing: CancellationToken,
) -> BoxStream<'static, Event> {
    let events = events.take_until(closing.clone().cancelled_owned());
    events.take_while(move |_| ready(context.check_proof().inspect_err(|_| closing.cancel()).is_ok())).boxed()
}

fn live_query_events(
    operation: Operation,
    context: Arc<RequestContext>,
    live: Live,
    reservation: Reservation,
) -> impl Stream<Item = Event> {
    stream::unfold(
        (operation, context, live, reservation),
        |(operation, context, mut live, reservation)| async move {
            let event = match live.next(&operation, &context).await {
                Ok(response) => Event::Next(response),
                Err(status) => Event::Error(operation.midstream_error(&status)),
            };
            Some((event, (operation, context, live, reservation)))
        },
    )
}

/// Calls the method of a subscription, and turns each item of its stream into an event.
async fn items(operation: Operation, context: Arc<RequestContext>) -> BoxStream<'static, Event> {
    let items = match operation.call(0, &context).await {
        Ok(RawBody::Items(items)) => items,
        Ok(RawBody::Value(json)) => Receiver::of([json]),
        Err(status) => return stream::iter([Event::Error(operation.midstream_error(&status))]).boxed(),
    };
    let events = StreamExt::map(items, move |item| match item {
        Ok(json) => Event::Next(operation.response(&[Ok(json)])),
        Err(failure) => Event::Error(operation.midstream_error(&Status::from(failure))),
    });
    events.chain(stream::iter([Event::Complete])).boxed()
}
