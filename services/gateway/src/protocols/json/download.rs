//! Streams response items as server-sent events or JSON lines. The last event or line reports how the stream
//! ended.

use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt as _, stream::unfold};
use http::{HeaderMap, HeaderValue, Response, StatusCode, header::ACCEPT};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use qmesh::{Failure, Receiver};
use tokio::time::timeout;

use super::{JSON_LINES, NDJSON};
use crate::{
    dispatch::{
        metadata::{self, LateTrailers},
        status::Status,
    },
    http::body::{self, Body},
};

const EVENT_STREAM: &str = "text/event-stream";
/// Idle time after which the stream sends a keepalive, because proxies close idle connections.
const KEEP_ALIVE_EVERY: Duration = Duration::from_secs(15);
/// Ready items are batched up to about this size.
const BATCH_BYTES: usize = 16 << 10;

/// The framing of stream items.
#[derive(Clone, Copy)]
pub(super) enum Framing {
    Events,
    /// JSON lines, with the media type that the caller requested.
    Lines(&'static str),
}

pub(super) fn response(framing: Framing, items: Receiver<Bytes>, trailers: LateTrailers) -> Response<Body> {
    let frames = unfold(Some((items, trailers)), move |state| async move {
        let ((mut items, trailers), mut out) = (state?, Vec::new());
        let mut next = timeout(KEEP_ALIVE_EVERY, items.recv()).await.ok();
        if next.is_none() {
            out.extend_from_slice(framing.keep_alive());
        }
        let mut continues = true;
        while let Some(received) = next {
            continues = framing.write(received, &trailers, &mut out);
            next = if continues && out.len() < BATCH_BYTES { items.recv().now_or_never() } else { None };
        }
        Some((Ok(Frame::data(Bytes::from(out))), continues.then_some((items, trailers))))
    });
    let media_type = match framing {
        Framing::Events => EVENT_STREAM,
        Framing::Lines(media_type) => media_type,
    };
    let mut response = body::typed(StatusCode::OK, media_type, StreamBody::new(frames).boxed_unsync());
    // Disable nginx's buffering, which would hold the items until its buffer is full.
    response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    response
}

impl Framing {
    /// Picks the first supported framing in `Accept`. Defaults to JSON lines.
    pub(super) fn accepted(headers: &HeaderMap) -> Self {
        let lists = headers.get_all(ACCEPT).into_iter().filter_map(|list| list.to_str().ok());
        let mut requested =
            lists.flat_map(|list| list.split(',')).filter_map(|entry| entry.split(';').next());
        let framing = requested.find_map(|requested| match requested.trim().to_ascii_lowercase().as_str() {
            EVENT_STREAM => Some(Self::Events),
            JSON_LINES => Some(Self::Lines(JSON_LINES)),
            NDJSON => Some(Self::Lines(NDJSON)),
            _ => None,
        });
        framing.unwrap_or(Self::Lines(JSON_LINES))
    }

    /// The keepalive bytes: a comment, or a space before the next line. Some JSON lines parsers reject an
    /// empty line.
    const fn keep_alive(self) -> &'static [u8] {
        match self {
            Self::Events => b":\n\n",
            Self::Lines(_) => b" ",
        }
    }

    /// Writes an item or the end. Returns whether the stream continues.
    fn write(
        self,
        received: Result<Option<Bytes>, Failure>,
        trailers: &LateTrailers,
        out: &mut Vec<u8>,
    ) -> bool {
        let (name, json) = match received {
            Ok(Some(item)) => ("item", item),
            Ok(None) => ("end", Bytes::from_static(b"true")),
            Err(failure) => {
                let status = Status::from(failure);
                ("error", status.details(status.http_status()).into())
            }
        };
        let (before, after): (&[&str], _) = match self {
            Self::Events if name == "item" => (&["data: "], "\n\n"),
            Self::Events => (&["event: ", name, "\ndata: "], "\n\n"),
            Self::Lines(_) => (&["{\"", name, "\":"], "}\n"),
        };
        let trailers = trailers.get().filter(|_| name != "item").map(|trailers| {
            let mut object = serde_json::Value::Null;
            metadata::add_to_json(&mut object, trailers);
            object
        });
        if let (Self::Events, Some(trailers)) = (self, &trailers) {
            out.extend(format!("event: trailers\ndata: {trailers}\n\n").bytes());
        }
        out.extend(before.iter().flat_map(|part| part.bytes()));
        // Replace line breaks with spaces. This is safe, because JSON has raw line breaks only as whitespace.
        out.extend(json.iter().map(|&byte| if matches!(byte, b'\n' | b'\r') { b' ' } else { byte }));
        if let (Self::Lines(_), Some(trailers)) = (self, &trailers) {
            out.extend(format!(",\"trailers\":{trailers}").bytes());
        }
        out.extend_from_slice(after.as_bytes());
        name == "item"
    }
}
