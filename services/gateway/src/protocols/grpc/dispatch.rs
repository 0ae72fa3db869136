//! Turns a request decoded by `connectrpc` into a mesh call.

use std::{future::ready, sync::Arc, time::Duration};

use bytes::Bytes;
use connectrpc::{
    CodecFormat, ConnectError, Dispatcher, EncodedBody, EncodedStream, MethodDescriptor, MethodKind, Payload,
    Protocol, RequestContext, Response, ServiceResult,
    dispatcher::{RequestStream, StreamingResult, UnaryResult},
};
use futures_util::{StreamExt as _, TryStreamExt as _, future::BoxFuture, stream};
use qmesh::{
    Code, Failure, Outcome, Reason,
    raw::{RawAnswer, RawBody},
};
use qmesh_ingress::Named;
use qmesh_schema::Form;

use super::{
    health, reflection,
    routes::{Route, Routes, Target},
    uncompressed,
    upload::Upload,
};
use crate::{
    dispatch::{
        call::{self, ExternalCall},
        metadata,
        shared::Shared,
        status::Status,
    },
    http::items::{self, Items},
};

/// Maximum deadline margin. The mesh call times out before the client does, so that the client still receives
/// the outcome. The margin is a sixteenth of the remaining time, capped at this value.
const DEADLINE_MARGIN_MAX: Duration = Duration::from_millis(200);
/// The header that names a gRPC call's message compression. Handlers read it and may set it.
pub(super) const ENCODING: &str = "grpc-encoding";
const GZIP: &str = "gzip";

/// Serves the requests that [`Grpc`](super::Grpc) has admitted.
pub(super) struct Dispatch {
    pub(super) shared: Arc<Shared>,
    pub(super) routes: Routes,
}

/// The request extension that carries the route and caller through `connectrpc`.
#[derive(Clone)]
pub(super) struct Admitted {
    pub(super) route: Route,
    /// The authenticated caller. `None` only for a health check.
    pub(super) authenticated: Option<Named>,
}

/// One call of a method.
pub(super) struct Call {
    shared: Arc<Shared>,
    target: Target,
    /// The authenticated caller, and when its credentials expire.
    pub(super) authenticated: Named,
    pub(super) context: RequestContext,
    /// The client's encoding: binary Protobuf or Protobuf JSON.
    form: Form,
}

/// The client's request message or stream.
pub(super) enum Input {
    Message(Bytes),
    Messages(Items),
}

impl Dispatch {
    pub(super) fn new(shared: &Arc<Shared>) -> Self {
        Self { shared: Arc::clone(shared), routes: Routes::new(shared) }
    }

    pub(super) fn call(
        &self,
        target: Target,
        authenticated: Named,
        context: RequestContext,
        format: CodecFormat,
    ) -> Call {
        let form = if format == CodecFormat::Json { Form::ProtoJson } else { Form::Protobuf };
        Call { shared: Arc::clone(&self.shared), target, authenticated, context, form }
    }

    /// Wraps a stream of one of the gateway's own services. The stream counts against the stream limit, and
    /// ends when the caller's credentials expire or are revoked.
    fn built_in_stream(&self, authenticated: Named, items: EncodedStream) -> ServiceResult<EncodedStream> {
        let shared = Arc::clone(&self.shared);
        let reservation = shared.count_stream()?;
        let auth_expiry = stream::once(async move {
            let _reservation = reservation;
            Some(Err(shared.auth_expiry(&authenticated).await.into()))
        });
        let with_end_marker = stream::select(items.map(Some).chain(stream::iter([None])), auth_expiry);
        Response::stream_ok(with_end_marker.scan((), |(), item| ready(item)))
    }
}

/// Returns a request's route and caller, if the method is of the kind that `connectrpc` invoked.
fn admitted(context: &mut RequestContext, kind: MethodKind) -> Option<(Route, Option<Named>)> {
    let Admitted { route, authenticated } = context.extensions_mut().remove()?;
    (route.descriptor().kind == kind).then_some((route, authenticated))
}

/// The error for a request whose kind (unary or streaming) does not match the method. Either the client
/// called it incorrectly, or the method has just changed.
fn wrong_method_kind<T: Send + 'static>(path: &str) -> BoxFuture<'static, ServiceResult<T>> {
    let text = format!(
        "the request does not match the kind of {path} (unary or streaming); Connect streams use the content type application/connect+proto"
    );
    Box::pin(ready(Err(Status::refusal(Code::Unimplemented, text).into())))
}

// === impl Dispatch ===

impl Dispatcher for Dispatch {
    fn lookup(&self, path: &str) -> Option<MethodDescriptor> {
        self.routes.find(path).map(|route| route.descriptor())
    }

    fn call_unary(
        &self,
        path: &str,
        mut cx: RequestContext,
        request: Payload,
        format: CodecFormat,
    ) -> UnaryResult {
        match admitted(&mut cx, MethodKind::Unary) {
            Some((Route::Method(target), Some(authenticated))) => self
                .call(target, authenticated, cx, format)
                .into_unary(Input::Message(request.bytes().clone())),
            Some((Route::HealthCheck, authenticated)) => {
                let caller = authenticated.as_ref().map(|authenticated| &authenticated.caller);
                Box::pin(ready(health::check(&self.shared, caller, request)))
            }
            _ => wrong_method_kind(path),
        }
    }

    fn call_server_streaming(
        &self,
        path: &str,
        mut cx: RequestContext,
        request: Bytes,
        format: CodecFormat,
    ) -> StreamingResult {
        match admitted(&mut cx, MethodKind::ServerStreaming) {
            Some((Route::Method(target), Some(authenticated))) => {
                Box::pin(self.call(target, authenticated, cx, format).items(Input::Message(request)))
            }
            Some((Route::HealthWatch, Some(authenticated))) => {
                let (shared, caller) = (Arc::clone(&self.shared), authenticated.caller.clone());
                let statuses = health::watch(shared, caller, Payload::new(request, format));
                Box::pin(ready(statuses.and_then(|statuses| self.built_in_stream(authenticated, statuses))))
            }
            _ => wrong_method_kind(path),
        }
    }

    fn call_client_streaming(
        &self,
        path: &str,
        mut cx: RequestContext,
        _empty: RequestStream,
        format: CodecFormat,
    ) -> UnaryResult {
        let Some(requests) = Upload::take(&mut cx) else { return wrong_method_kind(path) };
        match admitted(&mut cx, MethodKind::ClientStreaming) {
            Some((Route::Method(target), Some(authenticated))) => {
                self.call(target, authenticated, cx, format).into_unary(Input::Messages(requests))
            }
            _ => wrong_method_kind(path),
        }
    }

    fn call_bidi_streaming(
        &self,
        path: &str,
        mut cx: RequestContext,
        _empty: RequestStream,
        format: CodecFormat,
    ) -> StreamingResult {
        let Some(requests) = Upload::take(&mut cx) else { return wrong_method_kind(path) };
        match admitted(&mut cx, MethodKind::BidiStreaming) {
            Some((Route::Method(target), Some(authenticated))) => {
                Box::pin(self.call(target, authenticated, cx, format).items(Input::Messages(requests)))
            }
            Some((Route::Reflection, Some(authenticated))) => {
                let (shared, caller) = (Arc::clone(&self.shared), authenticated.caller.clone());
                let requests = requests.map_err(|error| ConnectError::from(Status::from(error))).boxed();
                Box::pin(ready(self.built_in_stream(
                    authenticated,
                    reflection::answers(shared, caller, path, requests, format),
                )))
            }
            _ => wrong_method_kind(path),
        }
    }
}

// === impl Call ===

impl Call {
    fn into_unary(self, input: Input) -> UnaryResult {
        Box::pin(async move { Ok(self.value(input).await?.map_body(EncodedBody::from)) })
    }

    /// Calls a method that returns one value.
    pub(super) async fn value(&self, input: Input) -> ServiceResult<Bytes> {
        match self.invoke(input).await? {
            (RawBody::Value(value), response) => Ok(response.map_body(|()| value)),
            (RawBody::Items(_), _) => Err(wrong_response_kind()),
        }
    }

    /// Calls a method that returns a stream.
    async fn items(self, input: Input) -> ServiceResult<EncodedStream> {
        let (RawBody::Items(items), response) = self.invoke(input).await? else {
            return Err(wrong_response_kind());
        };
        let items = items.map_ok(EncodedBody::from).map_err(|failure| Status::from(failure).into());
        Ok(response.map_body(|()| items.boxed()))
    }

    /// Makes the call. Returns the result, and a response without a body that holds the headers and trailers.
    async fn invoke(&self, input: Input) -> Result<(RawBody, Response<()>), Status> {
        let mut call = ExternalCall::from_headers(self.context.headers())?;
        call.trailers = self.context.extensions().get().cloned();
        let is_gzip = self.context.header(ENCODING).is_some_and(|encoding| encoding == GZIP);
        call.metadata.extend(is_gzip.then(|| (ENCODING.to_owned(), GZIP.to_owned())));
        match input {
            Input::Message(arguments) => call.arguments = arguments,
            Input::Messages(messages) => {
                let first =
                    self.target.method().opens_with_arguments.then_some("the first message of the stream");
                Box::pin(items::upload(&self.shared, messages, first, &mut call)).await?;
            }
        }
        let remaining = self
            .context
            .time_remaining()
            .map(|remaining| remaining - (remaining / 16).min(DEADLINE_MARGIN_MAX));
        call.timeout = call.timeout.into_iter().chain(remaining).min();
        (call.validity, call.claims) = (self.authenticated.validity(), self.authenticated.claims());

        let (caller, service, method) =
            (&self.authenticated.caller, &self.target.service, self.target.method());
        let RawAnswer { body, metadata } =
            call::call(&self.shared, caller, service, method, self.form, call).await?;
        let mut response = Response::new(());
        response.compress = match metadata.headers.iter().find(|(name, _)| name == ENCODING) {
            Some((_, chosen)) => Some(chosen == GZIP),
            // Do not compress unless the request was compressed: most gRPC clients advertise gzip, but few
            // want its CPU cost.
            None if !is_gzip && self.context.protocol() == Some(Protocol::Grpc) => Some(false),
            None => None,
        };
        if let RawBody::Items(_) = body
            && let Some((_, list)) = metadata.headers.iter().find(|(name, _)| name == uncompressed::HEADER)
        {
            response.compress = Some(false);
            if let Ok(list) = list.parse() {
                response.headers.insert(uncompressed::HEADER, list);
            }
        }
        metadata::add_to(&mut response.headers, "", &metadata.headers);
        metadata::add_to(&mut response.trailers, "", &metadata.trailers);
        Ok((body, response))
    }
}

fn wrong_response_kind() -> ConnectError {
    Status::from(Failure::new(
        Outcome::Unknown,
        Reason::BadReply,
        "the response does not match the method's kind (unary or streaming)",
    ))
    .into()
}
