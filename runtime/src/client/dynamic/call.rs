//! A call with streams by name that this node makes for its own program.

use std::{sync::Arc, time::Duration};

use serde_json::Value;
use tokio::time::Instant;

use super::{JsonStreamCall, JsonStreams, ServiceError, StreamAnswer};
use crate::{
    call::{Failure, Reason, idle::Idle, stream::Receiver},
    client::{
        CallOptions, Choice, DedicatedChannel, Route,
        attempts::{CallAttempts, StreamEndpoint},
    },
    codec::{Codec, Json},
    node::NodeInner,
    service::{
        Endpoint, StreamsByName,
        negotiate::{self, NumberedMethod},
    },
    task,
};

/// What is sent, and what is expected.
pub(super) struct StreamingCall<'a> {
    pub(super) arguments: &'a Json,
    pub(super) upload: Option<Receiver<Value>>,
    /// Whether the caller expects a stream.
    pub(super) wants_items: bool,
    pub(super) idle_timeout: Option<Duration>,
}

/// Which streams a method has.
#[derive(Clone, Copy, Debug)]
struct Shape {
    upload: bool,
    items: bool,
}

/// Calls the only method of a route. The streams go on in tasks of the node.
pub(super) async fn call(
    node: &Arc<NodeInner>,
    route: &Arc<Route>,
    StreamingCall { arguments, upload, wants_items, idle_timeout }: StreamingCall<'_>,
    options: &CallOptions,
) -> Result<Result<StreamAnswer, ServiceError>, Failure> {
    let config = node.config();
    let timeout = options.timeout.unwrap_or(config.call_timeout);
    let terms = options.call_terms(0, config, Instant::now())?;
    let arguments = Codec::Json.encode(arguments)?;
    let idle = idle_timeout.map(|limit| Idle::new(limit, Arc::clone(node.tasks())));
    let upload = match &idle {
        Some(idle) => upload.map(|items| idle.upload(items)),
        None => upload,
    };
    let streams = JsonStreams {
        upload,
        has_items: wants_items,
        deadline: terms.deadline(),
        handler_deadline: terms.handler_deadline(),
        timeout,
        idle: idle.as_ref().map(Idle::clock).cloned(),
    };
    let mut attempts = CallAttempts::new(Arc::clone(node), Arc::clone(route), terms);
    route.budget.deposit();
    let answer = match attempts.reach_for_streams().await? {
        StreamEndpoint::Local(endpoint) => call_here(attempts, endpoint, streams, &arguments).await?,
        StreamEndpoint::Remote(channel) => call_there(attempts, channel, streams, &arguments).await?,
    };
    Ok(answer.map(|answer| match (answer, idle) {
        (StreamAnswer::Items(items), Some(idle)) => {
            idle.clock().moved();
            StreamAnswer::Items(idle.download(items))
        }
        (answer, _) => answer,
    }))
}

async fn call_here(
    mut attempts: CallAttempts,
    endpoint: Arc<dyn Endpoint>,
    streams: JsonStreams<Value>,
    arguments: &[u8],
) -> Result<Result<StreamAnswer, ServiceError>, Failure> {
    let NumberedMethod { number: method, method: known } =
        negotiate::find(&attempts.route.spec.methods[0], &*endpoint)?;
    check(known.name, Shape { upload: known.upload, items: known.download }, &streams)?;
    let head = attempts.terms.begin_attempt(Choice::local(&attempts.node));
    let item_bytes_max = attempts.node.config().limits.message_bytes_max;
    let call = StreamsByName { method, codec: Codec::Json, arguments, item_bytes_max };
    let JsonStreamCall { running, answer } = streams.at_endpoint(endpoint, head, call).await?;
    task::spawn_in(attempts.node.tasks(), running);
    answer.wait(|reply| attempts.terms.end_attempt(reply)).await
}

async fn call_there(
    mut attempts: CallAttempts,
    channel: DedicatedChannel,
    streams: JsonStreams<Value>,
    arguments: &[u8],
) -> Result<Result<StreamAnswer, ServiceError>, Failure> {
    let DedicatedChannel { remote, open, streams: session, .. } = channel;
    if let Some(known) = open.opened.methods.first() {
        let method = &attempts.route.spec.methods[0].name;
        check(method, Shape { upload: known.upload, items: known.download }, &streams)?;
    }
    let node = Arc::clone(&attempts.node);
    let choice = Choice::remote(&node, &attempts.route, &remote).after(&attempts.failed_nodes);
    let head = attempts.terms.begin_attempt(choice);
    let calling = async {
        let JsonStreamCall { running, answer } = streams.on_channel(open, &head, arguments)?;
        let (place, node) = (session.place().clone(), Arc::clone(&node));
        let work = async move {
            node.drain().watch(running).await;
            drop(session);
            Ok(())
        };
        remote.start_stream(&place, Box::pin(work)).await?;
        answer.wait(|reply| attempts.terms.end_attempt(reply)).await
    };
    calling.await.map_err(|failure| failure.at(remote.name()))
}

/// Checks that the caller gives and expects the streams that the method has.
///
/// # Errors
/// It does not: *not sent*.
fn check(method: &str, shape: Shape, streams: &JsonStreams<Value>) -> Result<(), Failure> {
    let wrong = match (shape, streams.upload.is_some(), streams.has_items) {
        (Shape { upload: true, .. }, false, _) => "takes a stream: give it one by `upload`",
        (Shape { upload: false, .. }, true, _) => "takes no stream: leave `upload` out",
        (Shape { items: true, .. }, _, false) => "returns a stream: ask for it by `items`",
        (Shape { items: false, .. }, _, true) => "returns no stream: await the call without `items`",
        _ => return Ok(()),
    };
    Err(Failure::not_sent(Reason::BadArguments, format!("`{method}` {wrong}")))
}
