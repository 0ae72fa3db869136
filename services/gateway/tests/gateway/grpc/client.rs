//! A gRPC client that exposes the wire format. Its messages are JSON, which needs no field numbers.

use std::collections::BTreeMap;

use bytes::{Buf as _, Bytes, BytesMut};
use connectrpc::CompressionRegistry;
use data_encoding::BASE64_NOPAD;
use http::{HeaderMap, Response};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Incoming;
use prost::Message as _;
use qmesh::{Code, Receiver};
use serde_json::Value;
use tokio::time::timeout;

use crate::fixture::{Fixture, STEP_TIMEOUT, post};

/// A call whose response headers have arrived.
pub(super) struct Call {
    pub(super) headers: HeaderMap,
    pub(super) trailers: HeaderMap,
    /// For each message that was read: whether it was compressed.
    pub(super) compressed: Vec<bool>,
    body: Incoming,
    unread: BytesMut,
}

/// A call's error status.
#[derive(Debug)]
pub(super) struct Error {
    pub(super) code: Code,
    pub(super) text: String,
    pub(super) info: ErrorInfo,
}

#[derive(prost::Message)]
struct RpcStatus {
    #[prost(string, tag = "2")]
    message: String,
    #[prost(message, repeated, tag = "3")]
    details: Vec<prost_types::Any>,
}

#[derive(prost::Message)]
pub(super) struct ErrorInfo {
    #[prost(string, tag = "1")]
    pub(super) reason: String,
    #[prost(string, tag = "2")]
    pub(super) domain: String,
    #[prost(btree_map = "string, string", tag = "3")]
    pub(super) metadata: BTreeMap<String, String>,
}

/// Encodes a message with gRPC's length prefix.
pub(super) fn frame(message: &Value) -> Bytes {
    framed(0, message.to_string().as_bytes())
}

pub(super) fn gzipped(message: &Value) -> Bytes {
    framed(1, &CompressionRegistry::default().compress("gzip", message.to_string().as_bytes()).unwrap())
}

pub(super) fn framed(flags: u8, message: &[u8]) -> Bytes {
    [&[flags][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), message].concat().into()
}

impl Call {
    /// Calls a method with one message.
    pub(super) async fn with(
        fixture: &Fixture,
        path: &str,
        headers: &[(&str, &str)],
        message: Value,
    ) -> Self {
        Self::open(fixture, path, headers, Receiver::of([frame(&message)])).await
    }

    /// Calls a method with `body` as the raw request body. If `body` is aborted, the client resets the call.
    pub(super) async fn open(
        fixture: &Fixture,
        path: &str,
        headers: &[(&str, &str)],
        body: Receiver<Bytes>,
    ) -> Self {
        let headers = [&[("content-type", "application/grpc+json"), ("te", "trailers")], headers].concat();
        let request = post(path, &headers, StreamBody::new(body.map(Frame::data)));
        Self::of(Box::pin(fixture.http2(request)).await)
    }

    fn of(response: Response<Incoming>) -> Self {
        let (head, body) = response.into_parts();
        assert_eq!(head.status, 200);
        Self {
            headers: head.headers,
            trailers: HeaderMap::new(),
            compressed: Vec::new(),
            body,
            unread: BytesMut::new(),
        }
    }

    /// The next message, if there is one.
    pub(super) async fn next(&mut self) -> Option<Value> {
        loop {
            let length = self.unread.get(1..5).map(|mut length| length.get_u32() as usize);
            if let Some(length) = length.filter(|length| self.unread.len() >= 5 + length) {
                let is_compressed = self.unread.split_to(5)[0] == 1;
                self.compressed.push(is_compressed);
                let (message, encoding) =
                    (self.unread.split_to(length).freeze(), if is_compressed { "gzip" } else { "identity" });
                let message =
                    CompressionRegistry::default().decompress_with_limit(encoding, message, 1 << 24);
                return Some(serde_json::from_slice(&message.unwrap()).unwrap());
            }
            match timeout(STEP_TIMEOUT, self.body.frame()).await.unwrap()?.unwrap().into_data() {
                Ok(data) => self.unread.extend_from_slice(&data),
                Err(frame) => self.trailers = frame.into_trailers().unwrap(),
            }
        }
    }

    /// Reads the remaining messages, and asserts that the call succeeds.
    pub(super) async fn rest(&mut self) -> Vec<Value> {
        let mut messages = Vec::new();
        while let Some(message) = self.next().await {
            messages.push(message);
        }
        let statuses: Vec<_> = self.trailers.get_all("grpc-status").iter().collect();
        assert_eq!(statuses, ["0"], "{:?} {:?}", self.headers, self.trailers);
        messages
    }

    /// Asserts that the call fails without another message, and returns the error.
    pub(super) async fn error(&mut self) -> Error {
        assert_eq!(self.next().await, None);
        let status = if self.trailers.is_empty() { &self.headers } else { &self.trailers };
        let code = Code::from_number(status["grpc-status"].to_str().unwrap().parse().unwrap());
        let code = code.expect("expected the call to fail");
        let details = BASE64_NOPAD.decode(status["grpc-status-details-bin"].as_bytes()).unwrap();
        let RpcStatus { message, details } = RpcStatus::decode(&details[..]).unwrap();
        let info =
            details.iter().find(|detail| detail.type_url == "type.googleapis.com/google.rpc.ErrorInfo");
        let info = info.map(|info| ErrorInfo::decode(&info.value[..]).unwrap()).unwrap_or_default();
        Error { code, text: message, info }
    }
}

impl Error {
    /// The status code, and the outcome, which the gateway reports as the `reason` of the `ErrorInfo`.
    pub(super) fn code_and_outcome(&self) -> (Code, &str) {
        (self.code, &self.info.reason)
    }
}
