//! A loyalty card: an entity with rows, an outbox call and a migration.

use qmesh::{Server, durable::Store, prelude::*};

use crate::tally::TallyClient;

/// A customer's card. The key is the customer's name.
#[qmesh::service(name = "loyalty.Card")]
pub trait Card {
    /// Adds points, and returns the balance.
    async fn earn(&mut self, cx: &Context, points: u64) -> u64;
    /// Keeps the text of a receipt.
    async fn keep_receipt(&mut self, cx: &Context, id: String, text: String);
    /// Returns the ids of all receipts.
    async fn receipts(&self) -> Vec<String>;
    /// Deletes the card with its receipts.
    async fn close(&mut self, cx: &Context);
}

/// The state of a card.
#[derive(Debug, Default, Serialize, Deserialize, Describe)]
pub struct Balance {
    points: u64,
    visits: u32,
    #[serde(skip)]
    receipts: std::collections::BTreeSet<String>,
}

/// The state as the first version stored it.
#[derive(Deserialize)]
struct BalanceV1 {
    points: u64,
}

/// Serves all cards from `store`.
pub fn server(store: impl Store) -> Server<CardContract, Balance> {
    CardServer::per_key(|_customer| Balance::default())
        .durable(store)
        .migrate(1, |old: BalanceV1| Balance { points: old.points, ..Balance::default() })
        .started(load_receipts)
}

async fn load_receipts(balance: &mut Balance, cx: &Context) -> Result<(), Failure> {
    balance.receipts = cx.rows().await?.into_keys().collect();
    Ok(())
}

impl Card for Balance {
    async fn earn(&mut self, cx: &Context, points: u64) -> u64 {
        self.points += points;
        self.visits += 1;
        cx.client::<TallyClient>().add(points).after_commit(cx);
        self.points
    }

    async fn keep_receipt(&mut self, cx: &Context, id: String, text: String) {
        cx.put_row(&id, text.as_bytes());
        self.receipts.insert(id);
    }

    async fn receipts(&self) -> Vec<String> {
        self.receipts.iter().cloned().collect()
    }

    async fn close(&mut self, cx: &Context) {
        cx.delete_entity();
    }
}
