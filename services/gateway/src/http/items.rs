//! Reads the items of an upload from a request body, within the gateway's limits on size, memory and time.

#[cfg(any(test, feature = "__fuzzing"))]
pub(crate) mod fuzzing;
mod splitter;

use std::time::Duration;

use bytes::Bytes;
use futures_util::{
    StreamExt as _, TryStreamExt as _,
    stream::{self, BoxStream},
};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use qmesh::{Caller, Code, Receiver};
use tokio::time::{Instant, timeout, timeout_at};

use self::splitter::Splitter;
pub(crate) use self::splitter::{Framing, ItemError};
use crate::dispatch::{call::ExternalCall, shared::Shared, status::Status};

/// The items of a request body. The stream ends after an error.
pub(crate) type Items = BoxStream<'static, Result<Bytes, ItemError>>;

struct Reader {
    /// `None` after the end of the body.
    body: Option<Incoming>,
    splitter: Splitter,
    /// Timeout for the rest of an item. The stream may be idle between items.
    item_time: Duration,
}

/// Splits a body into items of at most `bytes_max` bytes.
pub(crate) fn read(
    shared: &Shared,
    caller: &Caller,
    body: Incoming,
    framing: Framing,
    bytes_max: usize,
) -> Items {
    let splitter = Splitter::new(framing, bytes_max, shared.memory.bodies.caller(caller));
    let reader = Reader { body: Some(body), splitter, item_time: shared.limits.body_time };
    stream::try_unfold(
        reader,
        |mut reader| async move { Ok(reader.next().await?.map(|item| (item, reader))) },
    )
    .boxed()
}

/// Makes `items` the upload of a call. If `arguments_name` is given, the first item holds the call's arguments,
/// and errors refer to it by that name.
///
/// # Errors
/// The arguments are missing, late or rejected.
pub(crate) async fn upload(
    shared: &Shared,
    mut items: Items,
    arguments_name: Option<&str>,
    call: &mut ExternalCall,
) -> Result<(), Status> {
    if let Some(name) = arguments_name {
        let missing = |code| Status::refusal(code, format!("{name}, with the `arguments`, is missing"));
        let first = timeout(shared.limits.body_time, items.try_next()).await;
        let first = first.map_err(|_late| missing(Code::DeadlineExceeded))?;
        call.arguments = first?.ok_or_else(|| missing(Code::InvalidArgument))?;
    }
    call.upload = Some(Receiver::from_stream(items.map_err(ItemError::into_failure)));
    Ok(())
}

impl Reader {
    async fn next(&mut self) -> Result<Option<Bytes>, ItemError> {
        let mut deadline = None;
        while let Some(body) = &mut self.body {
            if let Some(item) = self.splitter.next()? {
                return Ok(Some(item));
            }
            let frame = if self.splitter.is_within_item() {
                let deadline = *deadline.get_or_insert_with(|| Instant::now() + self.item_time);
                timeout_at(deadline, body.frame()).await.or(Err(ItemError::Late(self.item_time)))?
            } else {
                body.frame().await
            };
            match frame.transpose().map_err(|error| ItemError::Broken(error.to_string()))? {
                Some(frame) => self.splitter.push(frame.into_data().unwrap_or_default()),
                None => self.body = None,
            }
        }
        self.splitter.finish()
    }
}
