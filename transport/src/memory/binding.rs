//! A bound name in a memory network, and its queue of incoming dials.

use std::{collections::VecDeque, sync::Arc};

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use crate::{NodeId, Session};

/// An interned name. Links are looked up for every frame, so the lookup has to be cheap.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct NameId(pub(super) u32);

/// One binding of a name. Binding the name again yields a different id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Binding {
    pub(super) name: NameId,
    pub(super) number: u64,
}

/// A name that peers can dial.
pub(super) struct BoundName {
    pub(super) binding: Binding,
    pub(super) node: NodeId,
    /// Dials that have not been accepted yet; `None` once the listener is closed.
    pub(super) dials: Option<VecDeque<IncomingDial>>,
}

/// A dial that is waiting to be accepted.
pub(super) struct IncomingDial {
    /// The name of the dialling endpoint.
    pub(super) dialer: String,
    /// The binding of the dialling endpoint.
    pub(super) binding: Binding,
    /// The dialer's first frame.
    pub(super) hello: Bytes,
    pub(super) frames: FramePipe,
    /// Gives the dialer its side of the session.
    pub(super) session: oneshot::Sender<Arc<dyn Session>>,
}

/// One end of the bidirectional connection that carries handshake frames.
pub(super) struct FramePipe {
    pub(super) tx: mpsc::Sender<Bytes>,
    pub(super) rx: mpsc::Receiver<Bytes>,
}

// === impl FramePipe ===

impl FramePipe {
    /// Creates a connection and returns both ends.
    pub(super) fn pair() -> (Self, Self) {
        // At most two frames are sent in each direction, so sending never blocks.
        let (to_far, from_near) = mpsc::channel(2);
        let (to_near, from_far) = mpsc::channel(2);
        (Self { tx: to_far, rx: from_far }, Self { tx: to_near, rx: from_near })
    }
}
