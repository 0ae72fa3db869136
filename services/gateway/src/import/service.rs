//! The endpoint of an imported service, which forwards each mesh call as a gRPC call.

use std::{future::ready, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{FutureExt as _, TryFutureExt as _, TryStreamExt as _, stream::try_unfold};
use http::HeaderMap;
use prost_reflect::{MessageDescriptor, MethodDescriptor};
use qmesh::{
    Cause, Code, Codec, Context, Failure, Outcome, Reason, Receiver, Status,
    raw::{AnswerMetadata, OwnError, RawAnswer, RawBody, RawCall, RawError, RawService, StreamTrailers},
    server::ChangeSignal,
};
use qmesh_ingress::{budget::Account, open_ended::OpenEnded};
use tokio::time::timeout;

use super::{
    connection::Slot,
    description,
    exchange::{Next, Reply, Request, UnaryReply},
    headers,
    json::Converter,
    link::{Link, RequestKind},
    schema::Schema,
};
use crate::dispatch::details;

/// Maximum time that an imported stream waits for the server's headers. With an upload, it waits a quarter of this.
const HEADERS_WAIT_MAX: Duration = Duration::from_secs(1);

/// The state of an imported service: see [`Import::server`](super::Import::server).
#[derive(Clone, Debug)]
pub struct ImportedService {
    link: Arc<Link>,
    schema: Arc<Schema>,
    /// The position of this service in the schema.
    index: usize,
    /// The methods, in the order of the description.
    methods: Arc<[ImportedMethod]>,
    check_every: Duration,
    discloses_uncaught: bool,
}

#[derive(Debug)]
struct ImportedMethod {
    /// The HTTP/2 path, such as `/orders.v1.Orders/GetOrder`.
    path: String,
    descriptor: MethodDescriptor,
}

/// Converts the server's messages of one call.
struct Responses {
    service: ImportedService,
    descriptor: MessageDescriptor,
    codec: Codec,
    account: Account,
}

/// The response stream of one call.
struct Download {
    responses: Responses,
    changes: ChangeNotifier,
    /// `None` if the caller gets no headers and trailers.
    trailers: Option<StreamTrailers>,
}

/// Notifies the service's watchers that its state may have changed. The gRPC server keeps working after the
/// handler has returned the response stream. Watchers are therefore notified at each message, and once more
/// when this value is dropped at the end of the stream. Holds `None` if the method has no side effects.
#[derive(Debug)]
struct ChangeNotifier(Option<ChangeSignal>);

impl ImportedService {
    pub(super) fn new(
        link: Arc<Link>,
        schema: Arc<Schema>,
        index: usize,
        check_every: Duration,
        discloses_uncaught: bool,
    ) -> Self {
        let service = &schema.services[index].first;
        let method = |descriptor: MethodDescriptor| ImportedMethod {
            path: format!("/{}/{}", service.full_name(), descriptor.name()),
            descriptor,
        };
        let methods = service.methods().map(method).collect();
        Self { link, schema, index, methods, check_every, discloses_uncaught }
    }

    /// Starts the checks of health and schema, which run until the service stops.
    #[expect(clippy::unused_async, reason = "a job of a service is async")]
    pub(super) async fn watch(&mut self, cx: &Context) {
        let service = self.clone();
        let readiness = cx.readiness();
        cx.supervise("health", move || {
            let Self { link, schema, check_every, .. } = service.clone();
            let readiness = readiness.clone();
            async move { link.watch(readiness, check_every, || schema.refresh()).await }
        });
        let service = self.clone();
        let node = cx.node_ref();
        let name = cx.service().to_owned();
        cx.supervise("schema", move || {
            let Self { schema, index, .. } = service.clone();
            let node = node.clone();
            let name = name.clone();
            async move { schema.follow(&node, &name, index).await }
        });
    }

    /// Keeps an uncaught error inside the mesh. gRPC libraries send it as `UNKNOWN`, and Go's recovery
    /// middleware as `INTERNAL`.
    fn cause_of(&self, status: &Status, trailers: &HeaderMap) -> Option<Cause> {
        match status.code {
            Code::Unknown | Code::Internal if self.discloses_uncaught => Some(Cause::Public),
            Code::Internal if details::are_for_clients(&headers::error_details(trailers, 0)) => None,
            Code::Unknown | Code::Internal => Some(Cause::Uncaught),
            _ => None,
        }
    }

    /// The current descriptor of a message that a method takes or returns.
    fn current(&self, first: MessageDescriptor) -> MessageDescriptor {
        let service = self.schema.services[self.index].current.borrow();
        service.parent_pool().get_message_by_name(first.full_name()).unwrap_or(first)
    }
}

// === impl Responses, Download ===

impl Responses {
    async fn convert(&self, message: Bytes, remaining: Option<Duration>) -> Result<Bytes, Failure> {
        let descriptor = || self.service.current(self.descriptor.clone());
        self.service.schema.learn(&descriptor(), &message, remaining).await;
        Converter::new(self.codec, &self.account, descriptor).response(message)
    }
}

impl Download {
    /// Returns the server's response stream, which an error status fails.
    ///
    /// A server may delay its headers until its first message, which may depend on the caller's messages. The
    /// stream is therefore returned after `wait` at the latest, and later headers become trailers.
    async fn start(self, slot: Slot, request: Box<Request>, wait: Duration, streams: OpenEnded) -> RawAnswer {
        let link = Arc::clone(&self.responses.service.link);
        let mut replying = async move { link.send_on(slot, RequestKind::Streaming, request).await }.boxed();
        let mut metadata = None;
        if self.trailers.is_some()
            && let Ok(reply) = timeout(wait, &mut replying).await
        {
            metadata =
                reply.as_ref().ok().map(|it| headers::response_metadata(it.headers(), &HeaderMap::new()));
            replying = ready(reply).boxed();
        }
        let is_late = metadata.is_none();
        let items = replying.map_ok(move |reply| {
            if is_late {
                self.add_trailers(reply.headers());
            }
            try_unfold((self, reply), |(download, mut reply)| async move {
                Ok(download.next(&mut reply).await?.map(|item| (item, (download, reply))))
            })
        });
        let body = RawBody::Items(streams.download(Receiver::from_stream(items.try_flatten_stream())));
        RawAnswer { body, metadata: metadata.unwrap_or_default() }
    }

    async fn next(&self, reply: &mut Reply) -> Result<Option<Bytes>, Failure> {
        let end = match reply.next().await? {
            Next::Message(message) => {
                self.changes.notify();
                return self.responses.convert(message, None).await.map(Some);
            }
            Next::End(end) => end,
        };
        let other_bytes = self.add_trailers(reply.trailers());
        let Err(status) = end else { return Ok(None) };
        let cause = self.responses.service.cause_of(&status, reply.trailers());
        let is_transient = status.code == Code::Unavailable;
        let failure =
            if is_transient { interrupted(&status) } else { Failure::from(status).with_cause(cause) };
        Err(failure.with_status_details(headers::error_details(reply.trailers(), other_bytes)))
    }

    /// Returns the size of the entries.
    fn add_trailers(&self, entries: &HeaderMap) -> usize {
        let Some(trailers) = &self.trailers else { return 0 };
        let metadata = headers::response_metadata(entries, &HeaderMap::new());
        for (key, value) in &metadata.headers {
            if let Err(error) = trailers.add(key, value) {
                tracing::debug!(target: "qmesh::import", %error, "omitted a trailer");
            }
        }
        details::bytes_beside(&metadata)
    }
}

/// Converts the caller's arguments or upload to a stream of Protobuf messages.
fn messages(call: RawCall, request_converter: Converter) -> Result<Receiver<Bytes>, Failure> {
    Ok(match call.upload {
        Some(upload) => {
            Receiver::from_stream(upload.and_then(move |item| ready(request_converter.upload_item(item))))
        }
        None => Receiver::of([request_converter.request(call.arguments)?]),
    })
}

/// Whether a status reports that the server or a proxy dropped the call, so that another endpoint may
/// succeed. A grpcio server that shuts down gracefully ends its queued calls with `CANCELLED`. That code
/// stays the service's own error where the mesh cannot retry.
fn is_interruption(code: Code, method: &MethodDescriptor) -> bool {
    code == Code::Unavailable || (code == Code::Cancelled && description::is_idempotent(method))
}

/// Converts such a status to a failure with an unknown outcome. In the mesh, `UNAVAILABLE` guarantees that
/// the call did not run, but proxies and servers also send it for calls that did.
fn interrupted(status: &Status) -> Failure {
    let detail = format!("the gRPC server answered {}: {}", status.code.name(), status.message);
    Failure::new(Outcome::Unknown, Reason::ConnectionLost, detail)
}

/// Converts a server's status to a service error.
fn service_error(cause: Option<Cause>, status: Status, codec: Codec, metadata: AnswerMetadata) -> RawError {
    match codec.encode(&status) {
        Ok(value) => {
            OwnError { value: value.into(), text: status.message, code: Some(status.code), metadata }
                .with_cause(cause)
                .into()
        }
        Err(error) => Failure::new(Outcome::Unknown, Reason::BadReply, error.to_string()).into(),
    }
}

// === impl ImportedService ===

impl RawService for ImportedService {
    fn signals_change(&self, method: usize) -> bool {
        description::may_have_side_effects(&self.methods[method].descriptor)
    }

    async fn call(&self, cx: &Context, mut call: RawCall) -> Result<RawAnswer, RawError> {
        let (ImportedMethod { path, descriptor }, codec) = (&self.methods[call.method], call.codec);
        let has_download = descriptor.is_server_streaming();
        let has_streams = has_download || descriptor.is_client_streaming();
        let kind = if has_streams { RequestKind::Streaming } else { RequestKind::Unary };
        let slot = self.link.reserve(kind).await?;
        // Send no deadline if the response is a stream: the mesh deadline covers only the start of the
        // response, but a gRPC deadline would also cover all its items.
        let headers = headers::for_request(cx, &call, cx.remaining().filter(|_| !has_download))?;
        // Use a separate account, because a local gateway may have reserved the caller's share for the
        // answer.
        let holder = ("import", cx.original_caller().name());
        let account = self.link.budget(|| cx.node_ref()).account(holder).lasting();
        let streams = has_download.then(|| OpenEnded::new(cx.node_ref()));
        if let Some(streams) = &streams {
            call.upload = call.upload.map(|items| streams.upload(items));
        }
        let messages = messages(call, Converter::new(codec, &account, || self.current(descriptor.input())))?;
        let responses = Responses {
            service: self.clone(),
            descriptor: descriptor.output(),
            codec,
            account: account.clone(),
        };
        let mut request = self.link.request(path, headers, messages)?;
        request.allow_messages_of(cx.node_ref().limits().message_bytes_max);
        // A single request message is already charged, as the arguments of its call.
        if descriptor.is_client_streaming() {
            request.charge_upload_to(account.clone());
        }
        request.charge_to(account);
        if let Some(streams) = streams {
            let changes =
                ChangeNotifier(description::may_have_side_effects(descriptor).then(|| cx.change_signal()));
            let wait = if descriptor.is_client_streaming() { HEADERS_WAIT_MAX / 4 } else { HEADERS_WAIT_MAX };
            let wait = cx.remaining().map_or(wait, |remaining| wait.min(remaining / 2));
            let download = Download { responses, changes, trailers: cx.stream_trailers() };
            return Ok(download.start(slot, request, wait, streams).await);
        }
        let unary_reply =
            self.link.send_on(slot, kind, request).and_then(Reply::single).await.map_err(|failure| {
                // Report a timeout if the deadline has passed, because some servers reset an expired call without
                // sending a status.
                if cx.remaining() == Some(Duration::ZERO) {
                    Failure::new(failure.outcome(), Reason::DeadlineExceeded, "no answer before the deadline")
                } else {
                    failure
                }
            });
        let UnaryReply { result, headers, trailers } = unary_reply?;
        let metadata = headers::response_metadata(&headers, &trailers);
        match result {
            Ok(message) => Ok(RawAnswer {
                body: RawBody::Value(responses.convert(message, cx.remaining()).await?),
                metadata,
            }),
            Err(status) if is_interruption(status.code, descriptor) => {
                Err(interrupted(&status).with_status_details(headers::error_details(&trailers, 0)).into())
            }
            Err(status) => Err(service_error(self.cause_of(&status, &trailers), status, codec, metadata)),
        }
    }
}

// === impl ChangeNotifier ===

impl ChangeNotifier {
    fn notify(&self) {
        if let Some(signal) = &self.0 {
            signal.changed();
        }
    }
}

impl Drop for ChangeNotifier {
    fn drop(&mut self) {
        self.notify();
    }
}
