//! An operation of any kind as a stream of events, for a socket.

use std::sync::Arc;

use async_graphql::parser::types::OperationType;
use futures_util::{
    FutureExt, Stream, StreamExt,
    stream::{self, BoxStream},
};
use qmesh::{Receiver, raw::RawBody};

use super::{
    Engine,
    live::Live,
    operation::{Asker, Operation},
    parameters::Parameters,
    protocol::Event,
};
use crate::status::Status;

/// The events of an operation. Whoever polls them stops at the first error or `Complete`.
///
/// The operation goes on only while the stream is polled, so nothing piles up for a client that
/// does not read. When the gateway stops, queries and mutations come to their end. Subscriptions
/// end without a last event then, so that clients subscribe again on their next socket.
pub(super) fn events(
    engine: Arc<Engine>,
    asker: Arc<Asker>,
    parameters: Parameters,
) -> BoxStream<'static, Event> {
    let begun = async move {
        let operation = match Operation::new(&engine.cache, &asker, parameters).await {
            Ok(operation) => operation,
            Err(refusal) => return stream::iter([Event::Error(refusal)]).boxed(),
        };
        let shared = Arc::clone(&asker.shared);
        let stopping = async move { shared.draining().await };
        if operation.live().is_some() {
            let live = Live::new(&operation, &asker, &engine.watches);
            changes(operation, asker, live).take_until(stopping).boxed()
        } else if operation.kind == OperationType::Subscription && operation.services().count() == 1 {
            items(operation, asker).flatten_stream().take_until(stopping).boxed()
        } else {
            stream::iter([Event::Next(operation.run(&asker).await), Event::Complete]).boxed()
        }
    };
    begun.flatten_stream().boxed()
}

fn changes(operation: Operation, asker: Arc<Asker>, live: Live) -> impl Stream<Item = Event> {
    stream::unfold((operation, asker, live), |(operation, asker, mut live)| async move {
        let event = match live.next(&operation, &asker).await {
            Ok(response) => Event::Next(response),
            Err(status) => Event::Error(operation.broken(&status)),
        };
        Some((event, (operation, asker, live)))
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
