//! Forwards the requests of one connection that hyper serves.

use std::{fmt, net::IpAddr, sync::Arc, time::Duration};

use futures_util::{FutureExt as _, StreamExt as _, stream};
use http::{
    Request, Response, StatusCode, Version,
    header::{CONTENT_LENGTH, HOST, TRANSFER_ENCODING, UPGRADE},
};
use hyper::{body::Incoming, upgrade::OnUpgrade};
use qmesh::{Failure, NodeRef, Outcome, Reason};
use qmesh_ingress::budget::Budget;
use tokio::sync::oneshot;

use crate::{
    body::{Body, Start},
    client::Client,
    ending::Ending,
    exchange::Exchange,
    headers,
    http1::{ClientStream, Control, Reset},
    other_hosts::OtherHosts,
    problem::not_sent,
    upgrade,
    wire::Interim,
};

/// Maximum size of a body that is buffered to learn its length.
const MEASURED_BYTES_MAX: usize = 1 << 20;
/// Maximum time to wait for the end of such a body.
const MEASURE_WAIT_MAX: Duration = Duration::from_secs(10);

/// A client's connection, whose requests go to HTTP services. Unlike a plain [`Client`], it checks their framing,
/// and passes on upgrades and interim responses.
#[derive(Clone)]
pub struct Connection {
    control: Control,
    can_reset: bool,
    /// The client's address, for sticky sessions.
    pub(crate) peer: Option<IpAddr>,
}

/// Where a request goes.
#[derive(Clone, Copy)]
pub(crate) enum Target<'a> {
    Service(&'a Client),
    OtherHost(&'a OtherHosts),
}

impl Connection {
    /// Wraps a stream, which hyper must then serve with upgrades. `reset_on_close` makes the close of the stream
    /// an error for the client, as `set_zero_linger` does. HTTP/1.0 has no other way to report a cut body.
    pub fn new<S>(stream: S, reset_on_close: fn(&S)) -> (Self, ClientStream<S>) {
        Self::with_reset(stream, Reset::By(reset_on_close))
    }

    pub(crate) fn with_reset<S>(stream: S, reset: Reset<S>) -> (Self, ClientStream<S>) {
        let (control, can_reset) = (Control::default(), !matches!(reset, Reset::Impossible));
        (Self { control: control.clone(), can_reset, peer: None }, ClientStream::new(stream, control, reset))
    }

    /// The reset of the stream that a `CONNECT` opens. In HTTP/2, other requests share the connection.
    pub(crate) fn inner_reset<S>(&self, version: Version) -> Reset<S> {
        if self.can_reset && version < Version::HTTP_2 {
            Reset::Outer(self.control.clone())
        } else {
            Reset::Impossible
        }
    }

    /// Checks a request as it was received, before its URI or headers are changed.
    ///
    /// # Errors
    /// Its framing or its host is ambiguous.
    pub fn check<B>(&self, request: &Request<B>) -> Result<(), Failure> {
        let headers = request.headers();
        let hosts = headers.get_all(HOST).iter().count();
        let why = if hosts > 1 || (hosts == 0 && request.version() == Version::HTTP_11) {
            "a request needs exactly one Host header"
        } else if headers::has_other_coding(headers) {
            "the only supported Transfer-Encoding is `chunked`"
        } else if headers.contains_key(TRANSFER_ENCODING) && self.control.is_ambiguous() {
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
        self.forward_to(Target::Service(client), request, cut).await
    }

    pub(crate) async fn forward_to(
        &self,
        target: Target<'_>,
        request: Request<Incoming>,
        cut: impl Future<Output = Failure> + Send + 'static,
    ) -> Result<Response<Body>, Failure> {
        let node = match target {
            Target::Service(client) => client.node(),
            Target::OtherHost(hosts) => &hosts.node,
        };
        let (mut head, body) = request.into_parts();
        let (version, upgrade) = (head.version, head.extensions.remove::<OnUpgrade>());
        let exchange = Arc::<Exchange>::default();
        let (mut body, upgraded) = match upgrade.filter(|_| headers::asks_for_upgrade(&head.headers)) {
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
        let ending = Ending::of(node, &head.method, &mut body);
        let sending = match target {
            Target::Service(client) => client.pass(head, body, self.peer).left_future(),
            Target::OtherHost(hosts) => hosts.send(head, body).boxed().right_future(),
        };
        let response = tokio::select! {
            biased;
            response = sending => response?,
            failure = ending.unanswered() => return Err(failure),
        };
        let mut response = ending.apply(response);
        if let Some(Interim(all)) = response.extensions_mut().remove().filter(|_| version == Version::HTTP_11)
        {
            for (status, headers) in all {
                self.control.write_interim(status, &headers).await;
            }
        }
        let has_switched = response.status() == StatusCode::SWITCHING_PROTOCOLS;
        let has_length = response.headers().contains_key(CONTENT_LENGTH);
        if version == Version::HTTP_10 {
            if !has_length && !self.can_reset {
                let response = response.map(|body| exchange.download(body, node, cut));
                return Box::pin(with_length(response, node)).await;
            }
            self.control.set_must_reset(!has_length);
        }
        Ok(response.map(|body| match upgraded.filter(|_| has_switched) {
            Some((upgrade, upgraded)) => {
                let drain = node.hold_drain();
                node.spawn_named("http/upgrades", async move {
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
            None => match exchange.download(body, node, cut) {
                body if !body.is_streamed() || version == Version::HTTP_2 => body,
                body => self.in_http1(body, version == Version::HTTP_11 && !has_length),
            },
        }))
    }

    /// Writes the trailers itself, and lets the data before a failure reach the client.
    fn in_http1(&self, body: Body, is_chunked: bool) -> Body {
        Body::of(stream::unfold(
            (body.frames(), self.control.clone()),
            move |(mut frames, control)| async move {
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
            },
        ))
    }
}

/// Gives a response a length, for an HTTP/1.0 client that could not tell a cut from the end otherwise.
async fn with_length(response: Response<Body>, node: &NodeRef) -> Result<Response<Body>, Failure> {
    let ((mut head, body), account) = (response.into_parts(), Budget::of(node).account("http readers"));
    if http_body::Body::is_end_stream(&body) {
        return Ok(Response::from_parts(head, body));
    }
    let reserved = account.reserve(if body.is_streamed() { 2 * MEASURED_BYTES_MAX } else { 0 });
    let _reserved =
        reserved.map_err(|why| Failure::new(Outcome::Unknown, Reason::Overloaded, why.to_string()))?;
    let wait = if headers::is_event_stream(&head.headers) { Duration::ZERO } else { MEASURE_WAIT_MAX };
    let Start { data, rest: None, .. } = body.start(MEASURED_BYTES_MAX, wait).await? else {
        let why = "HTTP/1.0 cannot report a cut on this socket, and the response is long and has no Content-Length; \
                   use HTTP/1.1 (in nginx, `proxy_http_version 1.1`), or a TCP port";
        return Err(Failure::new(Outcome::Unknown, Reason::BadReply, why));
    };
    head.headers.insert(CONTENT_LENGTH, data.len().into());
    Ok(Response::from_parts(head, account.hold(data).into()))
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").finish_non_exhaustive()
    }
}
