//! Forwards the requests of one connection that hyper serves.

use std::{fmt, sync::Arc};

use futures_util::{FutureExt as _, StreamExt as _, stream};
use http::{
    Request, Response, StatusCode, Version,
    header::{CONTENT_LENGTH, HOST, TRANSFER_ENCODING, UPGRADE},
};
use hyper::{body::Incoming, upgrade::OnUpgrade};
use qmesh::{Failure, Reason};
use tokio::sync::oneshot;

use crate::{
    body::Body,
    client::Client,
    exchange::Exchange,
    headers,
    http1::{ClientStream, Control},
    problem::not_sent,
    upgrade,
    wire::Interim,
};

/// A client's connection, whose requests go to HTTP services. Unlike a plain [`Client`], it checks their framing,
/// and passes on upgrades and interim responses.
#[derive(Clone)]
pub struct Connection(Control);

impl Connection {
    /// Wraps a stream, which hyper must then serve with upgrades. `reset_on_close` makes the close of the stream
    /// an error for the client, as `set_zero_linger` does. HTTP/1.0 has no other way to report a cut body.
    pub fn new<S>(stream: S, reset_on_close: fn(&S)) -> (Self, ClientStream<S>) {
        let control = Control::default();
        (Self(control.clone()), ClientStream::new(stream, control, reset_on_close))
    }

    /// Checks a request as it was received, before its URI or headers are changed.
    ///
    /// # Errors
    /// Its framing or its host is ambiguous.
    pub fn check<B>(&self, request: &Request<B>) -> Result<(), Failure> {
        let (headers, line) = (request.headers(), || format!("{} {}", request.method(), request.uri()));
        let hosts = headers.get_all(HOST).iter().count();
        let why = if hosts > 1 || (hosts == 0 && request.version() == Version::HTTP_11) {
            "a request needs exactly one Host header"
        } else if headers::has_other_coding(headers) {
            "the only supported Transfer-Encoding is `chunked`"
        } else if headers.contains_key(TRANSFER_ENCODING) && self.0.had_content_length(&line()) {
            "a request must not have both Content-Length and Transfer-Encoding"
        } else {
            return Ok(());
        };
        Err(not_sent(Reason::BadArguments, why))
    }

    /// Forwards a [checked](Self::check) request. Await this in hyper's service, and return the response with its
    /// framing unchanged.
    ///
    /// `cut` aborts the bodies or the upgraded connection when it resolves, and is dropped at their end.
    ///
    /// # Errors
    /// As [`Client::send`]. [`problem`](crate::problem()) renders the failure.
    pub async fn forward(
        &self,
        client: &Client,
        request: Request<Incoming>,
        cut: impl Future<Output = Failure> + Send + 'static,
    ) -> Result<Response<Body>, Failure> {
        let (mut head, body) = request.into_parts();
        let (version, upgrade) = (head.version, head.extensions.remove::<OnUpgrade>());
        let exchange = Arc::<Exchange>::default();
        let (body, upgraded) = match upgrade.filter(|_| headers::asks_for_upgrade(&head.headers)) {
            Some(upgrade) => {
                let (upgraded, sent) = oneshot::channel::<Body>();
                let body = Body::of(sent.map(|body| body.unwrap_or_default().frames()).flatten_stream());
                (body, Some((upgrade, upgraded)))
            }
            None => {
                head.headers.remove(UPGRADE);
                (exchange.upload(Body::received(body, version, Reason::BadArguments)), None)
            }
        };
        let mut response = client.pass(head, body).await?;
        if let Some(Interim(all)) = response.extensions_mut().remove().filter(|_| version == Version::HTTP_11)
        {
            for (status, headers) in all {
                self.0.write_interim(status, &headers).await;
            }
        }
        let has_switched = response.status() == StatusCode::SWITCHING_PROTOCOLS;
        let has_length = response.headers().contains_key(CONTENT_LENGTH);
        if version == Version::HTTP_10 {
            self.0.set_must_reset(!has_length);
        }
        Ok(response.map(|body| match upgraded.filter(|_| has_switched) {
            Some((upgrade, upgraded)) => {
                let drain = client.node().hold_drain();
                client.node().spawn(async move {
                    let Some((sent, writer)) = upgrade::halves(upgrade).await else { return };
                    // This fails if the service has already closed, which also ends `body`.
                    drop(upgraded.send(sent));
                    tokio::select! {
                        biased;
                        () = upgrade::write(body, writer) => {}
                        _ = cut => {}
                        _ = drain.cut() => {}
                    }
                });
                Body::empty()
            }
            None => match exchange.download(body, client.node(), cut) {
                body if !body.is_streamed() || version == Version::HTTP_2 => body,
                body => self.in_http1(body, version == Version::HTTP_11 && !has_length),
            },
        }))
    }

    /// Writes the trailers itself, and lets the data before a failure reach the client.
    fn in_http1(&self, body: Body, is_chunked: bool) -> Body {
        Body::of(stream::unfold((body.frames(), self.0.clone()), move |(mut frames, control)| async move {
            let frame = frames.next().await?;
            match frame.as_ref().map(|frame| frame.trailers_ref()) {
                Ok(Some(trailers)) => {
                    if is_chunked {
                        control.write_trailers(trailers).await;
                    }
                    return None;
                }
                Ok(None) => {}
                Err(_) => control.flushed().await,
            }
            Some((frame, (frames, control)))
        }))
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").finish_non_exhaustive()
    }
}
