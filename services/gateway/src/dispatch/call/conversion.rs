//! Converts the values of one call, and chooses its codec in the mesh.
//!
//! A Rust contract is called in `msgpack-exact` where its types allow that. An endpoint may still reject the
//! codec or the arguments: it has a raw handler, or its type has a form that the description does not show.
//! The call has then not run, and is sent again as JSON.
//!
//! Every conversion writes into memory that is reserved beforehand.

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
    Caller, Cause, Code, Codec, Failure, Outcome, Reason, Receiver,
    raw::{Meter, OwnError, RawAnswer, RawBody, RawError, RawRequest},
};
use qmesh_ingress::{
    Disclosure,
    budget::{Reservation, Shortage, convert_within},
    replicas,
};
use qmesh_schema::{ConvertError, Converter, Form, Format, Method, Part};
use tokio::time::Instant;

use crate::dispatch::{catalog::Service, memory::CallMemory, shared::Shared, status::Status};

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

/// The method that a call goes to, and its caller.
#[derive(Clone, Copy)]
pub(super) struct Target<'a> {
    pub(super) shared: &'a Shared,
    pub(super) caller: &'a Caller,
    pub(super) service: &'a Service,
    pub(super) method: &'a Method,
}

/// An upload that stays available for a second attempt until the first one reads from it.
type UnreadUpload = Arc<Mutex<Option<Receiver<Bytes>>>>;

// === impl Target ===

impl<'a> Target<'a> {
    /// The Protobuf contract that has replaced the one with which the call started.
    fn newer_service(&self) -> Option<Arc<Service>> {
        let is_protobuf = |service: &Service| service.contract.codec() == Codec::Protobuf;
        let services = is_protobuf(self.service).then(|| self.shared.catalog.snapshot())?;
        let current = services.get(self.service.contract.name())?;
        (!std::ptr::eq(&raw const **current, self.service) && is_protobuf(current))
            .then(|| Arc::clone(current))
    }

    /// The same method in another version of the contract, unless the methods differ.
    fn within(self, service: &'a Service) -> Option<Self> {
        let method = service.contract.method(&self.method.name)?;
        (service.contract.description().methods == self.service.contract.description().methods)
            .then_some(Self { service, method, ..self })
    }

    /// Rejects converted input that a map or presence would not keep as it is.
    fn check_exact(&self, input: &[u8]) -> Result<(), String> {
        // Only these methods take arbitrary values, which always travel as JSON.
        let has_value = replicas::is_service(self.service.contract.name())
            && matches!(&*self.method.name, "set" | "join");
        if has_value { replicas::check_exact(input) } else { Ok(()) }
    }

    fn for_arguments(&self) -> Reservation {
        self.shared.memory.account(self.caller).into_reservation()
    }

    /// Items rank with the backlog of their stream.
    fn for_item(&self) -> Reservation {
        self.shared.memory.account(self.caller).lasting().into_reservation()
    }
}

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

    fn converter<'a>(&self, target: &Target<'a>) -> Converter<'a> {
        let converter = target.service.contract.converter(target.method);
        if self.prefers_binary.load(Relaxed) { converter.prefer_binary() } else { converter }
    }

    fn for_input<'a>(&self, target: &Target<'a>, bytes_max: usize) -> Converter<'a> {
        self.converter(target).with_bytes_max(self.input_bytes_max.min(bytes_max))
    }

    /// Converts the caller's arguments.
    pub(super) fn arguments(&self, target: &Target<'_>, arguments: &Bytes) -> Result<Bytes, Status> {
        let attempt = limited(|bytes_max| {
            self.for_input(target, bytes_max).to_mesh(
                Part::Arguments,
                self.encoding.arguments,
                arguments.clone(),
            )
        });
        let converted = convert_within(arguments.len(), || target.for_arguments(), attempt);
        let converted = converted.map_err(|shortage| shortage.why)?.map_err(|why| {
            let is_too_large = matches!(why, ConvertError::TooLarge(_));
            Status::refusal(
                if is_too_large { Code::ResourceExhausted } else { Code::InvalidArgument },
                why.to_string(),
            )
        })?;
        target.check_exact(&converted).map_err(|why| Status::refusal(Code::InvalidArgument, why))?;
        Ok(converted)
    }

    /// Converts the item at position `number` of the caller's upload.
    pub(super) fn upload_item(
        &self,
        target: &Target<'_>,
        number: usize,
        item: &Bytes,
    ) -> Result<Bytes, Failure> {
        let attempt = limited(|bytes_max| {
            self.for_input(target, bytes_max).to_mesh(Part::UploadItem, self.encoding.upload, item.clone())
        });
        let (reason, why) = match convert_within(item.len(), || target.for_item(), attempt) {
            Ok(Ok(item)) => match target.check_exact(&item) {
                Ok(()) => return Ok(item),
                Err(why) => (Reason::BadArguments, why),
            },
            Ok(Err(why @ ConvertError::TooLarge(_))) => (Reason::TooLarge, why.to_string()),
            Ok(Err(why)) => (Reason::BadArguments, why.to_string()),
            Err(Shortage { why, .. }) => (why.reason(), why.to_string()),
        };
        Err(Failure::new(Outcome::Unknown, reason, format!("item {number}: {why}")))
    }

    /// Converts an item of the response stream.
    pub(super) fn download_item(&self, target: &Target<'_>, item: &Bytes) -> Result<Bytes, Failure> {
        let attempt = limited(|bytes_max| self.answer(target, item, bytes_max));
        let converted = convert_within(item.len(), || target.for_item(), attempt);
        converted.map_err(Shortage::undeliverable)?.map_err(|why| bad_answer(&why))
    }

    /// Converts a response's value or error. Stream items are left unchanged.
    pub(super) fn response(
        &self,
        target: &Target<'_>,
        response: Result<RawAnswer, RawError>,
        memory: &mut CallMemory<'_>,
    ) -> Result<RawAnswer, Status> {
        let mut response = response.map_err(|error| {
            let disclosure = Disclosure::of(&target.shared.node);
            match error {
                RawError::Service(mut own) => {
                    let cause = own.take_cause();
                    let error = self.error_value(target, &own, cause, memory);
                    own.text = disclosure.marked_message(cause, own.code, &own.text);
                    if cause.is_some_and(Cause::is_internal)
                        && matches!(own.code, Some(Code::Unknown | Code::Internal))
                    {
                        // The details of an uncaught error may have a stack trace.
                        own.metadata.trailers.retain(|(name, _)| name != crate::dispatch::details::TRAILER);
                    }
                    Status { error, ..own.into() }
                }
                RawError::Failed(failure) => disclosure.failure(failure).into(),
            }
        })?;
        if let RawBody::Value(value) = &mut response.body {
            let converted =
                memory.convert(value.len(), limited(|bytes_max| self.answer(target, value, bytes_max)))?;
            *value = converted.map_err(|why| bad_answer(&why))?;
        }
        Ok(response)
    }

    /// Converts the value of a service's own error. That of a newer contract may fail to convert.
    fn error_value(
        &self,
        target: &Target<'_>,
        own: &OwnError,
        cause: Option<Cause>,
        memory: &mut CallMemory<'_>,
    ) -> Option<Bytes> {
        let mut convert = |format, value: &Bytes| {
            let attempt = limited(|bytes_max| {
                self.converter(target).with_bytes_max(bytes_max).to_client(Part::Error, format, value.clone())
            });
            memory.convert(value.len(), attempt).ok()?.ok()
        };
        let json = convert(Format::Json, &own.value)?;
        let shown =
            Disclosure::of(&target.shared.node).marked_value(cause, own.code, &own.text, json.clone())?;
        match self.encoding.error {
            Format::Json => Some(shown),
            format if shown == json => convert(format, &own.value),
            format => {
                convert(format, &self.converter(target).to_mesh(Part::Error, Format::Json, shown).ok()?)
            }
        }
    }

    fn answer(&self, target: &Target<'_>, value: &Bytes, bytes_max: usize) -> Result<Bytes, ConvertError> {
        // An import may have learned the type of an `Any` during this call.
        let newer = target.newer_service();
        let target = &newer.as_deref().and_then(|newer| target.within(newer)).unwrap_or(*target);
        let converter = self.converter(target).with_bytes_max(bytes_max);
        match self.encoding.answer {
            AnswerFormat::Plain(format) => converter.to_client(Part::Answer, format, value.clone()),
            AnswerFormat::Custom(write) => write(target.service, target.method, converter, value.clone()),
        }
    }

    /// Sends a request whose arguments this value has converted.
    pub(super) async fn send(
        &self,
        target: &Target<'_>,
        mut request: RawRequest,
        meter: Arc<dyn Meter>,
    ) -> Result<RawAnswer, RawError> {
        let Target { shared, caller, service, method } = *target;
        let codec = self.converter(target).codec();
        let client = service.client(&shared.node, caller, codec);
        if codec != Codec::Exact {
            return client.call_metered(request, Some(meter)).await;
        }
        let unread = request.upload.take().map(|items| UnreadUpload::new(Mutex::new(Some(items))));
        let deadline = request.timeout.map(|timeout| Instant::now() + timeout);
        let first = copy(&request, unread.clone());
        let rejection = match client.call_metered(first, Some(Arc::clone(&meter))).await {
            Err(RawError::Failed(failure)) if rejects_encoding(&failure) => failure,
            response => return response,
        };
        request.upload = unread.and_then(|unread| unread.lock().take());
        let mut reservation = target.for_arguments();
        let attempt = limited(|bytes_max| {
            self.for_input(target, bytes_max).arguments_as_json(request.arguments.clone())
        });
        let json = convert_within(request.arguments.len(), || &mut reservation, attempt).map_err(
            |Shortage { why, .. }| Failure::new(Outcome::NotExecuted, why.reason(), why.to_string()),
        )?;
        let Some(arguments) = json.ok().filter(|_| request.upload.is_some() == method.upload) else {
            return Err(rejection.into());
        };
        self.prefers_binary.store(false, Relaxed);
        let timeout = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
        let client = service.client(&shared.node, caller, Codec::Json);
        let response =
            Box::pin(client.call_metered(RawRequest { arguments, timeout, ..request }, Some(meter))).await;
        if !matches!(response, Err(RawError::Failed(_))) {
            service.needs_json.store(true, Relaxed);
        }
        response
    }
}

/// Adapts a conversion for [`convert_within`]. Exceeding a lower limit than the one that it is given is
/// final.
pub(crate) fn limited(
    convert: impl Fn(usize) -> Result<Bytes, ConvertError>,
) -> impl Fn(usize) -> Option<Result<Bytes, ConvertError>> {
    move |bytes_max| match convert(bytes_max) {
        Err(ConvertError::TooLarge(limit)) if limit == bytes_max => None,
        converted => Some(converted),
    }
}

fn bad_answer(why: &ConvertError) -> Failure {
    let (reason, problem) = match why {
        ConvertError::TooLarge(_) => (Reason::TooLarge, "the call has run, but its answer cannot be sent"),
        _ => (Reason::BadReply, "the answer does not fit the contract"),
    };
    Failure::new(Outcome::Unknown, reason, format!("{problem}: {why}"))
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
