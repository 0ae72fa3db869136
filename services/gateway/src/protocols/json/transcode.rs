//! Applies a `google.api.http` rule to the values and streams of a call.

use std::mem;

use bytes::Bytes;
use futures_util::StreamExt;
use qmesh::{Code, Failure, Outcome, Reason, Receiver, raw::RawBody};
use qmesh_schema::{Method, Part, UrlFields};

use crate::dispatch::{call::ExternalCall, catalog::HttpRoute, status::Status};

/// Replaces the body in `call` with the request message. In an upload, each item gets the URL's fields.
///
/// # Errors
/// The body is not JSON, or the route takes none.
pub(super) fn request(url: UrlFields, method: &Method, call: &mut ExternalCall) -> Result<(), Status> {
    let body = mem::take(&mut call.arguments);
    if !method.upload {
        let arguments = url.with_body(Part::Arguments, &body);
        call.arguments = arguments.map_err(|why| Status::refusal(Code::InvalidArgument, why.to_string()))?;
        return Ok(());
    }
    let item = move |(index, line): (usize, Result<Bytes, Failure>)| {
        url.with_body(Part::UploadItem, &line?).map_err(|why| {
            Failure::new(Outcome::Unknown, Reason::BadArguments, format!("item {}: {why}", index + 1))
        })
    };
    let lines = call.upload.take().unwrap_or_else(|| Receiver::of([body]));
    call.upload = Some(Receiver::from_stream(lines.enumerate().map(item)));
    Ok(())
}

/// Selects the rule's `response_body` from the response, or from each of its items.
///
/// # Errors
/// The response does not have the form of its message.
pub(super) fn response(route: &HttpRoute, body: RawBody) -> Result<RawBody, Failure> {
    let route = route.clone();
    let select = move |response: Result<Bytes, Failure>| {
        route.rule().response_body(response?).map_err(|why| {
            Failure::new(
                Outcome::Unknown,
                Reason::BadReply,
                format!("the answer does not fit the route: {why}"),
            )
        })
    };
    Ok(match body {
        RawBody::Value(value) => RawBody::Value(select(Ok(value))?),
        RawBody::Items(items) => RawBody::Items(Receiver::from_stream(StreamExt::map(items, select))),
    })
}
