//! Two durable services, a payment provider and a mail provider. None of them knows a workflow.

use std::time::Duration;

use qmesh::{Code, Status, prelude::*};
use qmesh_workflows::{Attempt, Stop};
use tokio::time::sleep;

/// How long a provider takes.
const LATENCY: Duration = Duration::from_millis(300);

/// The key is the article.
#[qmesh::service(name = "orders.Stock")]
pub(crate) trait Stock {
    async fn reserve(&mut self) -> Result<(), Status>;
    async fn release(&mut self);
    #[idempotent]
    async fn left(&self) -> u32;
}

/// The key is the city.
#[qmesh::service(name = "orders.Shipping")]
pub(crate) trait Shipping {
    /// Returns the tracking number.
    async fn ship(&mut self, cx: &Context) -> Result<String, Status>;
}

/// Stands in for the client of a mail provider's HTTP API.
pub(crate) struct Mailer;

impl Mailer {
    pub(crate) async fn post(&self, _path: &str, _idempotency_key: &str) -> Result<(), Stop> {
        sleep(LATENCY).await;
        Ok(())
    }
}

impl Stock for u32 {
    async fn reserve(&mut self) -> Result<(), Status> {
        *self = self.checked_sub(1).ok_or_else(|| Status::new(Code::FailedPrecondition, "sold out"))?;
        Ok(())
    }

    async fn release(&mut self) {
        *self += 1;
    }

    async fn left(&self) -> Self {
        *self
    }
}

impl Shipping for u32 {
    async fn ship(&mut self, cx: &Context) -> Result<String, Status> {
        if cx.key() == "Atlantis" {
            return Err(Status::new(Code::NotFound, "no carrier goes there"));
        }
        *self += 1;
        Ok(format!("{}-{self}", cx.key()))
    }
}

/// Stands in for a slow HTTP API, which would get `attempt.id` as its idempotency key.
pub(crate) async fn charge(attempt: Attempt, order: &str, cents: u64) -> Result<String, Stop> {
    sleep(LATENCY).await;
    match attempt.number {
        _ if cents > 1_000_000 => Err(Stop::permanent("the card was declined")),
        1 => Err("503 Service Unavailable".into()),
        _ => Ok(format!("receipt-{order}")),
    }
}

/// Stands in for the request that refunds an order's charge, if it has one.
pub(crate) async fn refund(order: String) -> Result<(), Stop> {
    sleep(LATENCY).await;
    if order.starts_with("disputed") { Err(Stop::permanent("the charge is disputed")) } else { Ok(()) }
}
