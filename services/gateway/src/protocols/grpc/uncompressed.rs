//! Lets a handler exempt individual stream items from compression. `connectrpc` compresses either all items
//! or none. Its compression is therefore disabled for such a stream, and this module compresses the items
//! that are not exempt.

use std::collections::BTreeSet;

use bytes::BytesMut;
use connectrpc::{
    CompressionProvider as _, GzipProvider,
    envelope::{Envelope, flags},
};
use http::Response;
use http_body_util::BodyExt as _;

use crate::http::body::Body;

/// The header in which a handler lists the zero-based positions of exempt items. It is not sent to the
/// client.
pub(super) const HEADER: &str = "qmesh-uncompressed";

/// Compresses the items that the header does not list. A malformed list leaves all items uncompressed.
pub(super) fn compress_unlisted(mut response: Response<Body>) -> Response<Body> {
    let headers = response.headers_mut();
    let Some(list) = headers.remove(HEADER) else { return response };
    let takes_gzip = ["grpc-encoding", "connect-content-encoding"]
        .iter()
        .any(|name| headers.get(*name).is_some_and(|encoding| encoding == "gzip"));
    let read = |list: &str| list.split(',').map(|position| position.trim().parse().ok()).collect();
    let listed: Option<BTreeSet<u64>> = list.to_str().ok().and_then(read);
    let Some(listed) = listed.filter(|_| takes_gzip) else { return response };

    let (gzip, mut pending, mut position) = (GzipProvider::new(), BytesMut::new(), 0);
    let mut rewrite = move |bytes| {
        pending.extend([bytes]);
        let mut written = BytesMut::new();
        while let Ok(Some(item)) = Envelope::decode(&mut pending) {
            let should_compress = item.flags == flags::DATA && !listed.contains(&position);
            let compressed = should_compress.then(|| gzip.compress(&item.data).ok()).flatten();
            written.extend([compressed.map_or(item, Envelope::compressed).encode()]);
            position += 1;
        }
        written.freeze()
    };
    response.map(|body| body.map_frame(move |frame| frame.map_data(&mut rewrite)).boxed_unsync())
}
