//! Calls with streams from a command line. Each has a channel of its own on the session with the
//! node, which connects it to a channel of the endpoint.

use std::{
    task::{Poll, ready},
    time::Duration,
};

use futures_util::{FutureExt, future::BoxFuture, stream};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use tokio::time::Instant;

use crate::{
    call::{CallError, Failure, idle::IdleClock, stream::Receiver},
    client::{
        DynamicError, NamedStreamCall, NamedStreams, ServiceError, StreamAnswer,
        open::{self, OpenChannel},
        read_streams,
    },
    codec::{Codec, Json},
    config::{Limits, deadline_after},
    control::client::ControlClient,
    report::MethodInfo,
    service::stream_form,
    telemetry::{CallTrace, MethodName},
    time::duration::millis,
    wire::{
        head::Head,
        messages::{Open, OpenMethod},
    },
};

/// The time limits of a call with streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamTimes {
    /// How long the service may take to answer. If the caller sends a stream, the time begins at
    /// the end of that stream.
    pub answer: Duration,
    /// How long the streams may be idle, as in
    /// [`StreamCall::idle_timeout`](crate::StreamCall::idle_timeout). `None` for no limit.
    pub idle: Option<Duration>,
}

impl ControlClient {
    /// Calls a method with streams of any service of the mesh through this node: arguments by parameter name without
    /// the stream, and the stream if the method takes one.
    ///
    /// It resolves when the service has answered. No task runs beside it: the caller's stream goes on while the call
    /// or the stream in its answer is polled, and that stream ends when both are over. Where its streams have an idle limit, it
    /// counts while the caller waits for an item.
    ///
    /// # Errors
    /// Why the call failed, or the service's own error. Its streams are cut.
    ///
    /// # Cancel safety
    /// Dropping it, or the stream in its answer, cancels the call and cuts its streams.
    pub async fn call_with_streams(
        &self,
        method: &MethodInfo,
        arguments: &Value,
        upload: Option<Receiver<Value>>,
        times: StreamTimes,
    ) -> Result<StreamAnswer, DynamicError> {
        self.call_with_streams_of(method, arguments, upload, times).await
    }

    /// As [`call_with_streams`](Self::call_with_streams), with JSON as text: numbers arrive and come back digit for digit.
    ///
    /// # Errors
    /// As [`call_with_streams`](Self::call_with_streams).
    ///
    /// # Cancel safety
    /// As [`call_with_streams`](Self::call_with_streams).
    pub async fn call_text_with_streams(
        &self,
        method: &MethodInfo,
        arguments: &Json,
        upload: Option<Receiver<Json>>,
        times: StreamTimes,
    ) -> Result<StreamAnswer<Json>, DynamicError<Json>> {
        self.call_with_streams_of(method, arguments, upload, times).await
    }

    async fn call_with_streams_of<T: Serialize + DeserializeOwned + Send + 'static>(
        &self,
        method: &MethodInfo,
        arguments: &T,
        upload: Option<Receiver<T>>,
        times: StreamTimes,
    ) -> Result<StreamAnswer<T>, DynamicError<T>> {
        let target = MethodName { service: &method.service, method: &method.name };
        let CallTrace { trace, recorded } = self.begin(target);
        let head = Head::USUAL.traced(trace);
        let called = self.start(method, &head, arguments, upload, times).await;
        if let Some(recorded) = recorded {
            recorded.end(&called.as_ref().map(Result::as_ref).map_err(Failure::clone));
        }
        match called {
            Ok(answer) => answer.map_err(CallError::Service),
            Err(failure) => Err(CallError::Failed(failure.of(&method.service, &method.name))),
        }
    }

    async fn start<T: Serialize + DeserializeOwned + Send + 'static>(
        &self,
        method: &MethodInfo,
        head: &Head,
        arguments: &T,
        upload: Option<Receiver<T>>,
        StreamTimes { answer: timeout, idle }: StreamTimes,
    ) -> Result<Result<StreamAnswer<T>, ServiceError<T>>, Failure> {
        let deadline = deadline_after(Instant::now(), timeout);
        let arguments = Codec::Json.encode(arguments)?;
        let open = self.open(method, deadline).await?;
        let idle = idle.map(IdleClock::new);
        let upload = method.upload.then(|| {
            let upload = upload.unwrap_or_else(|| Receiver::of([]));
            match idle.clone() {
                Some(idle) => upload.map(move |item| {
                    idle.moved();
                    item
                }),
                None => upload,
            }
        });
        let (has_items, handler_deadline) = (method.download, None);
        let streams = NamedStreams {
            codec: Codec::Json,
            form: stream_form(),
            upload,
            has_items,
            deadline,
            handler_deadline,
            timeout,
            idle: idle.clone(),
        };
        let NamedStreamCall { mut running, answer } = streams.on_channel(open, head, &arguments)?;
        let answer = while_running(&mut running, answer.wait(|reply| reply.result)).await?;
        Ok(read_streams(answer)?.map(|answer| match answer {
            StreamAnswer::Items(items) => StreamAnswer::Items(driven(running, items, idle)),
            value @ StreamAnswer::Value(_) => value,
        }))
    }

    async fn open(&self, method: &MethodInfo, deadline: Instant) -> Result<OpenChannel, Failure> {
        let request = Open {
            service: method.service.clone(),
            codec: Codec::Json.name().to_owned(),
            methods: vec![OpenMethod { name: method.name.clone(), signature: method.signature.clone() }],
            patience_ms: millis(deadline.saturating_duration_since(Instant::now())).max(1),
            ..Open::default()
        };
        let open = open::open(&self.session, request, &Limits::default(), None, deadline).await?;
        open::check(&open.opened, 0)?;
        Ok(open)
    }
}

/// Waits for something that `running` brings about.
async fn while_running<T>(running: &mut BoxFuture<'static, ()>, awaited: impl Future<Output = T>) -> T {
    tokio::pin!(awaited);
    tokio::select! {
        biased;
        done = &mut awaited => return done,
        () = &mut *running => {}
    }
    // Whatever it came to, it has said so.
    *running = Box::pin(std::future::ready(()));
    awaited.await
}

/// The items that come, for as long as the call runs and its streams are not still for too long: polling them drives it.
fn driven<T: Send + 'static>(
    mut running: BoxFuture<'static, ()>,
    mut items: Receiver<T>,
    idle: Option<IdleClock>,
) -> Receiver<T> {
    let mut still = idle.clone().map(|idle| async move { idle.over().await }.boxed());
    let (mut over, mut waits) = (false, false);
    Receiver::from_stream(stream::poll_fn(move |cx| {
        if !std::mem::replace(&mut waits, true) {
            idle.as_ref().inspect(|idle| idle.moved());
        }
        over = over || running.as_mut().poll(cx).is_ready();
        let next = items.poll_recv(cx);
        // Without a next item, or where the caller's own stream goes on.
        if next.is_pending() || (matches!(next, Poll::Ready(Ok(None))) && !over) {
            let Some(still) = &mut still else { return Poll::Pending };
            let failure = ready!(still.as_mut().poll(cx));
            running = Box::pin(std::future::ready(()));
            return Poll::Ready(Some(Err(failure)));
        }
        waits = false;
        next.map(Result::transpose)
    }))
}
