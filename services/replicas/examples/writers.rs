//! The Rust writers of `tests/long replicas`: a node that overwrites 1,000 keys of a map, and prints the writes per
//! second.
//!
//!     writers DATA_DIRECTORY WRITERS SECONDS

#![expect(clippy::print_stdout, reason = "the benchmark reads the result")]

use std::{cell::Cell, env, error::Error, path::Path, time::Duration};

use futures_util::{StreamExt as _, stream::FuturesUnordered};
use qmesh::{Identity, Node};
use qmesh_replicas::Replicas;
use tokio::time::{Instant, sleep};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let arguments = env::args().skip(1).collect::<Vec<_>>();
    let [directory, writers, seconds] = &arguments[..] else {
        return Err("usage: writers DATA_DIRECTORY WRITERS SECONDS".into());
    };
    let (writers, time) = (writers.parse::<usize>()?, Duration::from_secs(seconds.parse()?));
    let node = Node::builder("writers").identity(Identity::dev(Path::new(directory))?).start().await?;
    let map = Replicas::new(&node).map::<String>("bench").await?;
    let (value, started, finished) = ("v".repeat(64), Cell::new(0_u32), Cell::new(0_u32));
    let write = async || loop {
        if let Err(error) = map.set(&format!("k{}", started.replace(started.get() + 1) % 1000), &value).await
        {
            return error;
        }
        finished.set(finished.get() + 1);
    };
    let measure = async {
        sleep(Duration::from_secs(1)).await;
        let (before, start) = (finished.get(), Instant::now());
        sleep(time).await;
        f64::from(finished.get() - before) / start.elapsed().as_secs_f64()
    };
    let mut writers = (0..writers).map(|_| write()).collect::<FuturesUnordered<_>>();
    let rate = tokio::select! {
        biased;
        rate = measure => rate,
        Some(error) = writers.next() => return Err(error.into()),
    };
    println!("{rate:.0}");
    node.shutdown().await;
    Ok(())
}
