//! The stateless service that gray faults affect. It uses the default settings.

use std::time::Duration;

use bytes::Bytes;
use qmesh::{Receiver, Server, Status, testing::Site};
use tokio::time::sleep;

use crate::EXPECTED_PANIC;

pub(super) const NAME: &str = "swarm.Stock";
/// The item on which a handler panics.
pub(super) const POISON: u64 = 0;

static CHUNK: [u8; 1 << 16] = [7; 1 << 16];

#[qmesh::service(name = "swarm.Stock")]
pub(super) trait Stock {
    /// Queries the node's dependency, and returns the item.
    #[idempotent]
    async fn level(&self, item: u64) -> Result<u64, Status>;
    /// Returns an endless stream.
    async fn export(&self) -> Receiver<Bytes>;
    /// Reads the first chunk.
    async fn import(&self, chunks: Receiver<Bytes>) -> bool;
}

#[derive(Clone, Debug)]
pub(super) struct StockService {
    /// Identifies the node in the test mesh. The handlers read the node's injected faults from it.
    site: Site,
    /// How long `level` takes.
    work: Duration,
}

pub(super) fn server(site: &Site, work: Duration) -> Server<StockContract, StockService> {
    let stock = StockService { site: site.clone(), work };
    StockServer::new(move || stock.clone())
}

/// Returns an endless stream of chunks.
pub(super) fn chunks() -> Receiver<Bytes> {
    Receiver::of(std::iter::repeat(Bytes::from_static(&CHUNK)))
}

impl Stock for StockService {
    async fn level(&self, item: u64) -> Result<u64, Status> {
        assert!(item != POISON, "{EXPECTED_PANIC}");
        // Simulates a call to a dependency, which an injected fault can make fail or hang.
        self.site.dependency().await?;
        if !self.work.is_zero() {
            sleep(self.work).await;
        }
        Ok(item)
    }

    async fn export(&self) -> Receiver<Bytes> {
        chunks()
    }

    async fn import(&self, mut chunks: Receiver<Bytes>) -> bool {
        // Waits while an injected fault stalls this node's readers.
        self.site.before_read().await;
        matches!(chunks.recv().await, Ok(Some(_)))
    }
}
