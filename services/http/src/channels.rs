//! Keeps the streamed bodies of each calling node within the limit `session.streams`.
//!
//! Each such body takes a channel. Without one, a response would fail after its request has run. Any response may turn
//! out to be streamed, so every request counts. A route whose long polls and streamed bodies fill their part leaves the
//! rest to other routes.

use std::{
    collections::BTreeMap,
    future::pending,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    sync::Arc,
    time::Duration,
};

use futures_util::StreamExt as _;
use http::Request;
use parking_lot::Mutex;
use qmesh::{Caller, Failure, NodeRef, Outcome, Reason, identity::NodeId, limit::Limit};
use qmesh_ingress::admission::route_of;
use tokio::time::sleep;

use crate::body::Body;

/// The sixteenths of the limit that the open requests of one node may take, to all HTTP services of this node.
const OPEN_SIXTEENTHS: usize = 14;
/// The same for a request that is known to stream, so that such requests leave room for short ones.
const STREAM_SIXTEENTHS: usize = 12;
/// The same for a minor route. The rest stays free for the streams of other services.
const MINOR_SIXTEENTHS: usize = 15;
/// A route is minor while its waiting requests are fewer than the open requests divided by this number.
const MINOR_DIVISOR: usize = 64;
/// Time without a response after which a request is a long poll.
const LONG_POLL_AFTER: Duration = Duration::from_millis(100);

/// A place among the open requests of a node.
pub(crate) struct Slot {
    open: Arc<Open>,
    caller: NodeId,
    /// The hash of the request's method and route. `None` if it is known to stream.
    route: Option<u64>,
}

/// Counts a long poll or a streamed body as a waiting request of its route, until it is dropped.
struct Waiting(Arc<Slot>);

/// The open requests, by calling node.
#[derive(Default)]
struct Open(Mutex<BTreeMap<NodeId, Counts>>);

#[derive(Default)]
struct Counts {
    all: usize,
    /// The long polls and the unannounced streams among them, by route.
    waiting: BTreeMap<u64, usize>,
}

impl Slot {
    /// # Errors
    /// The caller has too many open requests: *not executed*. A caller on this node needs no channel.
    pub(crate) fn reserve(
        node: &NodeRef,
        caller: &Caller,
        request: &Request<Body>,
        is_stream: bool,
    ) -> Result<Arc<Self>, Failure> {
        let limiter = node.limiter(Limit::SessionStreams);
        let route = (!is_stream).then(|| hash_route(request));
        let open = node.extension(Open::default);
        let mut by_caller = open.0.lock();
        let counts = by_caller.entry(caller.id()).or_default();
        let sixteenths = match route {
            None => STREAM_SIXTEENTHS,
            Some(route) if counts.is_minor(route) => MINOR_SIXTEENTHS,
            Some(_) => OPEN_SIXTEENTHS,
        };
        if counts.all >= limiter.max().saturating_mul(sixteenths).div_ceil(16) && caller.id() != node.id() {
            limiter.report();
            let why = format!(
                "{caller} has {} open requests at this node; add instances of the service",
                counts.all
            );
            return Err(Failure::new(Outcome::NotExecuted, Reason::Overloaded, why));
        }
        counts.all += 1;
        drop(by_caller);
        Ok(Arc::new(Self { open, caller: caller.id(), route }))
    }

    /// Poll this while the request awaits its response.
    pub(crate) async fn detect_long_poll(self: &Arc<Self>) -> ! {
        sleep(LONG_POLL_AFTER).await;
        let _waiting = Waiting::begin(self);
        pending().await
    }

    /// Keeps the slot for as long as a streamed body lasts.
    pub(crate) fn held_by(self: &Arc<Self>, body: Body) -> Body {
        if !body.is_streamed() {
            return body;
        }
        let waiting = Waiting::begin(self);
        Body::of(body.frames().inspect(move |_| {
            let _held = &waiting;
        }))
    }

    fn update(&self, change: impl FnOnce(&mut Counts)) {
        let mut by_caller = self.open.0.lock();
        let counts = by_caller.get_mut(&self.caller).expect("a slot is counted");
        change(counts);
        if counts.all == 0 {
            by_caller.remove(&self.caller);
        }
    }
}

impl Counts {
    /// Whether there are waiting requests, and few of them are of this route.
    fn is_minor(&self, route: u64) -> bool {
        !self.waiting.is_empty()
            && self.waiting.get(&route).is_none_or(|waiting| *waiting < self.all / MINOR_DIVISOR)
    }
}

impl Waiting {
    fn begin(slot: &Arc<Slot>) -> Self {
        if let Some(route) = slot.route {
            slot.update(|counts| *counts.waiting.entry(route).or_default() += 1);
        }
        Self(Arc::clone(slot))
    }
}

fn hash_route(request: &Request<Body>) -> u64 {
    let mut hasher = DefaultHasher::new();
    request.method().hash(&mut hasher);
    route_of(request.uri().path()).for_each(|name| name.hash(&mut hasher));
    hasher.finish()
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.update(|counts| counts.all -= 1);
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        let Self(slot) = self;
        let Some(route) = slot.route else { return };
        slot.update(|counts| match counts.waiting.get_mut(&route) {
            Some(waiting) if *waiting > 1 => *waiting -= 1,
            _ => {
                counts.waiting.remove(&route);
            }
        });
    }
}
