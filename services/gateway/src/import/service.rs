//! The endpoint of an imported service, which forwards each mesh call as a gRPC call.

use std::{future::ready, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{TryFutureExt as _, TryStreamExt as _, stream::try_unfold};
use prost_reflect::{MethodDescriptor, ServiceDescriptor};
use qmesh::{
    ChangeSignal, Code, Codec, Context, Failure, Outcome, Reason, Receiver, Status,
    raw::{AnswerMetadata, OwnError, RawAnswer, RawBody, RawCall, RawError, RawService},
};

use super::{
    connection::Slot,
    description,
    exchange::{Next, Reply, Request, UnaryReply},
    headers,
    json::Converter,
    link::Link,
};

/// The state of an imported service: see [`Import::server`](super::Import::server).
#[derive(Clone, Debug)]
pub struct ImportedService {
    link: Arc<Link>,
    /// The methods, in the order of the description.
    methods: Arc<[ImportedMethod]>,
    check_every: Duration,
}

#[derive(Debug)]
struct ImportedMethod {
    /// The HTTP/2 path, such as `/orders.v1.Orders/GetOrder`.
    path: String,
    descriptor: MethodDescriptor,
}

/// Notifies the service's watchers that its state may have changed. The gRPC server keeps working after the
/// handler has returned the response stream. Watchers are therefore notified at each message, and once more
/// when this value is dropped at the end of the stream. Holds `None` if the method has no side effects.
#[derive(Debug)]
struct ChangeNotifier(Option<ChangeSignal>);

impl ImportedService {
    pub(super) fn new(link: Arc<Link>, service: &ServiceDescriptor, check_every: Duration) -> Self {
        let method = |descriptor: MethodDescriptor| ImportedMethod {
            path: format!("/{}/{}", service.full_name(), descriptor.name()),
            descriptor,
        };
        Self { link, methods: service.methods().map(method).collect(), check_every }
    }

    /// Starts the health checks, which run until the service stops.
    #[expect(clippy::unused_async, reason = "a job of a service is async")]
    pub(super) async fn watch(&mut self, cx: &Context) {
        let (link, readiness, check_every) = (Arc::clone(&self.link), cx.readiness(), self.check_every);
        cx.spawn(async move { link.watch(readiness, check_every).await });
    }

    /// Returns the server's response stream.
    ///
    /// A server may delay its headers until its first message, which may depend on the caller's messages. The
    /// stream is therefore returned before the server responds, and an error status fails the stream.
    fn download(
        &self,
        slot: Slot,
        request: Box<Request>,
        response_converter: Converter,
        changes: ChangeNotifier,
    ) -> Receiver<Bytes> {
        let link = Arc::clone(&self.link);
        let next = |(mut reply, response_converter, changes): (Reply, Converter, ChangeNotifier)| async move {
            match reply.next().await? {
                Next::Message(message) => {
                    changes.notify();
                    Ok(Some((response_converter.response(message)?, (reply, response_converter, changes))))
                }
                Next::End(Ok(())) => Ok(None),
                Next::End(Err(status)) => {
                    let is_transient = status.code == Code::Unavailable;
                    let failure = if is_transient { interrupted(&status) } else { status.into() };
                    Err(failure.with_status_details(headers::error_details(reply.trailers())))
                }
            }
        };
        let replying = async move {
            Ok(try_unfold((link.send_on(slot, request).await?, response_converter, changes), next))
        };
        Receiver::from_stream(replying.try_flatten_stream())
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
fn service_error(status: Status, codec: Codec, metadata: AnswerMetadata) -> RawError {
    match codec.encode(&status) {
        Ok(value) => {
            OwnError { value: value.into(), text: status.message, code: Some(status.code), metadata }.into()
        }
        Err(error) => Failure::new(Outcome::Unknown, Reason::BadReply, error.to_string()).into(),
    }
}

// === impl ImportedService ===

impl RawService for ImportedService {
    fn signals_change(&self, method: usize) -> bool {
        description::may_have_side_effects(&self.methods[method].descriptor)
    }

    async fn call(&self, cx: &Context, call: RawCall) -> Result<RawAnswer, RawError> {
        let (ImportedMethod { path, descriptor }, codec) = (&self.methods[call.method], call.codec);
        let has_download = descriptor.is_server_streaming();
        let slot = self.link.reserve().await?;
        // Send no deadline if the response is a stream: the mesh deadline covers only the start of the
        // response, but a gRPC deadline would also cover all its items.
        let headers = headers::for_request(cx, &call, cx.remaining().filter(|_| !has_download))?;
        // Use a separate account, because a local gateway may have reserved the caller's share for the
        // answer.
        let holder = ("import", cx.on_behalf_of().unwrap_or_else(|| cx.caller()).name());
        let account = self.link.budget(|| cx.node_ref()).account(holder).lasting();
        let messages = messages(call, Converter::new(codec, &account, || descriptor.input()))?;
        let response_converter = Converter::new(codec, &account, || descriptor.output());
        let mut request = self.link.request(path, headers, messages)?;
        request.allow_messages_of(cx.node_ref().limits().message_bytes_max);
        // A single request message is already charged, as the arguments of its call.
        if descriptor.is_client_streaming() {
            request.charge_upload_to(account.clone());
        }
        request.charge_to(account);
        if has_download {
            let changes =
                ChangeNotifier(description::may_have_side_effects(descriptor).then(|| cx.change_signal()));
            return Ok(RawBody::Items(self.download(slot, request, response_converter, changes)).into());
        }
        let unary_reply = self.link.send_on(slot, request).and_then(Reply::single).await.map_err(|failure| {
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
            Ok(message) => {
                Ok(RawAnswer { body: RawBody::Value(response_converter.response(message)?), metadata })
            }
            Err(status) if is_interruption(status.code, descriptor) => {
                Err(interrupted(&status).with_status_details(headers::error_details(&trailers)).into())
            }
            Err(status) => Err(service_error(status, codec, metadata)),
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
