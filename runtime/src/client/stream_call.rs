//! A call with streams: a builder until it is awaited, then a future that resolves when the service has
//! replied.
//!
//! The streams continue after the reply. Once sent, such a call is never retried.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::future::BoxFuture;
use serde::{Serialize, de::DeserializeOwned};
use tokio::{sync::oneshot, time::Instant};

use crate::{
    __private::{Answers, StreamForms, StreamResult, Upload},
    call::{idle::Idle, output_gate},
    client::{
        CallOptions, Choice, Client, ReplyTimeout,
        invocation::Invocation,
        outgoing::{
            answer::{self, unreadable, unreadable_error},
            local_call::typed,
        },
        raw::EncodedStreams,
        retry::attempts::{CallAttempts, ReachedEndpoint, StreamEndpoint},
        setters::setters,
    },
    service::{Conditions, Contract, Endpoint, Envelope, Settled, StreamReply},
    wire::frame::status,
};

/// A call with streams. Set its options, then await it; it does nothing until awaited.
///
/// It resolves when the service replies; the streams continue afterwards. Like a [`Call`](crate::Call), it
/// needs a tokio runtime.
///
/// # Cancel safety
/// Dropping it cancels the call and resets its streams.
#[must_use = "a call does nothing until it is awaited"]
pub struct StreamCall<C: Contract, A, U: Upload, R: Answers> {
    invocation: Invocation<C>,
    idle_timeout: Option<Duration>,
    state: State<C, A, U, R>,
}

enum State<C: Contract, A, U: Upload, R: Answers> {
    New(StreamRequest<C, A, U, R>),
    Started(BoxFuture<'static, StreamResult<R>>),
    Done,
}

/// The request of a call with streams.
struct StreamRequest<C: Contract, A, U: Upload, R: Answers> {
    arguments: A,
    upload: U,
    /// Builds the typed call for a local endpoint.
    make: fn(A, U, StreamReply<R>) -> C::Call,
    /// The encodings of the items, value and error for a remote call.
    forms: StreamForms<U, R>,
}

impl<C: Contract, A, U: Upload, R: Answers> StreamCall<C, A, U, R> {
    pub(super) const fn new(
        invocation: Invocation<C>,
        arguments: A,
        upload: U,
        make: fn(A, U, StreamReply<R>) -> C::Call,
        forms: StreamForms<U, R>,
    ) -> Self {
        let state = State::New(StreamRequest { arguments, upload, make, forms });
        Self { invocation, idle_timeout: None, state }
    }

    const fn options(&mut self) -> &mut CallOptions {
        &mut self.invocation.options
    }

    setters! { "call":
        /// Sets the reply timeout (default: the node's [`call_timeout`](crate::Config::call_timeout), 10 s).
        /// It starts at the first poll or, if the caller sends a stream, at the end of that stream. The
        /// streams themselves have no timeout. A call from a handler times out slightly before the enclosing
        /// call at the latest, unless it is [`detached`](Self::detached).
        timeout,
        detached,
        fail_fast,
        metadata,
        traceparent,
        idle_timeout,
    }
}

impl<C, A, U, R> StreamCall<C, A, U, R>
where
    C: Contract,
    A: Serialize + DeserializeOwned + Send + 'static,
    U: Upload,
    R: Answers,
{
    /// Starts the call, through the client's layers if it has some.
    fn start(&self, request: StreamRequest<C, A, U, R>) -> BoxFuture<'static, StreamResult<R>> {
        if !self.invocation.client.has_layers() {
            return self.start_below_layers(request);
        }
        let idle_timeout = self.idle_timeout;
        self.invocation.through_layers(move |invocation| {
            let inner = Self { invocation, idle_timeout, state: State::Done };
            inner.start_below_layers(request)
        })
    }

    fn start_below_layers(
        &self,
        mut request: StreamRequest<C, A, U, R>,
    ) -> BoxFuture<'static, StreamResult<R>> {
        let Invocation { client, method, options, .. } = &self.invocation;
        let (terms, timeout) = (options.terms_on(client.node(), client.route(), *method), options.timeout);
        let idle = self.idle_timeout.map(|limit| Idle::new(limit, Arc::clone(client.node().tasks())));
        let client = client.clone();
        Box::pin(async move {
            let attempts = client.new_attempts(terms?);
            let timeout = timeout.unwrap_or_else(|| attempts.terms.default_timeout(client.node().config()));
            if let Some(idle) = &idle {
                // `watched` applies the idle timeout to a stream.
                request.upload = request.upload.watched(idle);
            }
            let idle_clock = idle.as_ref().map(Idle::clock).cloned();
            let reply_timeout =
                ReplyTimeout::new(Some(&mut request.upload), attempts.deadline(), timeout, idle_clock);
            let reply_timeout = reply_timeout.within(attempts.terms.handler_deadline());
            let dropped = attempts.dropped_reply();
            let answer = call_any_endpoint(&client, attempts, request, reply_timeout).await?;
            dropped.map_or(Ok(()), Err)?;
            Ok(answer.map(|value| match idle {
                Some(idle) => {
                    idle.clock().record_activity();
                    R::watched(value, &idle)
                }
                None => value,
            }))
        })
    }
}

/// Calls the pinned endpoint if there is one, otherwise the local endpoint, otherwise a remote one.
async fn call_any_endpoint<C, A, U, R>(
    client: &Client<C>,
    mut attempts: CallAttempts,
    mut request: StreamRequest<C, A, U, R>,
    reply_timeout: ReplyTimeout,
) -> StreamResult<R>
where
    C: Contract,
    A: Serialize + DeserializeOwned,
    U: Upload,
    R: Answers,
{
    let endpoint = match client.pinning() {
        None => {
            client.route().budget.deposit();
            attempts.reach_for_streams().await?
        }
        Some(pinning) => match pinning.wait_for_turn(&mut attempts).await?.endpoint {
            ReachedEndpoint::Local(local) => StreamEndpoint::Local(local),
            ReachedEndpoint::Remote { remote, .. } => {
                let channel = attempts.open_dedicated(&remote).await;
                StreamEndpoint::Remote(channel.map_err(|failure| failure.at(remote.name()))?)
            }
        },
    };
    let end = C::METHODS[attempts.terms.method].download.then(|| attempts.expect_stream(&endpoint));
    if let Some(end) = &end {
        request.upload.on_end(end.upload());
    }
    let mut answer = match endpoint {
        StreamEndpoint::Local(local) if !attempts.route.encodes_for(&local) => {
            call_local(&typed::<C>(local)?, &mut attempts, request, reply_timeout).await
        }
        endpoint => call_encoded(endpoint, &mut attempts, request, reply_timeout).await,
    };
    if let (Ok(Ok(items)), Some(end)) = (&mut answer, end) {
        R::on_end(items, end.open());
    }
    answer.inspect_err(|failure| attempts.terms.record_attempt_end(None, Err(failure)))
}

async fn call_local<C: Contract, A, U: Upload, R: Answers>(
    local: &Arc<Endpoint>,
    attempts: &mut CallAttempts,
    StreamRequest { arguments, upload, make, .. }: StreamRequest<C, A, U, R>,
    reply_timeout: ReplyTimeout,
) -> StreamResult<R> {
    local.inbox.admit(attempts.deadline(), Instant::now()).await?;
    let (reply_sender, answer) = oneshot::channel();
    // `withdrawal` aborts the call if the service's policies revoke the caller's permission. `cut_by` makes
    // it abort a stream too.
    let withdrawal = local.own_withdrawal(attempts.terms.method);
    let call = make(arguments, upload.cut_by(&withdrawal), StreamReply::local(reply_sender));
    let conditions = Conditions {
        deadline: reply_timeout.handler_deadline(),
        cancel: Some(Arc::default()),
        head: attempts.terms.begin_attempt(Choice::local(&attempts.node)),
    };
    let envelope = Envelope::local::<C>(call, attempts.terms.method, conditions);
    let answer = withdrawal.answer_unless_revoked(local.run_own(envelope, answer, Instant::now())?);
    let (answer, report) = match reply_timeout.wait_for(answer).await {
        Ok(Settled { result, report }) => (result, Some(report)),
        Err(unanswered) => (Err(unanswered), None),
    };
    attempts.terms.record_attempt_end(report, answer.as_ref().map(answer::of_result::<C, _, _>));
    answer.map(|answered| answered.map(|value| R::cut_by(value, &withdrawal)))
}

/// Calls a peer, or a service of this node that takes encoded arguments.
async fn call_encoded<C: Contract, A: Serialize + DeserializeOwned, U: Upload, R: Answers>(
    endpoint: StreamEndpoint,
    attempts: &mut CallAttempts,
    request: StreamRequest<C, A, U, R>,
    reply_timeout: ReplyTimeout,
) -> StreamResult<R> {
    let StreamRequest { arguments, upload, forms: (items_form, value_form, error_form), .. } = request;
    let codec = attempts.route.spec.codec;
    let (arguments, remote) = (codec.encode_arguments(&arguments)?, endpoint.remote());
    let outgoing = upload.outgoing(items_form, codec, endpoint.item_bytes_max(&attempts.node)).map(|it| it.0);
    let (incoming, coming) = R::expect(value_form, codec);
    let streams = EncodedStreams { outgoing, incoming: incoming.map(|it| it.0), reply_timeout };
    let ended = streams.call(attempts, endpoint, &arguments).await?;
    let reply = attempts.terms.end_attempt(ended, |error| answer::typed::<C, _>(error_form, codec, error));
    let answer = reply.and_then(|reply| match reply.status {
        status::VALUE => R::arrived(coming, value_form, codec, &reply.body).map(Ok).map_err(unreadable),
        _ => error_form.read(codec, &reply.body).map(Err).map_err(|why| unreadable_error(why, codec, &reply)),
    });
    answer.map_err(|failure| failure.at_peer(remote.as_deref()))
}

impl<C, A, U, R> Future for StreamCall<C, A, U, R>
where
    C: Contract,
    A: Serialize + DeserializeOwned + Send + Unpin + 'static,
    U: Upload + Unpin,
    R: Answers,
{
    type Output = R::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<R::Output> {
        let this = self.get_mut();
        if let State::New(_) = this.state
            && let Err(failure) = std::task::ready!(output_gate::poll_open(cx))
        {
            this.state = State::Started(Box::pin(std::future::ready(Err(failure))));
        }
        if let State::New(_) = this.state
            && let State::New(request) = std::mem::replace(&mut this.state, State::Done)
        {
            this.invocation.record(&request.arguments);
            this.invocation.count();
            this.invocation.started_at = Some(Instant::now());
            this.state = State::Started(this.start(request));
        }
        let State::Started(answer) = &mut this.state else {
            panic!("a call was polled after it had resolved")
        };
        let answer = std::task::ready!(answer.as_mut().poll(cx));
        this.state = State::Done;
        Poll::Ready(R::output(this.invocation.end(answer)))
    }
}

impl_debug!(StreamCall<C: Contract, A, U: Upload, R: Answers>, it => {
    service: it.invocation.client.service_name(),
    method: it.invocation.method_name(),
});
