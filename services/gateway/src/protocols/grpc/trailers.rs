//! Adds the trailers that arrive with the end of a stream. `connectrpc` takes trailers only at its start.

use bytes::Bytes;
use connectrpc::envelope::{Envelope, HEADER_SIZE, flags};
use http::HeaderMap;
use http_body_util::BodyExt as _;

use crate::{
    dispatch::metadata::{self, LateTrailers},
    http::body::Body,
};

/// The flag of the envelope with the trailers of gRPC-Web.
const WEB_TRAILERS: u8 = 0x80;

/// Extends the last frame of a streaming response, which `connectrpc` writes separately.
pub(super) fn append(body: Body, late: LateTrailers) -> Body {
    // The offset of the next envelope, because a large message continues in a further frame.
    let mut next = 0;
    body.map_frame(move |mut frame| {
        if let (Some(trailers), Some(late)) = (frame.trailers_mut(), late.get()) {
            for (name, value) in late {
                trailers.append(name, value.clone());
            }
        }
        frame.map_data(|data| {
            let late = late.get().filter(|_| next == 0);
            while let Some(&[_flags, length @ ..]) =
                data.get(next..).and_then(<[u8]>::first_chunk::<HEADER_SIZE>)
            {
                next += HEADER_SIZE + u32::from_be_bytes(length) as usize;
            }
            next = next.saturating_sub(data.len());
            late.and_then(|late| extended(&data, late)).unwrap_or(data)
        })
    })
    .boxed_unsync()
}

/// Returns `None` unless the envelope ends a stream of gRPC-Web or Connect.
fn extended(envelope: &[u8], late: &HeaderMap) -> Option<Bytes> {
    let (&[flags, ..], content) = envelope.split_first_chunk::<HEADER_SIZE>()?;
    let data = match flags {
        WEB_TRAILERS => {
            let lines = late
                .iter()
                .flat_map(|(name, value)| [name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"]);
            content.iter().chain(lines.flatten()).copied().collect()
        }
        flags::END_STREAM => {
            let mut end: serde_json::Value = serde_json::from_slice(content).ok()?;
            metadata::add_to_json(&mut end["metadata"], late);
            end.to_string().into()
        }
        _ => return None,
    };
    Some(Envelope { flags, data }.encode())
}
