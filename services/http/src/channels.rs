//! Keeps the streamed bodies of each calling node below the 4096 channels of its session.
//!
//! Each such body takes a channel. Without one, a response would fail after its request has run, and the node's
//! calls to other services would wait. Any response may turn out to be streamed, so every request counts.

use std::{collections::BTreeMap, sync::Arc};

use futures_util::StreamExt as _;
use parking_lot::Mutex;
use qmesh::{Caller, Failure, NodeId, NodeRef, Outcome, Reason};

use crate::body::Body;

/// Maximum open requests of one node, to all HTTP services of this node.
const OPEN_MAX: usize = 3584;
/// The same for a request that is known to stream, so that such requests leave room for short ones.
const OPEN_STREAMS_MAX: usize = 3072;

/// A place among the open requests of a node.
pub(crate) struct Slot {
    open: Arc<Open>,
    caller: NodeId,
}

/// The number of open requests, by calling node.
#[derive(Default)]
struct Open(Mutex<BTreeMap<NodeId, usize>>);

impl Slot {
    /// # Errors
    /// The caller has too many open requests: *not executed*. A caller on this node needs no channel.
    pub(crate) fn reserve(node: &NodeRef, caller: &Caller, is_stream: bool) -> Result<Arc<Self>, Failure> {
        let (open, id) = (node.extension(Open::default), caller.id());
        let limit = if is_stream { OPEN_STREAMS_MAX } else { OPEN_MAX };
        let mut counts = open.0.lock();
        let count = counts.entry(id).or_default();
        if *count >= limit && id != node.id() {
            let why =
                format!("{caller} has {count} open requests at this node; add instances of the service");
            return Err(Failure::new(Outcome::NotExecuted, Reason::Overloaded, why));
        }
        *count += 1;
        drop(counts);
        Ok(Arc::new(Self { open, caller: id }))
    }

    /// Keeps the slot for as long as a streamed body lasts.
    pub(crate) fn held_by(self: &Arc<Self>, body: Body) -> Body {
        if !body.is_streamed() {
            return body;
        }
        let slot = Arc::clone(self);
        Body::of(body.frames().inspect(move |_| {
            let _held = &slot;
        }))
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut counts = self.open.0.lock();
        let count = counts.get_mut(&self.caller).expect("a slot is counted");
        *count -= 1;
        if *count == 0 {
            counts.remove(&self.caller);
        }
    }
}
