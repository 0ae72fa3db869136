//! Whether the OS has recently dropped packets because the node's UDP buffers are smaller than requested.

use std::time::Duration;

use qmesh_transport::BufferDrops;
use tokio::time::Instant;

use crate::report::Warning;

/// How long `doctor` reports drops after a diagnosis has first seen them. The OS does not record their time.
const REPORTED_FOR: Duration = Duration::from_secs(30);
/// Fewer new drops are not reported, because congestion control finds a path's limit by a few losses.
const DROPS_MIN: u64 = 20;

/// The drops that earlier diagnoses have reported.
#[derive(Debug, Default)]
pub(crate) struct DroppedPackets {
    reported: u64,
    until: Option<Instant>,
}

impl DroppedPackets {
    /// Returns the warning for the current counts of the node's sockets, if they have grown recently.
    pub(crate) fn warning(
        &mut self,
        node: &str,
        sockets: &[BufferDrops],
        requested_bytes: usize,
    ) -> Option<Warning> {
        let granted_bytes = sockets.first()?.buffer_bytes;
        let packets = sockets.iter().map(|socket| socket.packets).sum();
        self.is_recent(packets, Instant::now()).then(|| Warning {
            about: node.to_owned(),
            what: format!(
                "the host of {node} has dropped {packets} incoming packets, which QUIC has to send again: \
                 it limits UDP buffers to {granted_bytes} bytes"
            ),
            advice: format!(
                "as root on that host, run `sysctl -w net.core.rmem_max={requested_bytes} \
                 net.core.wmem_max={requested_bytes}`, and restart the node"
            ),
        })
    }

    fn is_recent(&mut self, packets: u64, now: Instant) -> bool {
        // The count starts again when a socket moves to a new address.
        self.reported = self.reported.min(packets);
        if packets - self.reported >= DROPS_MIN {
            self.reported = packets;
            self.until = Some(now + REPORTED_FOR);
        }
        self.until.is_some_and(|until| now < until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drops_are_reported_until_they_stop() {
        let mut drops = DroppedPackets::default();
        let start = Instant::now();
        assert!(!drops.is_recent(DROPS_MIN - 1, start));
        assert!(drops.is_recent(DROPS_MIN, start));
        assert!(drops.is_recent(DROPS_MIN, start + REPORTED_FOR / 2));
        assert!(!drops.is_recent(DROPS_MIN + 1, start + REPORTED_FOR));
        assert!(drops.is_recent(2 * DROPS_MIN, start + REPORTED_FOR));
    }
}
