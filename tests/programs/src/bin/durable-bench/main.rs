//! Measures durable entities beside their peers in one run. Every store syncs before it responds.
//!
//! `durable-bench rates WORKERD POSTGRES_URL` compares call rates. `durable-bench size COUNT [POSTGRES_URL]`
//! compares the start of `durable-node` on an empty store with one on `COUNT` entities and reminders.

mod http;
mod load;
mod rates;
mod size;

use std::env;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let arguments: Vec<_> = env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["rates", workerd, postgres] => Box::pin(rates::compare(workerd, postgres)).await,
        ["size", count, ref store @ ..] => {
            Box::pin(size::compare(count.parse()?, store.first().copied())).await
        }
        _ => anyhow::bail!("usage: durable-bench rates WORKERD POSTGRES_URL | size COUNT [POSTGRES_URL]"),
    }
}
