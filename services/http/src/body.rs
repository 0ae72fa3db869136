//! The body of a request or response.

use std::{
    error::Error,
    fmt,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use futures_util::{
    Stream, StreamExt as _,
    stream::{self, BoxStream},
};
use http::{HeaderMap, Version};
use http_body::{Frame, SizeHint};
use qmesh::{Failure, Outcome, Reason};
use tokio::time::timeout;
use tower::BoxError;

/// Maximum bytes of a body that travel with its head. The rest is streamed.
pub(crate) const INLINE_BYTES_MAX: usize = 64 << 10;
/// Time that a head waits for the end of a body that may be small. After it, the body is streamed.
pub(crate) const INLINE_WAIT_MAX: Duration = Duration::from_millis(10);

pub(crate) type NextFrame = Result<Frame<Bytes>, Failure>;

/// A streaming body with backpressure. If it is cut, it ends with a [`Failure`].
#[derive(Default)]
pub struct Body {
    first: Bytes,
    rest: Option<BoxStream<'static, NextFrame>>,
    /// Whether the size hint has the length. Otherwise the message's headers decide on the framing.
    is_sized: bool,
}

/// The start of a body.
#[derive(Default)]
pub(crate) struct Start {
    pub(crate) data: Bytes,
    pub(crate) trailers: Option<HeaderMap>,
    /// `None` if the body has ended.
    pub(crate) rest: Option<Body>,
}

impl Body {
    /// A body without data.
    #[must_use]
    pub fn empty() -> Self {
        Self::default()
    }

    /// Reads the whole body, without its trailers.
    ///
    /// # Errors
    /// The body was cut, or has more than `bytes_max` bytes.
    pub async fn bytes(self, bytes_max: usize) -> Result<Bytes, Failure> {
        match self.start(bytes_max, Duration::MAX).await? {
            Start { data, rest: None, .. } => Ok(data),
            _ => Err(Failure::new(
                Outcome::Unknown,
                Reason::TooLarge,
                format!("the body exceeds {bytes_max} bytes"),
            )),
        }
    }

    /// Wraps another body, whose errors get `reason` unless they are failures already.
    pub(crate) fn new<B>(body: B, reason: Reason) -> Self
    where
        B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        Self::received(body, Version::HTTP_11, reason)
    }

    /// Like [`new`](Self::new). hyper before 1.13 ends an HTTP/2 body normally after a reset with `NO_ERROR`,
    /// which is a cut.
    pub(crate) fn received<B>(body: B, version: Version, reason: Reason) -> Self
    where
        B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        if body.is_end_stream() {
            return Self::empty();
        }
        let cut = move |error: B::Error| match error.into().downcast::<Failure>() {
            // The outcome of a nested call says nothing about this message.
            Ok(failure) => Failure::new(Outcome::Unknown, failure.reason(), failure.detail()),
            Err(error) => {
                Failure::new(Outcome::Unknown, reason, format!("the body was cut: {}", cause(&*error)))
            }
        };
        let mut body = Box::pin(body);
        Self::of(stream::poll_fn(move |cx| {
            if body.is_end_stream() {
                return Poll::Ready(None);
            }
            match body.as_mut().poll_frame(cx) {
                Poll::Ready(None) if version == Version::HTTP_2 && !body.is_end_stream() => Poll::Ready(
                    Some(Err(Failure::new(Outcome::Unknown, reason, "the body was cut by a reset"))),
                ),
                polled => polled.map_err(cut),
            }
        }))
    }

    pub(crate) fn of(frames: impl Stream<Item = NextFrame> + Send + 'static) -> Self {
        Self { rest: Some(frames.boxed()), ..Self::default() }
    }

    /// Puts data in front of a body that holds none yet.
    pub(crate) fn after(self, first: Bytes) -> Self {
        Self { first, ..self }
    }

    /// Whether the body is more than data that has already arrived.
    pub(crate) const fn is_streamed(&self) -> bool {
        self.rest.is_some()
    }

    pub(crate) fn frames(mut self) -> impl Stream<Item = NextFrame> + Unpin {
        stream::poll_fn(move |cx| self.poll_next(cx))
    }

    /// Reads until the body ends, `bytes_max` would be exceeded, or `wait` has passed.
    pub(crate) async fn start(mut self, bytes_max: usize, wait: Duration) -> Result<Start, Failure> {
        let (mut start, mut joined) = (Start::default(), BytesMut::new());
        let reading = async {
            while let Some(frame) = std::future::poll_fn(|cx| self.poll_next(cx)).await {
                match frame?.into_data() {
                    Ok(data) if start.data.len() + joined.len() + data.len() > bytes_max => {
                        self.first = data;
                        return Ok(false);
                    }
                    // Most bodies have one frame, which is not copied.
                    Ok(data) => joined.extend_from_slice(&std::mem::replace(&mut start.data, data)),
                    Err(trailers) => {
                        start.trailers = trailers.into_trailers().ok();
                        break;
                    }
                }
            }
            Ok::<_, Failure>(true)
        };
        let has_ended = timeout(wait, reading).await.unwrap_or(Ok(false))?;
        if !joined.is_empty() {
            joined.extend_from_slice(&start.data);
            start.data = joined.freeze();
        }
        Ok(Start { rest: (!has_ended).then_some(self), ..start })
    }

    pub(crate) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<NextFrame>> {
        if !self.first.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut self.first)))));
        }
        let polled = self.rest.as_mut().map_or(Poll::Ready(None), |rest| rest.poll_next_unpin(cx));
        if let Poll::Ready(None) = polled {
            self.rest = None;
        }
        polled
    }
}

/// The innermost source of an error, which has the useful message.
pub(crate) fn cause<'a>(error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    error.source().map_or(error, cause)
}

// === impl Body, Start ===

impl http_body::Body for Body {
    type Data = Bytes;
    type Error = Failure;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<NextFrame>> {
        self.poll_next(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.first.is_empty() && self.rest.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        if self.is_sized || self.is_end_stream() {
            SizeHint::with_exact(self.first.len() as u64)
        } else {
            SizeHint::new()
        }
    }
}

impl<T: Into<Bytes>> From<T> for Body {
    fn from(data: T) -> Self {
        Self { first: data.into(), rest: None, is_sized: true }
    }
}

impl fmt::Debug for Body {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Body").finish_non_exhaustive()
    }
}

impl Start {
    /// Leaves the whole body to be streamed.
    pub(crate) fn unread(body: Body) -> Self {
        Self { rest: (!http_body::Body::is_end_stream(&body)).then_some(body), ..Self::default() }
    }
}
