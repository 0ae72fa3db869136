//! An operation of any kind as a stream of events, for a socket.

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
    operation::{Asker, Operation},
    parameters::Parameters,
    protocol::Event,
};
use crate::dispatch::{counters::Taken, status::Status};

/// Streams an operation's events. The consumer must stop at the first error or `Complete`.
///
/// The operation only advances while the stream is polled, which applies backpressure. When `ending` is
/// cancelled, queries and mutations run to completion. Subscriptions stop without a final event, so that
/// clients resubscribe on their next socket.
pub(super) fn events(
    engine: Arc<Engine>,
    asker: Arc<Asker>,
    parameters: Parameters,
    ending: CancellationToken,
) -> BoxStream<'static, Event> {
    let begun = async move {
        let operation = match Operation::new(&engine.cache, &asker, parameters).await {
            Ok(operation) => operation,
            Err(refusal) => return stream::iter([Event::Error(refusal)]).boxed(),
        };
        if operation.live().is_some() {
            let Some(taken) = asker.shared.counters.streams.take(1, asker.shared.limits.streams) else {
                let status = Status::overloaded("the gateway has too many streams in flight");
                return stream::iter([Event::Error(operation.broken(&status))]).boxed();
            };
            let live = Live::new(&operation, &asker, &engine.watches);
            until_ending(changes(operation, Arc::clone(&asker), live, taken), asker, ending)
        } else if operation.kind == OperationType::Subscription && operation.services().count() == 1 {
            until_ending(items(operation, Arc::clone(&asker)).flatten_stream(), asker, ending)
        } else {
            stream::iter([Event::Next(operation.run(&asker).await), Event::Complete]).boxed()
        }
    };
    begun.flatten_stream().boxed()
}

/// A client would not retry a subscription that failed because its credentials expired, so that failure
/// closes the socket instead.
fn until_ending(
    events: impl Stream<Item = Event> + Send + 'static,
    asker: Arc<Asker>,
    ending: CancellationToken,
) -> BoxStream<'static, Event> {
    let events = events.take_until(ending.clone().cancelled_owned());
    events.take_while(move |_| ready(asker.check_proof().inspect_err(|_| ending.cancel()).is_ok())).boxed()
}

fn changes(operation: Operation, asker: Arc<Asker>, live: Live, taken: Taken) -> impl Stream<Item = Event> {
    stream::unfold((operation, asker, live, taken), |(operation, asker, mut live, taken)| async move {
        let event = match live.next(&operation, &asker).await {
            Ok(response) => Event::Next(response),
            Err(status) => Event::Error(operation.broken(&status)),
        };
        Some((event, (operation, asker, live, taken)))
    })
}

async fn items(operation: Operation, asker: Arc<Asker>) -> BoxStream<'static, Event> {
    let items = match operation.call(0, &asker).await {
        Ok(RawBody::Items(items)) => items,
        Ok(RawBody::Value(json)) => Receiver::of([json]),
        Err(status) => return stream::iter([Event::Error(operation.broken(&status))]).boxed(),
    };
    let events = StreamExt::map(items, move |item| match item {
        Ok(json) => Event::Next(operation.response(&[Ok(json)])),
        Err(failure) => Event::Error(operation.broken(&Status::from(failure))),
    });
    events.chain(stream::iter([Event::Complete])).boxed()
}
