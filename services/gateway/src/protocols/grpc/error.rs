//! Converts a status to a gRPC or Connect error.

use std::{collections::BTreeMap, ops::Range};

use connectrpc::{ConnectError, ConnectRpcBody, ErrorCode, ErrorDetail};
use data_encoding::BASE64_NOPAD;
use http::{
    Response,
    header::{CONTENT_TYPE, RETRY_AFTER},
};
use http_body_util::BodyExt as _;
use prost::Message as _;
use prost_types::{
    DescriptorProto, FieldDescriptorProto, FileDescriptorProto, MessageOptions,
    field_descriptor_proto::{Label, Type},
};
use qmesh::Outcome;

use crate::{
    dispatch::{
        details, metadata,
        status::{OVERLOADED, Status},
    },
    http::body::Body,
};

/// Maximum length of an error message, and of the JSON of a service's own error. The trailers carry the
/// message twice and the JSON once, and gRPC clients reject more than 8 KiB of trailers. A longer message is
/// truncated, and longer JSON is omitted.
const ERROR_BYTES_MAX: usize = 1024;
/// Delay in milliseconds before a client retries a call that hit a limit.
const PUSHBACK_MS: Range<u32> = 100..300;

/// `google.rpc.ErrorInfo`.
#[derive(Clone, PartialEq, prost::Message)]
struct ErrorInfo {
    #[prost(string, tag = "1")]
    reason: String,
    #[prost(string, tag = "2")]
    domain: String,
    #[prost(btree_map = "string, string", tag = "3")]
    metadata: BTreeMap<String, String>,
}

/// Whether this is the response of a gRPC call that failed before its first message.
pub(super) fn is_early_failure(response: &Response<ConnectRpcBody>) -> bool {
    response.headers().contains_key("grpc-status")
}

/// Converts an early failure to gRPC's "Trailers-Only" form, unless the handler has set headers. `connectrpc`
/// writes the status twice: in the headers, and with details in the trailers. Some clients then lose the
/// details, and gRPC clients never retry a call that received headers.
pub(super) async fn into_trailers_only(response: Response<ConnectRpcBody>) -> Response<Body> {
    let (mut head, body) = response.into_parts();
    head.headers.remove("grpc-status");
    head.headers.remove("grpc-message");
    if head.headers.keys().any(|name| name != CONTENT_TYPE && name != RETRY_AFTER) {
        return Response::from_parts(head, body.map_err(|never| match never {}).boxed_unsync());
    }
    let Ok(body) = body.collect().await;
    head.headers.extend(body.trailers().cloned().unwrap_or_default());
    Response::from_parts(head, Body::default())
}

/// The file that declares [`ErrorInfo`]. Tools fetch it through reflection to show a call's outcome.
pub(super) fn file() -> FileDescriptorProto {
    let text = |text: &str| Some(text.to_owned());
    let field = |(name, number)| FieldDescriptorProto {
        name: text(name),
        json_name: text(name),
        number: Some(number),
        label: Some(Label::Optional.into()),
        r#type: Some(Type::String.into()),
        ..Default::default()
    };
    let entry = DescriptorProto {
        name: text("MetadataEntry"),
        field: [("key", 1), ("value", 2)].map(field).into(),
        options: Some(MessageOptions { map_entry: Some(true), ..Default::default() }),
        ..Default::default()
    };
    let metadata = FieldDescriptorProto {
        label: Some(Label::Repeated.into()),
        r#type: Some(Type::Message.into()),
        type_name: text(".google.rpc.ErrorInfo.MetadataEntry"),
        ..field(("metadata", 3))
    };
    let info = DescriptorProto {
        name: text("ErrorInfo"),
        field: vec![field(("reason", 1)), field(("domain", 2)), metadata],
        nested_type: vec![entry],
        ..Default::default()
    };
    FileDescriptorProto {
        name: text("google/rpc/error_details.proto"),
        package: text("google.rpc"),
        syntax: text("proto3"),
        message_type: vec![info],
        ..Default::default()
    }
}

impl ErrorInfo {
    fn new(outcome: Option<Outcome>, reason: &str) -> Self {
        let outcome = match outcome {
            None => "SERVICE_ERROR",
            Some(Outcome::NotSent) => "NOT_SENT",
            Some(Outcome::NotExecuted) => "NOT_EXECUTED",
            Some(Outcome::Unknown) => "UNKNOWN",
        };
        let metadata = BTreeMap::from([("reason".to_owned(), reason.to_owned())]);
        Self { reason: outcome.to_owned(), domain: details::DOMAIN.to_owned(), metadata }
    }

    fn detail(&self) -> ErrorDetail {
        let value = Some(BASE64_NOPAD.encode(&self.encode_to_vec()));
        ErrorDetail { type_url: "google.rpc.ErrorInfo".to_owned(), value, debug: None }
    }
}

// === impl ConnectError ===

impl From<Status> for ConnectError {
    fn from(status: Status) -> Self {
        // The message appears percent-encoded, in the details, and in the error's JSON.
        let other_bytes = 6 * status.text.len() + details::bytes_beside(&status.metadata);
        let service_details = status.error_details(other_bytes);
        let retry_after = status.has_retry_after().then(|| status.retry_after_seconds());
        let mut info = ErrorInfo::new(status.outcome, status.reason);
        if let Some(error) = status.error.filter(|error| error.len() <= ERROR_BYTES_MAX) {
            info.metadata.insert("error".to_owned(), String::from_utf8_lossy(&error).into_owned());
        }
        // Trim the message, because a header value must not have leading or trailing spaces.
        let text = status.text[..status.text.floor_char_boundary(ERROR_BYTES_MAX)].trim_matches(' ');
        let code = ErrorCode::from_grpc_code(status.code.number()).unwrap_or(ErrorCode::Unknown);
        let error = Self::new(code, text).with_detail(info.detail());
        let mut error = service_details.into_iter().fold(error, Self::with_detail);
        metadata::add_to(error.response_headers_mut(), "", &status.metadata.headers);
        metadata::add_to(error.trailers_mut(), "", &status.metadata.trailers);
        error
            .response_headers_mut()
            .extend(retry_after.map(|seconds| (RETRY_AFTER, http::HeaderValue::from(seconds))));
        if let Some(wait) = status.retry_after {
            let millis = u64::try_from(wait.as_micros().div_ceil(1000)).unwrap_or(u64::MAX);
            error.trailers_mut().insert("grpc-retry-pushback-ms", millis.into());
        } else if status.reason == OVERLOADED && code == ErrorCode::Unavailable {
            error.trailers_mut().insert("grpc-retry-pushback-ms", rand::random_range(PUSHBACK_MS).into());
        }
        error
    }
}
