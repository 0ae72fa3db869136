//! Carries gossip between nodes on one thread. Every message to a live node arrives after a fixed delay.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use parking_lot::Mutex;
use qmesh_discovery::{Carrier, GopherMap};
use qmesh_transport::NodeId;
use tokio::{
    sync::Notify,
    time::{Instant, sleep_until},
};

/// The delay of each message.
const DELAY: Duration = Duration::from_millis(1);

/// The messages in flight, and the [`GopherMap`] (gossip layer) of each live node.
#[derive(Default)]
pub(super) struct Network {
    queue: Mutex<VecDeque<Message>>,
    /// Notified when a message is added to `queue`.
    queued: Notify,
    live_nodes: Mutex<BTreeMap<NodeId, GopherMap>>,
}

struct Message {
    arrives_at: Instant,
    from: NodeId,
    to: NodeId,
    bytes: Bytes,
}

/// The connection of one node to the network.
pub(super) struct Link {
    pub(super) from: NodeId,
    pub(super) network: Arc<Network>,
}

impl Network {
    pub(super) fn attach(&self, id: NodeId, map: GopherMap) {
        self.live_nodes.lock().insert(id, map);
    }

    pub(super) fn detach(&self, id: NodeId) {
        self.live_nodes.lock().remove(&id);
    }

    /// Delivers messages forever.
    pub(super) async fn deliver(self: Arc<Self>) {
        loop {
            let next = self.queue.lock().pop_front();
            let Some(message) = next else {
                self.queued.notified().await;
                continue;
            };
            sleep_until(message.arrives_at).await;
            let map = self.live_nodes.lock().get(&message.to).cloned();
            if let Some(map) = map {
                map.received(message.from, message.bytes);
            }
        }
    }
}

// === impl Link ===

impl Carrier for Link {
    fn send(&self, to: NodeId, bytes: Bytes) {
        let arrives_at = Instant::now() + DELAY;
        self.network.queue.lock().push_back(Message { arrives_at, from: self.from, to, bytes });
        self.network.queued.notify_one();
    }
}
