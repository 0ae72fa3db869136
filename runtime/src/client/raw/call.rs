//! Performs and records a call by name, with or without streams.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;

use super::{
    record::CallRecord,
    streams::{EncodedStreams, ReplyWithStream},
};
use crate::{
    call::{Failure, Reason, idle::Idle, inherited::Inheritance, output_gate, stream::Receiver},
    client::{
        CallOptions, Route,
        outgoing::{answer, reply_timeout::ReplyTimeout},
        retry::attempts::{CallAttempts, StreamEndpoint},
    },
    node::NodeInner,
    service::{RawReply, StreamForm},
};

/// The inputs and the expected output of a call with streams.
pub(crate) struct StreamingCall<T: 'static> {
    pub(crate) arguments: Bytes,
    pub(crate) upload: Option<Receiver<T>>,
    /// Whether the caller expects a stream.
    pub(crate) wants_items: bool,
    pub(crate) idle_timeout: Option<Duration>,
    /// The encoding of the items of both streams.
    pub(crate) form: StreamForm<T>,
}

/// Which streams a method has.
#[derive(Clone, Copy, Debug)]
struct Shape {
    upload: bool,
    items: bool,
}

/// Calls the only method of `route`, or performs a one-way send to it. The route holds the service's
/// endpoints and the channels to them.
pub(crate) async fn call(
    node: &Arc<NodeInner>,
    route: &Arc<Route>,
    arguments: Bytes,
    mut options: CallOptions,
) -> Result<RawReply, Failure> {
    output_gate::open().await?;
    let record = CallRecord::begin(node, route, &arguments, &mut options);
    let answer = match options.terms_on(node, route, 0) {
        Ok(terms) => {
            route.budget.deposit();
            let mut attempts = CallAttempts::new(Arc::clone(node), Arc::clone(route), terms);
            attempts.call_or_send(&arguments, options.timeout).await
        }
        Err(refusal) => Box::pin(send_despite(refusal, node, route, &arguments, &options)).await,
    };
    record.end(unless_rejected(answer, &options), |reply| reply)
}

/// Handles a call that may not start. If the limits of its handler are the reason, a one-way send may. Only an instance
/// can tell that the method is one-way.
async fn send_despite(
    refusal: Failure,
    node: &Arc<NodeInner>,
    route: &Arc<Route>,
    arguments: &Bytes,
    options: &CallOptions,
) -> Result<RawReply, Failure> {
    let options = CallOptions { inheritance: Inheritance::Nothing, fails_fast: true, ..options.clone() };
    let mut attempts =
        CallAttempts::new(Arc::clone(node), Arc::clone(route), options.terms_on(node, route, 0)?);
    match attempts.reach_endpoint().await {
        Ok(endpoint) if attempts.is_one_way(&endpoint) => {
            attempts.call_or_send(arguments, options.timeout).await
        }
        _ => Err(refusal),
    }
}

/// Calls the only method of a route, which has streams. The streams continue in the node's tasks.
pub(crate) async fn call_with_streams<T: Send + 'static>(
    node: &Arc<NodeInner>,
    route: &Arc<Route>,
    call: StreamingCall<T>,
    mut options: CallOptions,
) -> Result<ReplyWithStream<T>, Failure> {
    output_gate::open().await?;
    let record = CallRecord::begin(node, route, &call.arguments, &mut options);
    let answer = call_any_endpoint(node, route, call, &options).await;
    record.end(unless_rejected(answer, &options), |answered| &answered.reply)
}

/// Fails a call whose reply the caller's meter has rejected.
fn unless_rejected<T>(answer: Result<T, Failure>, options: &CallOptions) -> Result<T, Failure> {
    let answer = answer?;
    options.labels.response_metadata().map_or(Ok(()), |buffer| buffer.check_reply()).map(|()| answer)
}

async fn call_any_endpoint<T: Send + 'static>(
    node: &Arc<NodeInner>,
    route: &Arc<Route>,
    StreamingCall { arguments, upload, wants_items, idle_timeout, form }: StreamingCall<T>,
    options: &CallOptions,
) -> Result<ReplyWithStream<T>, Failure> {
    let terms = options.terms_on(node, route, 0)?;
    let timeout = options.timeout.unwrap_or_else(|| terms.default_timeout(node.config()));
    let idle = idle_timeout.map(|limit| Idle::new(limit, Arc::clone(node.tasks())));
    let mut upload = match &idle {
        Some(idle) => upload.map(|items| idle.upload(items)),
        None => upload,
    };
    let mut attempts = CallAttempts::new(Arc::clone(node), Arc::clone(route), terms);
    route.budget.deposit();
    let endpoint = attempts.reach_for_streams().await?;
    let end = wants_items.then(|| attempts.expect_stream(&endpoint));
    if let (Some(upload), Some(end)) = (&mut upload, &end) {
        upload.on_end(end.upload());
    }
    let (codec, remote) = (route.spec.codec, endpoint.remote());
    let calling = async {
        check(&attempts, &endpoint, Shape { upload: upload.is_some(), items: wants_items })?;
        let clock = idle.as_ref().map(Idle::clock).cloned();
        let reply_timeout = ReplyTimeout::new(upload.as_mut(), attempts.deadline(), timeout, clock)
            .within(attempts.terms.handler_deadline());
        let outgoing = upload.map(|items| form.outgoing(items, codec, endpoint.item_bytes_max(node)));
        let (incoming, items) = wants_items.then(|| form.incoming(codec, Reason::BadReply)).unzip();
        let streams = EncodedStreams { outgoing, incoming, reply_timeout };
        let ended = streams.call(&mut attempts, endpoint, &arguments).await;
        let reply =
            ended.and_then(|it| attempts.terms.end_attempt(it, |error| answer::untyped(codec, error)));
        Ok(ReplyWithStream::new(reply.map_err(|failure| failure.at_peer(remote.as_deref()))?, items))
    };
    let mut answer =
        calling.await.inspect_err(|failure| attempts.terms.record_attempt_end(None, Err(failure)))?;
    if let (Some(items), Some(end)) = (&mut answer.items, end) {
        items.on_end(end.open());
    }
    let items = match (answer.items, idle) {
        (Some(items), Some(idle)) => {
            idle.clock().record_activity();
            Some(idle.download(items))
        }
        (items, _) => items,
    };
    attempts.unless_dropped(ReplyWithStream { reply: answer.reply, items })
}

/// Checks that the caller supplies and expects exactly the streams that the method has.
///
/// # Errors
/// *Not sent*, if the streams do not match.
fn check(attempts: &CallAttempts, endpoint: &StreamEndpoint, given: Shape) -> Result<(), Failure> {
    let method = &attempts.route.spec.methods[0].name;
    let declared = match endpoint {
        StreamEndpoint::Local(local) => {
            let declared = attempts.local_method(local)?.method;
            Shape { upload: declared.upload, items: declared.download }
        }
        StreamEndpoint::Remote(channel) => {
            let declared = channel.open.opened.methods.first();
            declared.map_or(given, |it| Shape { upload: it.upload, items: it.download })
        }
    };
    let mismatch = match (declared, given.upload, given.items) {
        (Shape { upload: true, .. }, false, _) => "takes a stream: pass one with `upload`",
        (Shape { upload: false, .. }, true, _) => "takes no stream: leave `upload` out",
        (Shape { items: true, .. }, _, false) => "returns a stream: request it with `items`",
        (Shape { items: false, .. }, _, true) => "returns no stream: await the call without `items`",
        _ => return Ok(()),
    };
    Err(Failure::not_sent(Reason::BadArguments, format!("`{method}` {mismatch}")))
}
