//! Converts the values of one call, and chooses its codec in the mesh.
//!
//! A Rust contract is called in `msgpack-exact` where its types allow that. An endpoint may still reject the
//! codec or the arguments: it runs on an older node, it has a raw handler, or its type has a form that the
//! description does not show. The call has then not run, and is sent again as JSON.

use std::{
    future::ready,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use qmesh::{
    Caller, Code, Codec, Failure, NodeRef, Outcome, Reason, Receiver,
    raw::{RawAnswer, RawBody, RawError, RawRequest},
};
use qmesh_schema::{ConvertError, Converter, Form, Format, Method, Part};
use tokio::time::Instant;

use crate::dispatch::{catalog::Service, shared::Shared, status::Status};

/// Maximum size of converted arguments or a converted item, as a multiple of the gateway's
/// `message_bytes_max`. JSON needs four characters for a byte. The node's own message limit applies if it is
/// higher. A larger value is rejected before it is complete.
const INPUT_GROWTH_MAX: usize = 4;

/// The formats in which a caller sends and receives values.
#[derive(Clone, Copy)]
pub(crate) struct Encoding {
    pub(crate) arguments: Format,
    pub(crate) upload: Format,
    pub(crate) answer: AnswerFormat,
    /// The format of the service's own error.
    pub(crate) error: Format,
}

/// The format of a response or of its items.
#[derive(Clone, Copy)]
pub(crate) enum AnswerFormat {
    Plain(Format),
    /// A protocol's own writer.
    Custom(fn(&Service, &Method, Converter<'_>, Bytes) -> Result<Bytes, ConvertError>),
}

/// The conversions of one call.
pub(super) struct Conversion {
    encoding: Encoding,
    /// The size limit of converted arguments and items.
    input_bytes_max: usize,
    /// Cleared when the call is sent again as JSON.
    prefers_binary: AtomicBool,
}

/// An upload that stays available for a second attempt until the first one reads from it.
type UnreadUpload = Arc<Mutex<Option<Receiver<Bytes>>>>;

// === impl Encoding ===

impl From<Format> for Encoding {
    fn from(format: Format) -> Self {
        Self { arguments: format, upload: format, answer: AnswerFormat::Plain(format), error: Format::Json }
    }
}

impl From<Form> for Encoding {
    fn from(form: Form) -> Self {
        Format::from(form).into()
    }
}

// === impl Conversion ===

impl Conversion {
    pub(super) fn new(shared: &Shared, service: &Service, encoding: Encoding) -> Self {
        let grown = shared.limits.message_bytes_max.saturating_mul(INPUT_GROWTH_MAX);
        let input_bytes_max = grown.max(shared.node.limits().message_bytes_max);
        Self { encoding, input_bytes_max, prefers_binary: AtomicBool::new(!service.needs_json.load(Relaxed)) }
    }

    fn converter<'a>(&self, service: &'a Service, method: &'a Method) -> Converter<'a> {
        let converter = service.contract.converter(method);
        if self.prefers_binary.load(Relaxed) { converter.prefer_binary() } else { converter }
    }

    fn for_input<'a>(&self, service: &'a Service, method: &'a Method) -> Converter<'a> {
        self.converter(service, method).with_bytes_max(self.input_bytes_max)
    }

    /// Converts the caller's arguments.
    pub(super) fn arguments(
        &self,
        service: &Service,
        method: &Method,
        arguments: Bytes,
    ) -> Result<Bytes, Status> {
        let converted =
            self.for_input(service, method).to_mesh(Part::Arguments, self.encoding.arguments, arguments);
        converted.map_err(|why| {
            let is_too_large = matches!(why, ConvertError::TooLarge(_));
            Status::refusal(
                if is_too_large { Code::ResourceExhausted } else { Code::InvalidArgument },
                why.to_string(),
            )
        })
    }

    /// Converts the item at position `number` of the caller's upload.
    pub(super) fn upload_item(
        &self,
        service: &Service,
        method: &Method,
        number: usize,
        item: Bytes,
    ) -> Result<Bytes, Failure> {
        self.for_input(service, method).to_mesh(Part::UploadItem, self.encoding.upload, item).map_err(|why| {
            let reason = if matches!(why, ConvertError::TooLarge(_)) {
                Reason::TooLarge
            } else {
                Reason::BadArguments
            };
            Failure::new(Outcome::Unknown, reason, format!("item {number}: {why}"))
        })
    }

    /// Converts a response's value, or an item of its stream.
    pub(super) fn answer(&self, service: &Service, method: &Method, value: Bytes) -> Result<Bytes, Failure> {
        let converter = self.converter(service, method);
        let converted = match self.encoding.answer {
            AnswerFormat::Plain(format) => converter.to_client(Part::Answer, format, value),
            AnswerFormat::Custom(write) => write(service, method, converter, value),
        };
        converted.map_err(|why| match why {
            ConvertError::TooLarge(_) => {
                let text = format!("the call has run, but its answer cannot be sent: {why}");
                Failure::new(Outcome::Unknown, Reason::TooLarge, text)
            }
            _ => Failure::new(
                Outcome::Unknown,
                Reason::BadReply,
                format!("the answer does not fit the contract: {why}"),
            ),
        })
    }

    /// Converts a response's value or error. Stream items are left unchanged.
    pub(super) fn response(
        &self,
        service: &Service,
        method: &Method,
        response: Result<RawAnswer, RawError>,
    ) -> Result<RawAnswer, Status> {
        let mut response = response.map_err(|error| {
            // An error from a newer contract may fail to convert. Its message and code are still reported.
            let value = match &error {
                // `own` is the service's own error, as opposed to a failure of the call.
                RawError::Service(own) => self
                    .converter(service, method)
                    .to_client(Part::Error, self.encoding.error, own.value.clone())
                    .ok(),
                RawError::Failed(_) => None,
            };
            Status { error: value, ..error.into() }
        })?;
        if let RawBody::Value(value) = &mut response.body {
            *value = self.answer(service, method, std::mem::take(value))?;
        }
        Ok(response)
    }

    /// Sends a request whose arguments this value has converted.
    pub(super) async fn send(
        &self,
        node: &NodeRef,
        caller: &Caller,
        service: &Service,
        method: &Method,
        mut request: RawRequest,
    ) -> Result<RawAnswer, RawError> {
        let converter = self.for_input(service, method);
        let client = service.client(node, caller, converter.codec());
        if converter.codec() != Codec::Exact {
            return client.call(request).await;
        }
        let unread = request.upload.take().map(|items| UnreadUpload::new(Mutex::new(Some(items))));
        let deadline = request.timeout.map(|timeout| Instant::now() + timeout);
        let rejection = match client.call(copy(&request, unread.clone())).await {
            Err(RawError::Failed(failure)) if rejects_encoding(&failure) => failure,
            response => return response,
        };
        request.upload = unread.and_then(|unread| unread.lock().take());
        let json = converter.arguments_as_json(request.arguments).ok();
        let Some(arguments) = json.filter(|_| request.upload.is_some() == method.upload) else {
            return Err(rejection.into());
        };
        self.prefers_binary.store(false, Relaxed);
        let timeout = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        let client = service.client(node, caller, Codec::Json);
        let response = Box::pin(client.call(RawRequest { arguments, timeout, ..request })).await;
        if !matches!(response, Err(RawError::Failed(_))) {
            service.needs_json.store(true, Relaxed);
        }
        response
    }
}

/// Whether a call has not run, and may succeed in another codec.
fn rejects_encoding(failure: &Failure) -> bool {
    matches!(failure.reason(), Reason::UnknownCodec | Reason::BadArguments)
        && failure.outcome() != Outcome::Unknown
}

/// Copies a request. The copy takes the upload when it first reads from it.
fn copy(request: &RawRequest, upload: Option<UnreadUpload>) -> RawRequest {
    let take =
        |unread: UnreadUpload| stream::once(async move { unread.lock().take() }).filter_map(ready).flatten();
    RawRequest {
        method: Arc::clone(&request.method),
        arguments: request.arguments.clone(),
        upload: upload.map(|unread| Receiver::from_stream(take(unread))),
        download: request.download,
        timeout: request.timeout,
        metadata: request.metadata.clone(),
        traceparent: request.traceparent.clone(),
        tracestate: request.tracestate.clone(),
        key: request.key.clone(),
    }
}
