//! The fixture of the attack tests: a node under attack, and a healthy node that keeps calling it.

use std::time::Duration;

use qmesh::{Config, Node};
use qmesh_tests::{
    Background, TestMesh, millis, secs,
    stranger::Stranger,
    watch,
    work::{self, WorkClient},
};

use super::{
    streams::{TapsService, taps},
    unread::{attic, depot},
};

/// The time limits of the tests.
#[derive(Clone, Copy)]
pub(crate) struct TimeLimits {
    /// How long a peer may take for its first frame.
    pub(crate) opening: Duration,
    /// The extra time that a test allows for any reaction of the node.
    pub(crate) slack: Duration,
}

/// For virtual time, where the machine causes no delay.
const VIRTUAL_TIME: TimeLimits = TimeLimits { opening: millis(500), slack: secs(2) };
/// For real time, where the machine may pause for seconds.
pub(crate) const REAL_TIME: TimeLimits = TimeLimits { opening: secs(2), slack: secs(15) };

/// How many channels a peer may have open over QUIC.
pub(crate) const CHANNELS_MAX: u32 = 300;

/// How many one-way sends may be unacknowledged.
pub(crate) const ONE_WAY_WINDOW: u64 = 16;

/// The fixture of an attack test: a node under attack (`host`), and a healthy node that keeps calling it
/// (`guest`).
pub(crate) struct Scene {
    pub(crate) host: Node,
    guest: Node,
    /// The state of the host's service `tests.Taps`.
    pub(crate) taps_service: TapsService,
    /// The continuous calls of the healthy node, `guest`.
    pub(crate) healthy_load: Background,
    /// The attacker.
    pub(crate) stranger: Stranger,
    pub(crate) time_limits: TimeLimits,
}

impl Scene {
    pub(crate) async fn in_memory() -> Self {
        let (mesh, taps_service) = (TestMesh::new(), TapsService::default());
        let host = mesh.node("node-0").config(config(VIRTUAL_TIME));
        let host = host
            .serve(work::server())
            .serve(taps(&taps_service))
            .serve(depot())
            .serve(attic())
            .start()
            .await
            .unwrap();
        let guest = mesh.node("guest").start().await.unwrap();
        let stranger = Stranger::in_memory(&mesh.network, &mesh.identity, "node-0").unwrap();
        Self::with_nodes([host, guest], taps_service, stranger, VIRTUAL_TIME).await
    }

    pub(crate) async fn over_quic() -> Self {
        let (mesh, taps_service) = (TestMesh::new(), TapsService::default());
        let host = mesh
            .quic_node("node-0", None)
            .config(config(REAL_TIME))
            .serve(work::server())
            .serve(taps(&taps_service))
            .serve(depot())
            .serve(attic())
            .start()
            .await
            .unwrap();
        let guest = mesh.quic_node("guest", Some(&host)).start().await.unwrap();
        let stranger = Stranger::over_quic(&mesh.identity, host.addresses().remove(0)).unwrap();
        Self::with_nodes([host, guest], taps_service, stranger, REAL_TIME).await
    }

    async fn with_nodes(
        [host, guest]: [Node; 2],
        taps_service: TapsService,
        stranger: Stranger,
        time_limits: TimeLimits,
    ) -> Self {
        watch::endpoints(&guest, "tests.Work", 1).await;
        let client = guest.client::<WorkClient>();
        let healthy_load = Background::start(2, millis(2), move || {
            let client = client.clone();
            async move { client.whoami().await }
        });
        healthy_load.wait_for_answers(1).await;
        Self { host, guest, taps_service, healthy_load, stranger, time_limits }
    }

    /// Checks that the healthy node still gets responses, and shuts the nodes down.
    pub(crate) async fn finish(self) {
        self.healthy_load.wait_for_answers(50).await;
        self.healthy_load.stop().await.assert_no_failure();
        TestMesh::shut_down([self.guest, self.host]).await;
    }
}

pub(crate) fn config(time_limits: TimeLimits) -> Config {
    let mut config = Config::default();
    config.limits.opening_timeout = time_limits.opening;
    // A stranger never finishes its calls, so the shutdown at the end of a test waits for this long.
    config.drain_timeout = secs(1);
    config.limits.one_way_window = ONE_WAY_WINDOW;
    // The smallest limit: capacity for two maximum-size responses.
    config.limits.unread_answers_bytes_max = 0;
    config.quic.channels_max = CHANNELS_MAX;
    config
}
