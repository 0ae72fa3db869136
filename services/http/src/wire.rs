//! Requests and responses as Protobuf messages, and the rest of a body as the items of an attachment.

use std::{future::ready, iter};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, request, response,
    uri::PathAndQuery,
};
use http_body::Frame;
use hyper::ext::ReasonPhrase;
use prost::Message as _;
use qmesh::{Failure, NodeRef, Outcome, Reason, Receiver, raw::StreamStatus};
use qmesh_ingress::budget::{Account, backlog::Backlog};

use crate::{
    body::{Body, Start},
    contract, grpc, headers,
    statuses::Status,
};

/// Maximum size of a message, which bounds the memory for decoding it.
const MESSAGE_BYTES_MAX: usize = 512 << 10;
/// Maximum size of an item. With its frame, it fits into one read of the receiving node.
const ITEM_BYTES_MAX: usize = (64 << 10) - 64;
/// Maximum number of headers or trailers in a message. A `HeaderMap` panics at a few times as many.
const FIELDS_MAX: usize = 8192;

/// A request, a response, or an interim response.
#[derive(Clone, PartialEq, prost::Message)]
struct Message {
    #[prost(bytes = "bytes", tag = "1")]
    method: Bytes,
    /// The path and the query.
    #[prost(bytes = "bytes", tag = "2")]
    target: Bytes,
    #[prost(uint32, tag = "3")]
    status: u32,
    /// The reason phrase, unless it is the usual one.
    #[prost(bytes = "bytes", tag = "4")]
    reason: Bytes,
    /// A line `name:value\n` for each header.
    #[prost(bytes = "bytes", tag = "5")]
    headers: Bytes,
    #[prost(bytes = "bytes", tag = "6")]
    body: Bytes,
    #[prost(bytes = "bytes", optional, tag = "7")]
    trailers: Option<Bytes>,
    /// The encoded interim responses.
    #[prost(bytes = "bytes", repeated, tag = "8")]
    interim: Vec<Bytes>,
    /// See [`Cleared`].
    #[prost(string, tag = "9")]
    cleared: String,
}

/// The start of a request.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Line {
    #[prost(bytes = "vec", tag = "1")]
    pub(crate) method: Vec<u8>,
    #[prost(string, tag = "2")]
    target: String,
}

/// An extension of a request: the only methods that it may reach, with spaces between them.
#[derive(Clone, Debug)]
pub(crate) struct Cleared(pub(crate) String);

/// An extension of a response: the interim responses that preceded it, such as 103.
#[derive(Clone, Debug, Default)]
pub(crate) struct Interim(pub(crate) Vec<(StatusCode, HeaderMap)>);

pub(crate) fn encode_request(head: &request::Parts, start: &Start) -> Bytes {
    let target = match head.uri.query() {
        Some(query) => [head.uri.path(), "?", query].concat(),
        None => head.uri.path().to_owned(),
    };
    let method = Bytes::copy_from_slice(head.method.as_str().as_bytes());
    let cleared = head.extensions.get::<Cleared>().map(|it| it.0.clone()).unwrap_or_default();
    Message { method, target: target.into(), cleared, ..Message::new(&head.headers, start) }.into_bytes()
}

pub(crate) fn encode_response(head: &response::Parts, start: &Start) -> Bytes {
    let interim =
        head.extensions.get::<Interim>().into_iter().flat_map(|all| &all.0).map(|(status, headers)| {
            Message { status: status.as_u16().into(), ..Message::new(headers, &Start::default()) }
                .into_bytes()
        });
    let reason = head.extensions.get::<ReasonPhrase>().cloned().map(Bytes::from).unwrap_or_default();
    let (status, interim) = (head.status.as_u16().into(), interim.collect());
    Message { status, reason, interim, ..Message::new(&head.headers, start) }.into_bytes()
}

/// The status of an encoded response.
pub(crate) fn status(response: &Bytes) -> Option<Status> {
    let message = Message::read(response.clone())?;
    let (status, headers) = message.response_head()?;
    Some(Status::of(status, &headers, message.trailers.as_ref().and_then(decode_fields).as_ref()))
}

/// A hash of a request's path. Segments with digits are left out, since they are usually ids.
pub(crate) fn route(request: Bytes) -> u64 {
    let Some(Message { target, .. }) = Message::read(request) else { return 0 };
    let path = target.split(|byte| *byte == b'?').next().unwrap_or_default();
    let names = path.split(|byte| *byte == b'/').filter(|segment| !segment.iter().any(u8::is_ascii_digit));
    names.fold(0, |hash, name| xxhash_rust::xxh3::xxh3_64_with_seed(name, hash))
}

/// Returns `None` if the message is malformed, or its length contradicts its body.
pub(crate) fn decode_request(bytes: Bytes, rest: Option<Body>) -> Option<Request<Body>> {
    let message = Message::read(bytes)?;
    let (mut headers, is_whole) = (decode_fields(&message.headers)?, rest.is_none());
    if headers.contains_key(http::header::CONTENT_LENGTH) {
        let length =
            headers::content_length(&headers).filter(|it| !is_whole || *it == message.body.len() as u64)?;
        headers.insert(http::header::CONTENT_LENGTH, length.into());
    }
    let mut request = Request::new(message.body(rest)?);
    *request.method_mut() = Method::from_bytes(&message.method).ok()?;
    let target = Some(message.target).filter(|target| target.starts_with(b"/") || target == "*")?;
    *request.uri_mut() = PathAndQuery::from_maybe_shared(target).ok()?.into();
    *request.headers_mut() = headers;
    if !message.cleared.is_empty() {
        request.extensions_mut().insert(Cleared(message.cleared));
    }
    Some(request)
}

/// Returns `None` if the message is malformed.
pub(crate) fn decode_response(bytes: Bytes, rest: Option<Body>) -> Option<Response<Body>> {
    let message = Message::read(bytes)?;
    let mut response = Response::new(message.body(rest)?);
    (*response.status_mut(), *response.headers_mut()) = message.response_head()?;
    if !message.reason.is_empty() {
        response.extensions_mut().insert(ReasonPhrase::try_from(message.reason).ok()?);
    }
    if !message.interim.is_empty() {
        let decode = |bytes| Message::read(bytes)?.response_head().filter(|(status, _)| is_interim(*status));
        response
            .extensions_mut()
            .insert(Interim(message.interim.into_iter().map(decode).collect::<Option<_>>()?));
    }
    Some(response)
}

/// Whether a status is passed on as [`Interim`]. 100 belongs to one hop, and 101 is final.
pub(crate) fn is_interim(status: StatusCode) -> bool {
    (102..200).contains(&status.as_u16())
}

/// Encodes a body as items of data. An empty item announces the last item, which holds the trailers.
pub(crate) fn send(body: Body, node: &NodeRef, account: Account) -> Receiver<Bytes> {
    let items = body.frames().map_ok(|frame| {
        let trailers = frame.trailers_ref().map(|trailers| [Bytes::new(), encode_fields(trailers)]);
        let mut data = frame.into_data().unwrap_or_default();
        let pieces =
            iter::from_fn(move || (!data.is_empty()).then(|| data.split_to(data.len().min(ITEM_BYTES_MAX))));
        stream::iter(pieces.chain(trailers.into_iter().flatten())).map(Ok)
    });
    Receiver::from_stream(Backlog::upload(
        Receiver::from_stream(items.try_flatten()),
        node,
        account.lasting(),
        None,
    ))
}

/// Decodes the items of [`send`]. The trailers of a response may have an error for its `status`.
pub(crate) fn receive(
    items: Receiver<Bytes>,
    status: Option<StreamStatus>,
    node: &NodeRef,
    account: Account,
) -> Result<Body, Failure> {
    let mut is_last = false;
    Ok(Body::of(Backlog::download(items, node, account.lasting())?.try_filter_map(move |item| {
        let malformed = || Failure::new(Outcome::Unknown, Reason::Protocol, "the trailers are malformed");
        ready(match std::mem::replace(&mut is_last, item.is_empty()) {
            true => decode_trailers(&item, status.as_ref()).map(Some).ok_or_else(malformed),
            false => Ok((!is_last).then(|| Frame::data(item))),
        })
    })))
}

impl Line {
    pub(crate) fn of(request: &[u8]) -> Option<Self> {
        Self::decode(request).ok()
    }

    pub(crate) fn path(&self) -> &str {
        self.target.split(['?', '#']).next().unwrap_or_default()
    }
}

impl Message {
    fn new(headers: &HeaderMap, start: &Start) -> Self {
        let trailers = start.trailers.as_ref().map(encode_fields);
        Self { headers: encode_fields(headers), body: start.data.clone(), trailers, ..Self::default() }
    }

    fn into_bytes(self) -> Bytes {
        self.encode_to_vec().into()
    }

    fn read(bytes: Bytes) -> Option<Self> {
        (bytes.len() <= MESSAGE_BYTES_MAX).then(|| Self::decode(bytes).ok())?
    }

    fn response_head(&self) -> Option<(StatusCode, HeaderMap)> {
        Some((StatusCode::from_u16(self.status.try_into().ok()?).ok()?, decode_fields(&self.headers)?))
    }

    fn body(&self, rest: Option<Body>) -> Option<Body> {
        let rest = match (&self.trailers, rest) {
            (Some(trailers), None) => Body::of(stream::iter([Ok(decode_trailers(trailers, None)?)])),
            (_, rest) => rest.unwrap_or_default(),
        };
        Some(rest.after(self.body.clone()))
    }
}

fn encode_fields(fields: &HeaderMap) -> Bytes {
    let mut lines = Vec::with_capacity(headers::size(fields));
    for (name, value) in fields {
        [name.as_str().as_bytes(), b":", value.as_bytes(), b"\n"]
            .into_iter()
            .for_each(|part| lines.extend_from_slice(part));
    }
    lines.into()
}

fn decode_fields(lines: &Bytes) -> Option<HeaderMap> {
    let mut fields = HeaderMap::with_capacity(12);
    for line in lines.split_inclusive(|byte| *byte == b'\n') {
        let (name, value) =
            line.split_at(line.iter().position(|byte| *byte == b':').filter(|_| fields.len() < FIELDS_MAX)?);
        let value = HeaderValue::from_maybe_shared(lines.slice_ref(value[1..].strip_suffix(b"\n")?)).ok()?;
        fields.try_append(HeaderName::from_bytes(name).ok()?, value).ok()?;
    }
    Some(fields)
}

fn decode_trailers(lines: &Bytes, status: Option<&StreamStatus>) -> Option<Frame<Bytes>> {
    let mut trailers = decode_fields(lines)?;
    if let Some((status, code)) = status.zip(trailers.get(grpc::COUNTS_AS)) {
        status.report_error(grpc::code(code.as_bytes())?);
    }
    headers::keep_end_to_end(&mut trailers, false);
    // Some servers merge trailers into the headers, where these would have been checked or replaced.
    let is_checked = |name: &str| headers::is_forwarding_header(name) || contract::is_override(name);
    let removed: Vec<_> = trailers.keys().filter(|name| is_checked(name.as_str())).cloned().collect();
    for name in removed {
        trailers.remove(name);
    }
    Some(Frame::trailers(trailers))
}
