//! The failure detector's durations, which derive from the settings and the size of the mesh.

use std::time::Duration;

use crate::Config;

/// The additional time between two repairs for each node of the mesh, since a repair sends two digests.
const REPAIR_SPACING_PER_NODE: Duration = Duration::from_micros(2_500);

/// A node whose timer fires late suspends its timeouts for this multiple of the delay.
const GRACE_FACTOR: u32 = 6;

/// Above this number of nodes, all durations grow linearly with the mesh. Nodes that share a host compete for
/// its cores, so both their delays and their total cost at rest grow with their number.
const SMALL_MESH_NODES: usize = 50;
/// The durations stop growing at this number of nodes. They never grow beyond the values of the preset `lan`.
const LARGE_MESH_NODES: usize = 90;
/// The factor by which the durations have grown in a large mesh.
const LARGE_MESH_FACTOR: f64 = 2.5;

/// The durations. The examples are for the presets `local`, `lan` and `wan` in a small mesh.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timing {
    pub(super) interval: Duration,
    /// The time between two probes: 0.4, 1 and 2 s.
    pub(super) probe_period: Duration,
    /// The silence of the probed node that starts a roll call: 0.7, 1.75 and 4 s.
    pub(super) probe_timeout: Duration,
    /// The time that a node has to answer a roll call: 1.2, 3 and 8 s.
    pub(super) answer_timeout: Duration,
    /// The same for a node whose session was lost. It is shorter only with a high `phi_threshold`.
    pub(super) suspect_timeout: Duration,
    /// The longest time without a roll call. This finds dead nodes that no other node probes.
    pub(super) audit_period: Duration,
    /// How long other nodes may keep reporting a node that has stopped.
    pub(super) stale_report_window: Duration,
    /// Verdicts wait for this multiple of [`Self::busy_after`]. An interval shorter than `lan`'s gets a higher
    /// factor, because such nodes usually share a host. A mass start can stall a process there for over 10 s.
    pub(super) settling_factor: u32,
}

impl Timing {
    pub(super) fn new(config: &Config) -> Self {
        let (interval, probe_period) = (config.interval, config.interval * 2);
        let suspect_timeout = config.silence_min.max(interval * 4);
        let probe_timeout = (probe_period * 7 / 4).max(suspect_timeout / 2);
        let answer_timeout = suspect_timeout.max(config.silence().saturating_sub(probe_timeout));
        let audit_period = (config.dead_grace / 5).clamp(answer_timeout * 8, answer_timeout * 1_000);
        Self {
            interval,
            probe_period,
            probe_timeout,
            answer_timeout,
            suspect_timeout,
            audit_period,
            stale_report_window: config.stale_report_window(),
            settling_factor: if interval < Config::lan().interval { 5 } else { 2 },
        }
    }

    /// The durations for a mesh of this size.
    pub(super) fn for_size(&self, nodes: usize) -> Self {
        let excess = nodes.clamp(SMALL_MESH_NODES, LARGE_MESH_NODES) - SMALL_MESH_NODES;
        let growth = excess as f64 / (LARGE_MESH_NODES - SMALL_MESH_NODES) as f64;
        let factor = 1.0 + (LARGE_MESH_FACTOR - 1.0) * growth;
        let lan = Config::lan();
        let factor = factor.min(lan.interval.div_duration_f64(self.interval));
        let factor = factor.min(lan.silence_min.div_duration_f64(self.answer_timeout));
        if factor <= 1.0 {
            return *self;
        }
        Self {
            interval: self.interval.mul_f64(factor),
            probe_period: self.probe_period.mul_f64(factor),
            probe_timeout: self.probe_timeout.mul_f64(factor),
            answer_timeout: self.answer_timeout.mul_f64(factor),
            suspect_timeout: self.suspect_timeout.mul_f64(factor),
            audit_period: self.audit_period.mul_f64(factor),
            stale_report_window: self.stale_report_window.mul_f64(factor),
            ..*self
        }
    }

    /// The minimum time between two batches of roll call messages.
    pub(super) fn batch(&self) -> Duration {
        self.interval / 4
    }

    /// The time without a new answer after which a roll call is repeated on all sessions.
    pub(super) fn stall(&self) -> Duration {
        self.suspect_timeout / 4
    }

    /// The time without a new answer that must precede a verdict. A roll call therefore takes longer in a
    /// slow or overloaded mesh.
    pub(super) fn quiet(&self) -> Duration {
        self.suspect_timeout / 2
    }

    /// The time without a new answer after which a roll call is over.
    pub(super) fn lifetime(&self) -> Duration {
        self.answer_timeout * 2
    }

    /// The minimum time between a roll call and one that only a change of the members causes: 4.8, 12 and
    /// 32 s. This limits the cost of a rolling restart.
    pub(super) fn review_spacing(&self) -> Duration {
        self.answer_timeout * 4
    }

    /// The time for which a join counts as recent: 9.6, 24 and 64 s.
    pub(super) fn join_window(&self) -> Duration {
        self.answer_timeout * 8
    }

    /// The time for which a mesh counts as busy after this many recent joins: 1, 2.5 and 5 s per hundred.
    pub(super) fn busy_after(&self, joins: usize) -> Duration {
        self.interval.mul_f64(joins as f64 / 20.0)
    }

    /// The time that this many nodes may need to meet if they start together: the join window, or a
    /// proportional part of it in a small mesh.
    pub(super) fn forming_time(&self, nodes: usize) -> Duration {
        self.for_size(nodes).join_window().mul_f64((nodes as f64 / SMALL_MESH_NODES as f64).min(1.0))
    }

    /// The minimum time between two repairs.
    pub(super) fn repair_spacing(&self, nodes: usize) -> Duration {
        self.interval + REPAIR_SPACING_PER_NODE.mul_f64(nodes as f64)
    }

    /// The time for which a node suspends its timeouts after it ran `late`. A larger mesh needs longer to
    /// restore its sessions.
    pub(super) fn grace(&self, late: Duration, nodes: usize) -> Duration {
        late.saturating_mul(GRACE_FACTOR).min(self.answer_timeout.mul_f64(2.0 + nodes as f64 / 50.0))
    }
}
