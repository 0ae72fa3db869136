//! The Rust side of the tests and benchmarks across languages.
//!
//! It serves the tests' services. With `ROLE=ledger` it serves the benchmark's entity, and with `ROLE=load` it
//! calls that entity. With `ROLE=scenarios` it serves the workflow scenarios.

mod chain;
mod scenarios;
mod speed;
mod values;

use std::{env, future::pending, process::ExitCode};

use qmesh::{CallError, Code, Status};
use qmesh_store::Configured;

use crate::{
    chain::{ChainServer, Middle},
    speed::{LedgerServer, Totals},
    values::{Mirror, ValuesServer},
};

fn main() -> ExitCode {
    let role = env::var("ROLE").unwrap_or_default();
    qmesh::run_with(async |program| {
        if role == "load" {
            return speed::generate_load(program.start(|node| node).await?.client()).await;
        }
        if role == "ledger" {
            let ledger = LedgerServer::per_key(|_| Totals::default()).durable(Configured);
            program.start(|node| node.serve(ledger)).await?;
        } else if role == "scenarios" {
            program.start(scenarios::serve).await?;
        } else {
            let (values, chain) = (ValuesServer::new(Mirror::new), ChainServer::new(|| Middle));
            program.start(|node| node.serve(values).serve(chain)).await?;
        }
        pending().await
    })
}

/// Passes on the error of a nested call.
fn status(error: CallError<Status>) -> Status {
    match error {
        CallError::Service(status) => status,
        CallError::Failed(failure) => Status::new(Code::Internal, failure.to_string()),
    }
}
