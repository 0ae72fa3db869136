//! A node under attack, and a healthy guest that keeps calling it.

use std::time::Duration;

use qmesh::{Config, Node};
use qmesh_tests::{
    Background, TestMesh, millis, secs,
    stranger::Stranger,
    watch,
    work::{self, WorkClient},
};

use super::{
    streams::{Basin, taps},
    unread::{attic, depot},
};

/// The time limits of the tests.
#[derive(Clone, Copy)]
pub(crate) struct Pace {
    /// How long a peer may take for its first frame.
    pub(crate) opening: Duration,
    /// How much longer any reaction may take.
    pub(crate) slack: Duration,
}

/// For virtual time, where the machine causes no delay.
const VIRTUAL: Pace = Pace { opening: millis(500), slack: secs(2) };
/// For real time, where the machine may pause for seconds.
pub(crate) const REAL: Pace = Pace { opening: secs(2), slack: secs(15) };

/// How many channels a peer may have open over QUIC.
pub(crate) const CHANNELS_MAX: u32 = 300;

/// How many one-way sends may be unacknowledged.
pub(crate) const WINDOW: u64 = 16;

/// A node under attack, and a healthy guest that keeps calling it.
pub(crate) struct Scene {
    pub(crate) host: Node,
    guest: Node,
    /// The state of the host's service `tests.Taps`.
    pub(crate) basin: Basin,
    pub(crate) healthy: Background,
    pub(crate) stranger: Stranger,
    pub(crate) pace: Pace,
}

impl Scene {
    pub(crate) async fn in_memory() -> Self {
        let (mesh, basin) = (TestMesh::new(), Basin::default());
        let host = mesh.node("node-0").config(config(VIRTUAL));
        let host = host
            .serve(work::server())
            .serve(taps(&basin))
            .serve(depot())
            .serve(attic())
            .start()
            .await
            .unwrap();
        let guest = mesh.node("guest").start().await.unwrap();
        let stranger = Stranger::in_memory(&mesh.network, &mesh.identity, "node-0").unwrap();
        Self::of([host, guest], basin, stranger, VIRTUAL).await
    }

    pub(crate) async fn over_quic() -> Self {
        let (mesh, basin) = (TestMesh::new(), Basin::default());
        let host = mesh
            .quic_node("node-0", None)
            .config(config(REAL))
            .serve(work::server())
            .serve(taps(&basin))
            .serve(depot())
            .serve(attic())
            .start()
            .await
            .unwrap();
        let guest = mesh.quic_node("guest", Some(&host)).start().await.unwrap();
        let stranger = Stranger::over_quic(&mesh.identity, host.addresses().remove(0)).unwrap();
        Self::of([host, guest], basin, stranger, REAL).await
    }

    async fn of([host, guest]: [Node; 2], basin: Basin, stranger: Stranger, pace: Pace) -> Self {
        watch::endpoints(&guest, "tests.Work", 1).await;
        let client = guest.client::<WorkClient>();
        let healthy = Background::start(2, millis(2), move || {
            let client = client.clone();
            async move { client.whoami().await }
        });
        healthy.answers(1).await;
        Self { host, guest, basin, healthy, stranger, pace }
    }

    /// Checks that the healthy guest still gets responses, and shuts the nodes down.
    pub(crate) async fn end(self) {
        self.healthy.answers(50).await;
        self.healthy.stop().await.assert_no_failure();
        TestMesh::end([self.guest, self.host]).await;
    }
}

pub(crate) fn config(pace: Pace) -> Config {
    let mut config = TestMesh::quic_config();
    config.limits.opening_timeout = pace.opening;
    config.limits.one_way_window = WINDOW;
    // The smallest limit: capacity for two maximum-size responses.
    config.limits.unread_answers_bytes_max = 0;
    config.quic.channels_max = CHANNELS_MAX;
    config
}
