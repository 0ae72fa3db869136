//! Reports incoming traffic to the failure detector. A peer that sends any bytes is alive, even if its gossip
//! is late.

use std::collections::BTreeMap;

use tokio::time::{Instant, sleep};

use crate::node::NodeInner;

/// How many samples are taken within the failure detector's minimum timeout.
const SAMPLES_PER_SILENCE: u32 = 4;

/// Samples the byte counters of all sessions, which avoids any overhead on the receive path.
pub(crate) async fn report(node: &NodeInner) -> ! {
    let gossip = &node.config().gossip;
    let period = gossip.silence_min.max(gossip.interval) / SAMPLES_PER_SILENCE;
    let mut counts = BTreeMap::new();
    loop {
        // Date any traffic at the start of the period, so that sampling never delays failure detection.
        let sampled_at = Instant::now();
        sleep(period).await;
        let before = std::mem::take(&mut counts);
        for link in node.links() {
            let (peer, received) = (link.session().peer().id(), link.session().stats().bytes_received);
            counts.insert(peer, received);
            // Any change counts as traffic, because a new session may have a lower count.
            if before.get(&peer).is_some_and(|before| *before != received) {
                // `GopherMap`, the gossip component, contains the failure detector.
                node.gopher_map().heard(peer, sampled_at);
            }
        }
    }
}
