//! An account is a plain struct. Its server stores it after each change.

use qmesh::{Server, durable::Store, prelude::*};

/// A bank account. The key is its owner's name.
#[qmesh::service(name = "bank.Account")]
pub trait Account {
    /// Adds money, and returns the balance.
    async fn deposit(&mut self, cents: u64) -> u64;

    /// Takes money from this account now. It reaches the other account exactly once.
    async fn transfer(&mut self, cx: &Context, to: String, cents: u64) -> Result<u64, Overdrawn>;

    /// Returns the balance and the number of bookings.
    #[idempotent]
    async fn statement(&self) -> Ledger;
}

/// The state of an account.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, Describe)]
pub struct Ledger {
    /// The balance.
    pub cents: u64,
    /// The number of deposits and transfers.
    pub bookings: u64,
}

/// The account has too little money.
#[derive(Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error("the account has only {0} cents")]
pub struct Overdrawn(pub u64);

/// Serves all accounts from `store`.
pub fn server(store: impl Store) -> Server<AccountContract, Ledger> {
    AccountServer::per_key(|_owner| Ledger::default()).durable(store)
}

impl Account for Ledger {
    async fn deposit(&mut self, cents: u64) -> u64 {
        self.cents += cents;
        self.bookings += 1;
        self.cents
    }

    async fn transfer(&mut self, cx: &Context, to: String, cents: u64) -> Result<u64, Overdrawn> {
        self.cents = self.cents.checked_sub(cents).ok_or(Overdrawn(self.cents))?;
        self.bookings += 1;
        // The call commits together with the new balance, so a crash loses both or neither.
        cx.client::<AccountClient>().by_key(&to).deposit(cents).after_commit(cx);
        Ok(self.cents)
    }

    async fn statement(&self) -> Self {
        *self
    }
}
