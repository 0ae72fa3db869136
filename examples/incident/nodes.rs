//! The nodes of the shop, and the tasks that place orders and pay.

use std::time::Duration;

use anyhow::{Context as _, Result};
use qmesh::{directory::SeedSource, prelude::*};
use tokio::{task::JoinHandle, time::sleep};

use crate::{
    cables::{Cable, Cables},
    shop::{
        BillingClient, BillingServer, Book, Counter, LedgerServer, OrdersClient, OrdersServer, Shelves,
        StockServer, Till,
    },
};

/// The time that the slow instance of the stock service takes per item.
const SLOW: Duration = Duration::from_millis(250);

/// The nodes, their simulated network cables, and the tasks that place orders and pay.
pub(crate) struct Shop {
    pub(crate) nodes: Vec<Node>,
    pub(crate) cables: Cables,
    /// The cable of the node `cellar`, which runs the slow stock and the ledger.
    pub(crate) cellar: Cable,
    /// The tasks that place orders and pay.
    customers: Vec<JoinHandle<()>>,
}

impl Shop {
    pub(crate) async fn open(identity: &Identity) -> Result<Self> {
        let mut cables = Cables::default();
        let mut seeds = Vec::new();
        let mut builders = Vec::new();
        let mut cellar = None;
        for name in ["front", "storeroom", "cellar", "office"] {
            let cable = cables.add().await?;
            let builder = Node::builder(name)
                .identity(identity.clone())
                .listen(Address::quic(cable.node))
                .advertise(Address::quic(cable.advertised))
                .seeds(SeedSource::Addresses(seeds.clone()));
            seeds.push(Address::quic(cable.advertised));
            cellar = (name == "cellar").then_some(cable).or(cellar);
            // `Counter`, `Shelves`, `Book` and `Till` implement the four services: see `shop.rs`.
            builders.push(match name {
                "front" => builder.serve(OrdersServer::new(|| Counter)),
                "storeroom" => builder.serve(StockServer::new(|| Shelves { search_time: Duration::ZERO })),
                "cellar" => {
                    let slow = StockServer::new(|| Shelves { search_time: SLOW });
                    builder.serve(slow).serve(LedgerServer::new(|| Book))
                }
                _ => builder.serve(BillingServer::new(|| Till)),
            });
        }
        let mut nodes = Vec::new();
        for builder in builders {
            nodes.push(builder.start().await?);
        }
        let cellar = cellar.context("no node is named `cellar`")?;
        Ok(Self { nodes, cables, cellar, customers: Vec::new() })
    }

    /// Places orders in a loop through the node `front`.
    pub(crate) fn start_ordering(&mut self) {
        let orders = self.nodes[0].client::<OrdersClient>();
        self.customers.push(self.nodes[0].spawn(async move {
            for item in 0..=u64::MAX {
                // Ignore failures and continue with the next order.
                drop(orders.place(item).timeout(Duration::from_secs(2)).await);
                sleep(Duration::from_millis(5)).await;
            }
        }));
    }

    /// Pays for items in a loop.
    pub(crate) fn start_paying(&mut self) {
        let billing = self.nodes[0].client::<BillingClient>();
        self.customers.push(self.nodes[0].spawn(async move {
            for item in 0..=u64::MAX {
                drop(billing.charge(item).timeout(Duration::from_secs(5)).await);
            }
        }));
    }

    pub(crate) async fn close(self) {
        self.customers.iter().for_each(JoinHandle::abort);
        for node in &self.nodes {
            node.shutdown().await;
        }
    }
}
