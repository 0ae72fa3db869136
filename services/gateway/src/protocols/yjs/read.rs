//! Reads a document with an HTTP `GET`.

use http::{
    HeaderValue, Method, Response, StatusCode,
    header::{ALLOW, CACHE_CONTROL},
    request::Parts,
};
use percent_encoding::percent_decode_str;
use qmesh::{Cause, Code, ErrorCode as _};
use qmesh_ingress::Disclosure;
use qmesh_replicas::{
    Error,
    relay::{self, Form, METHOD, READ_METHOD, SERVICE},
};

use crate::{
    dispatch::{access::RequestAuth, shared::Shared, status::Status},
    http::body::{self, Body},
};

/// The start of the path. The document's name follows.
pub(crate) const PATH: &str = "/qmesh/documents/";

pub(crate) async fn serve(shared: &Shared, auth: RequestAuth, request: Parts) -> Response<Body> {
    if !matches!(request.method, Method::GET | Method::HEAD) {
        let mut response = body::empty(StatusCode::METHOD_NOT_ALLOWED);
        response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
        return response;
    }
    let mut response =
        Box::pin(read(shared, &auth, &request)).await.unwrap_or_else(|status| status.problem());
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

async fn read(shared: &Shared, auth: &RequestAuth, request: &Parts) -> Result<Response<Body>, Status> {
    let named = shared.authenticate(auth, None).await?;
    shared.check_rules(&named.caller, SERVICE, READ_METHOD)?;
    // A wildcard does not give the content to a caller whom a rule keeps from connecting.
    if !shared.has_rule_naming(&named.caller, SERVICE, READ_METHOD) {
        shared.check_rules(&named.caller, SERVICE, METHOD)?;
    }
    shared.node.count_call(&named.caller, SERVICE, READ_METHOD)?;
    let name = decode_name(&request.uri.path()[PATH.len()..])?;
    let (form, media_type) = match request.uri.query().unwrap_or_default() {
        "" | "format=json" => (Form::Json, "application/json"),
        "format=yjs" => (Form::Update, "application/octet-stream"),
        _ => return Err(Status::refusal(Code::InvalidArgument, "the query is format=json or format=yjs")),
    };
    let mut memory = shared.memory.account(&named.caller).into_reservation();
    let admit = |bytes| memory.resize(bytes).map_err(|why| Error::Unavailable(why.to_string()));
    let content = Box::pin(relay::read(&shared.node, &name, &named, form, admit))
        .await
        .map_err(|error| status(shared, &error))?;
    let content =
        content.ok_or_else(|| Status::refusal(Code::NotFound, format!("no document {name:?} exists")))?;
    Ok(body::typed(StatusCode::OK, media_type, body::full(memory.attach(content))))
}

pub(super) fn decode_name(encoded: &str) -> Result<String, Status> {
    let name = percent_decode_str(encoded).decode_utf8().map(String::from);
    name.map_err(|_invalid| Status::refusal(Code::InvalidArgument, "the document's name is not UTF-8"))
}

pub(super) fn status(shared: &Shared, error: &Error) -> Status {
    let code = match error {
        error if error.is_deleted() => Code::NotFound,
        error if error.is_transient() => Code::Unavailable,
        error => error.code(),
    };
    let cause = Cause::of(error, Some(code)).max(error.marked_cause());
    Status::refusal(code, Disclosure::of(&shared.node).marked_message(cause, Some(code), &error.to_string()))
}
