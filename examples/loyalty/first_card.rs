//! The first version of the card, whose stored state the current one migrates.

use qmesh::{Server, durable::Store, prelude::*};

/// A customer's card. The key is the customer's name.
#[qmesh::service(name = "loyalty.Card")]
pub trait Card {
    /// Adds points, and returns the balance.
    async fn earn(&mut self, points: u64) -> u64;
}

/// The state of a card.
#[derive(Debug, Default, Serialize, Deserialize, Describe)]
pub struct Balance {
    points: u64,
}

/// Serves all cards from `store`.
pub fn server(store: impl Store) -> Server<CardContract, Balance> {
    CardServer::per_key(|_customer| Balance::default()).durable(store)
}

impl Card for Balance {
    async fn earn(&mut self, points: u64) -> u64 {
        self.points += points;
        self.points
    }
}
