//! The error details of a gRPC status, such as `google.rpc.BadRequest`. They pass through the mesh in the
//! trailer [`TRAILER`] of a service's error, or in the failure of a stream.

use std::sync::LazyLock;

use connectrpc::ErrorDetail;
use data_encoding::BASE64_NOPAD;
use prost::Message as _;
use prost_reflect::{DescriptorPool, DynamicMessage};
use prost_types::Any;
use qmesh::raw::AnswerMetadata;
use tonic_types::pb::{ErrorInfo, FILE_DESCRIPTOR_SET, Status};

/// The trailer that holds a `google.rpc.Status` in Base64.
pub(crate) const TRAILER: &str = "grpc-status-details-bin";
/// The domain of the `ErrorInfo` that reports a call's outcome.
pub(crate) const DOMAIN: &str = "qmesh";
/// Maximum total size of an error's details, because gRPC clients reject more than 8 KiB of trailers. A
/// detail that does not fit is omitted, and `DETAILS_OMITTED` marks that.
const DETAILS_BYTES_MAX: usize = 5 << 10;
/// The size of an error's details that is kept even beside a long message or many trailers.
const DETAILS_BYTES_MIN: usize = 3 << 10;
/// Maximum number of details per error. Further details are omitted, and `DETAILS_OMITTED` marks that.
const DETAILS_MAX: usize = 16;

/// The last detail if others were omitted. Its domain is not [`DOMAIN`], where clients expect an outcome.
static OMISSION: LazyLock<Any> = LazyLock::new(|| {
    let info =
        ErrorInfo { reason: "DETAILS_OMITTED".into(), domain: "limits.qmesh".into(), ..ErrorInfo::default() };
    Any { type_url: "type.googleapis.com/google.rpc.ErrorInfo".to_owned(), value: info.encode_to_vec() }
});

/// The standard detail types of `google/rpc/error_details.proto`.
static STANDARD_TYPES: LazyLock<DescriptorPool> = LazyLock::new(|| {
    let mut pool = DescriptorPool::global();
    pool.decode_file_descriptor_set(FILE_DESCRIPTOR_SET).expect("the descriptors of tonic-types are valid");
    pool
});

/// The details of one error, within the limits.
#[derive(Debug, Default)]
pub(crate) struct ErrorDetails(Vec<Any>);

impl ErrorDetails {
    /// Reads the value of [`TRAILER`]. An invalid value has no details, so that the error itself is still
    /// delivered. `other_bytes` of metadata reduce the space for details.
    pub(crate) fn from_trailer(value: &str, other_bytes: usize) -> Self {
        let status = decode_binary(value).and_then(|encoded| Status::decode(&encoded[..]).ok());
        let Some(status) = status else {
            tracing::debug!(target: "qmesh::gateway", "omitted error details that are not a google.rpc.Status");
            return Self::default();
        };
        let mut bytes_left = DETAILS_BYTES_MAX.saturating_sub(other_bytes).max(DETAILS_BYTES_MIN);
        let fits = |detail: &Any| {
            bytes_left.checked_sub(detail.encoded_len()).inspect(|left| bytes_left = *left).is_some()
        };
        let details: Vec<_> = status.details.into_iter().filter(|detail| !is_outcome(detail)).collect();
        let count = details.len();
        let mut kept: Vec<_> =
            details.into_iter().filter(|it| *it != *OMISSION).filter(fits).take(DETAILS_MAX).collect();
        kept.extend((kept.len() < count).then(|| OMISSION.clone()));
        Self(kept)
    }

    /// Encodes a `google.rpc.Status` that has only these details. It is empty if there are none.
    pub(crate) fn encode(self) -> Vec<u8> {
        Status { details: self.0, ..Status::default() }.encode_to_vec()
    }

    /// The details in the form of the Connect protocol. Standard types also have their JSON, as `debug`.
    pub(crate) fn rendered(&self) -> Vec<ErrorDetail> {
        let render = |detail: &Any| ErrorDetail {
            type_url: type_name(detail).to_owned(),
            value: Some(BASE64_NOPAD.encode(&detail.value)),
            debug: json(detail),
        };
        self.0.iter().map(render).collect()
    }
}

/// Builds the entry for [`TRAILER`] from an encoded `google.rpc.Status`, unless it is empty.
pub(crate) fn trailer(status: &[u8]) -> Option<(String, String)> {
    (!status.is_empty()).then(|| (TRAILER.to_owned(), BASE64_NOPAD.encode(status)))
}

/// Whether the details in an encoded `google.rpc.Status` show that its server wrote it for clients. Middleware may add
/// a request id, a stack trace or an empty `ErrorInfo` to any error.
pub(crate) fn are_for_clients(status: &[u8]) -> bool {
    let Ok(Status { details, .. }) = Status::decode(status) else { return false };
    let may_be_stack = |detail: &Any| type_name(detail) == "google.rpc.DebugInfo" || *detail == *OMISSION;
    let is_deliberate = |detail: &Any| match type_name(detail) {
        "google.rpc.RequestInfo" => false,
        "google.rpc.ErrorInfo" => {
            ErrorInfo::decode(&detail.value[..]).is_ok_and(|info| !info.reason.is_empty())
        }
        _ => true,
    };
    details.iter().any(is_deliberate) && !details.iter().any(may_be_stack)
}

/// The size of the metadata other than [`TRAILER`], as HTTP/2 counts it.
pub(crate) fn bytes_beside(metadata: &AnswerMetadata) -> usize {
    let others = metadata.headers.iter().chain(&metadata.trailers).filter(|(name, _)| name != TRAILER);
    others.map(|(name, value)| name.len() + value.len() + 32).sum()
}

/// Decodes the value of a `-bin` header, which is Base64 with or without padding.
pub(crate) fn decode_binary(value: &str) -> Option<Vec<u8>> {
    BASE64_NOPAD.decode(value.trim_end_matches('=').as_bytes()).ok()
}

fn type_name(detail: &Any) -> &str {
    detail.type_url.rsplit_once('/').map_or(&detail.type_url, |(_, name)| name)
}

/// Whether the detail is the outcome of a nested call through a gateway, which a server has propagated. The
/// caller must not mistake it for the outcome of its own call.
fn is_outcome(detail: &Any) -> bool {
    type_name(detail) == "google.rpc.ErrorInfo"
        && ErrorInfo::decode(&detail.value[..]).is_ok_and(|info| info.domain == DOMAIN)
}

fn json(detail: &Any) -> Option<serde_json::Value> {
    let descriptor = STANDARD_TYPES.get_message_by_name(type_name(detail));
    // The other types in the pool can be nested without limit.
    let descriptor =
        descriptor.filter(|found| found.parent_file().name().ends_with("error_details.proto"))?;
    serde_json::to_value(DynamicMessage::decode(descriptor, &detail.value[..]).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tonic_types::pb::RetryInfo;

    use super::*;

    fn rendered(details: impl IntoIterator<Item = (&'static str, Vec<u8>)>) -> Vec<ErrorDetail> {
        let any = |(name, value)| Any { type_url: format!("type.googleapis.com/{name}"), value };
        let (_, value) = trailer(&ErrorDetails(details.into_iter().map(any).collect()).encode()).unwrap();
        ErrorDetails::from_trailer(&value, 0).rendered()
    }

    #[test]
    fn only_valid_standard_details_have_json() {
        let retry = RetryInfo { retry_delay: Some(prost_types::Duration { seconds: 3, nanos: 0 }) };
        let details = [
            ("google.rpc.RetryInfo", retry.encode_to_vec()),
            ("google.rpc.RetryInfo", vec![0xff]),
            ("google.rpc.Status", Vec::new()),
            ("shop.Custom", vec![8, 1]),
        ];
        let found: Vec<_> = rendered(details).into_iter().map(|detail| detail.debug).collect();
        assert_eq!(found, [Some(json!({"retryDelay": "3s"})), None, None, None]);
    }

    #[test]
    fn details_beyond_the_limits_are_replaced_by_one_mark() {
        let half = ("shop.Custom", vec![0; DETAILS_BYTES_MAX / 2]);
        assert_eq!(rendered([half.clone(), half, ("shop.Small", Vec::new())]).len(), 3);
        assert_eq!(rendered(vec![("a.B", Vec::new()); 100]).len(), DETAILS_MAX + 1);
    }
}
