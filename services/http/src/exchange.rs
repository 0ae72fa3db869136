//! The streamed bodies of one request and its response, which can be aborted even while nobody reads them.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures_util::{StreamExt as _, stream, task::AtomicWaker};
use parking_lot::Mutex;
use qmesh::{Failure, NodeRef, Outcome, Reason};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use crate::body::Body;

/// Silence of a request's body after which it gets status 408, unless its response has started.
const UPLOAD_IDLE_MAX: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct Exchange {
    upload: Slot,
    download: Slot,
    /// Set once the response has started.
    cutter: OnceLock<AbortOnDropHandle<()>>,
}

#[derive(Default)]
struct Slot {
    body: Mutex<Body>,
    reader: AtomicWaker,
}

/// Reads one of the bodies, and drops it with itself.
struct Reader(Arc<Exchange>, fn(&Exchange) -> &Slot);

impl Exchange {
    pub(crate) fn upload(self: &Arc<Self>, body: Body) -> Body {
        if !body.is_streamed() {
            return body;
        }
        let frames = Reader(Arc::clone(self), |it| &it.upload).read(body).frames();
        Body::of(stream::unfold((frames, Arc::clone(self)), |(mut frames, exchange)| async move {
            let frame = match timeout(UPLOAD_IDLE_MAX, frames.next()).await {
                Ok(frame) => frame?,
                Err(_) if exchange.cutter.get().is_some() => frames.next().await?,
                Err(_) => Err(Failure::new(Outcome::Unknown, Reason::Idle, "the request's body has stalled")),
            };
            Some((frame, (frames, exchange)))
        }))
    }

    /// Starts the response. `cut` aborts both bodies, and is dropped when both have ended.
    pub(crate) fn download(
        self: Arc<Self>,
        mut body: Body,
        node: &NodeRef,
        cut: impl Future<Output = Failure> + Send + 'static,
    ) -> Body {
        if body.is_streamed() {
            body = Reader(Arc::clone(&self), |it| &it.download).read(body);
        }
        if Arc::strong_count(&self) > 1 {
            let exchange = Arc::downgrade(&self);
            let cutting = async move {
                let failure = cut.await;
                for slot in exchange.upgrade().iter().flat_map(|it| [&it.upload, &it.download]) {
                    *slot.body.lock() = Body::of(stream::iter([Err(failure.clone())]));
                    slot.reader.wake();
                }
            };
            self.cutter.get_or_init(|| AbortOnDropHandle::new(node.spawn(cutting)));
        }
        body
    }
}

impl Reader {
    fn slot(&self) -> &Slot {
        self.1(&self.0)
    }

    fn read(self, body: Body) -> Body {
        *self.slot().body.lock() = body;
        Body::of(stream::poll_fn(move |cx| {
            self.slot().reader.register(cx.waker());
            self.slot().body.lock().poll_next(cx)
        }))
    }
}

impl Drop for Reader {
    fn drop(&mut self) {
        *self.slot().body.lock() = Body::empty();
    }
}
