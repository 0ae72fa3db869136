//! One process of the benchmark of workflows and indexes. The script `bench` starts them, and prints the tables.

#![expect(clippy::print_stdout, reason = "prints its results")]

mod finds;
mod runs;

use std::{num::NonZero, process::ExitCode, time::Duration};

use serde::Deserialize;

/// The `[bench]` table of the settings.
#[derive(Deserialize)]
struct Settings {
    role: Role,
    warm_up: Duration,
    measured: Duration,
    entities: NonZero<usize>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Role {
    /// Serves the workflow until a signal.
    Serve,
    /// Measures the runs of another node.
    Call,
    ServeAndCall,
    /// Stores entities without an index.
    Fill,
    /// Adds the index, and measures its backfill and its pages.
    Find,
}

fn main() -> ExitCode {
    qmesh::run_with(async |program| {
        let Settings { role, warm_up, measured, entities } = program.settings("bench")?;
        let starting = program.start(|node| match role {
            Role::Serve | Role::ServeAndCall => node.serve(runs::server()),
            Role::Call => node,
            Role::Fill => node.serve(finds::server()),
            Role::Find => node.serve(finds::indexed_server()),
        });
        let node = starting.await?;
        match role {
            Role::Serve => program.draining().await,
            Role::Call | Role::ServeAndCall => println!("{:.0}", runs::rate(&node, warm_up, measured).await?),
            Role::Fill => finds::fill(&node, entities.get()).await?,
            Role::Find => println!("{}", finds::measure(&node, entities.get()).await?),
        }
        Ok(())
    })
}
