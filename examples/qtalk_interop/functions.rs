//! The functions of the service. Values are validated but never decoded, so they pass through unchanged.

use qmesh_qtalk::{
    Call, CallError, Dialect, FrameError, FrameReader, FrameWriter, HandlerError, Handlers, Reply,
};

/// The kind of stream that follows a response with qtalk's `Continue` flag, which keeps the channel open.
#[derive(Clone, Copy)]
enum Stream {
    Frames,
    Bytes,
}

/// Builds the handlers. The `dialect` determines the names of the functions that they call back.
pub(crate) fn handlers(dialect: Option<Dialect>) -> Handlers {
    let [unary, frames, bytes] = match dialect {
        Some(Dialect::Short) => ["UnaryCallback", "StreamCallback", "BytesCallback"],
        _ => ["Unary", "Stream", "Bytes"],
    };
    Handlers::new()
        .raw("Error", |call| async move {
            // qtalk's own interop check sends a bare string instead of an argument list.
            let text = call.decode().map(|(text,): (String,)| text).or_else(|_| call.decode::<String>())?;
            Ok(call.fail(&text).await?)
        })
        .raw("Unary", move |call| async move {
            // Keep the reader alive, so that the value counts against the session's memory limit.
            let Reply { value, reader: _reader, .. } = call_back(&call, unary).await?;
            Ok(call.answer_frames(&[value]).await?)
        })
        .raw("Stream", move |call| relay(call, frames, Stream::Frames))
        .raw("Bytes", move |call| relay(call, bytes, Stream::Bytes))
}

/// Calls a function of the caller with this call's arguments. An error from that function is returned
/// unchanged.
async fn call_back(call: &Call, selector: &str) -> Result<Reply, HandlerError> {
    call.codec().check(call.arguments())?;
    tokio::select! {
        reply = call.peer().call_frame(selector, call.arguments().clone()) => match reply {
            Err(CallError::Remote(text)) => Err(text.into()),
            reply => Ok(reply?),
        },
        () = call.cancelled() => Err("the caller has cancelled the call".into()),
    }
}

/// Calls back the caller's function `selector`, then forwards data between the two calls in both directions.
async fn relay(call: Call, selector: &str, stream: Stream) -> Result<(), HandlerError> {
    let Reply { value, reader: from_callback, writer: to_callback, .. } = call_back(&call, selector).await?;
    // `proceed` responds with `value` and the `Continue` flag.
    let (from_caller, to_caller) = call.proceed(value).await?;
    let (up, down) =
        tokio::join!(forward(from_caller, to_callback, stream), forward(from_callback, to_caller, stream));
    Ok(up.and(down)?)
}

/// Forwards one direction until it ends or the receiver is gone. Dropping `to` propagates the half-close.
async fn forward(mut from: FrameReader, mut to: FrameWriter, stream: Stream) -> Result<(), FrameError> {
    let closed = to.closed();
    let copy = async {
        loop {
            match stream {
                Stream::Frames => match from.receive().await {
                    Ok(Some(value)) => to.send(value).await?,
                    Ok(None) => return Ok(()),
                    Err(FrameError::Failed(text)) => return to.fail(&text).await,
                    Err(why) => return to.fail(&why.to_string()).await,
                },
                Stream::Bytes => match from.read_raw().await? {
                    Some(bytes) => to.write_raw(bytes).await?,
                    None => return Ok(()),
                },
            }
        }
    };
    tokio::select! {
        copied = copy => copied,
        () = closed => Ok(()),
    }
}
