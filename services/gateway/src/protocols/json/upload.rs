//! The items that a caller sends, as JSON lines.

use std::{future::ready, io};

use futures_util::{StreamExt as _, TryStreamExt as _};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use qmesh::{Code, Failure, Outcome, Reason, Receiver};
use qmesh_schema::Method;
use tokio::time::timeout;
use tokio_util::{
    codec::{AnyDelimiterCodec, AnyDelimiterCodecError, FramedRead},
    io::StreamReader,
};

use crate::dispatch::{call::ExternalCall, limits::Limits, status::Status};

/// Streams the lines of a body to a call. The first line holds the arguments, if the method has parameters
/// besides its stream.
///
/// # Errors
/// The arguments line is missing, late or too long.
pub(super) async fn read(
    limits: &Limits,
    method: &Method,
    body: Incoming,
    call: &mut ExternalCall,
) -> Result<(), Status> {
    let bytes_max = limits.message_bytes_max;
    let bytes = StreamReader::new(body.into_data_stream().map_err(io::Error::other));
    let lines =
        FramedRead::new(bytes, AnyDelimiterCodec::new_with_max_length(vec![b'\n'], Vec::new(), bytes_max));
    let mut lines =
        lines.try_filter(|line| ready(!line.trim_ascii().is_empty())).map_err(move |error| match error {
            AnyDelimiterCodecError::MaxChunkLengthExceeded => Failure::new(
                Outcome::NotSent,
                Reason::TooLarge,
                format!("a line has more than {bytes_max} bytes"),
            ),
            AnyDelimiterCodecError::Io(error) => {
                Failure::new(Outcome::NotSent, Reason::BadArguments, format!("cannot read the body: {error}"))
            }
        });
    if method.opens_with_arguments {
        let late =
            |_| Status::refusal(Code::DeadlineExceeded, "the first line, with the arguments, did not arrive");
        let first = timeout(limits.body_time, lines.next()).await.map_err(late)?;
        let missing = || Status::refusal(Code::InvalidArgument, "the first line must contain the arguments");
        call.arguments = first.ok_or_else(missing)??;
    }
    call.upload = Some(Receiver::from_stream(lines));
    Ok(())
}
