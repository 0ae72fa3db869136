//! A process of subscribers. Each checks that no message of any publisher is missing or out of order.

use std::{cell::RefCell, future::pending, path::Path, rc::Rc};

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use super::{
    LAST, Load, Subscription, nats, qmesh,
    window::{self, Progress},
};
use crate::child::send_report;

/// A report from the process to its driver.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Report {
    Ready,
    /// All subscribers have completed this many more steps. A step is a fixed fraction of the flow control
    /// window.
    Steps(usize),
    Done(Vec<Tally>),
}

/// The results of one subscriber.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Tally {
    pub(super) received: u64,
    /// The latency of each timed message.
    pub(super) times_ns: Vec<u64>,
}

/// Runs the subscriber process.
pub(crate) async fn subscribe(system: &str, folder: &Path, load: Load, port: u16) -> Result<()> {
    if system == "nats" {
        let client = crate::nats::connect(port).await?;
        read_all(nats::subscribe(&client, load).await?, load).await
    } else {
        let member = qmesh::Qmesh::join(system, folder, port).await?;
        read_all(member.subscribe(load).await?, load).await
    }
}

async fn read_all(subscriptions: Vec<impl Subscription>, load: Load) -> Result<()> {
    let (progress, mut tasks) = (Rc::new(RefCell::new(Progress::new(subscriptions.len()))), JoinSet::new());
    for (reader, subscription) in subscriptions.into_iter().enumerate() {
        tasks.spawn_local(read(subscription, load, reader, Rc::clone(&progress)));
    }
    send_report(&Report::Ready)?;
    let mut tallies = Vec::new();
    while let Some(tally) = tasks.join_next().await {
        tallies.push(tally??);
    }
    send_report(&Report::Done(tallies))?;
    // Stay alive, because the driver still has to read this process's CPU clock.
    pending().await
}

async fn read(
    mut subscription: impl Subscription,
    load: Load,
    reader: usize,
    progress: Rc<RefCell<Progress>>,
) -> Result<Tally> {
    let (mut tally, mut numbers) = (Tally::default(), vec![0; load.publishers]);
    loop {
        for _ in 0..window::step(load) {
            let header = subscription.next(load.bytes).await?;
            if header.sender == LAST {
                return Ok(tally);
            }
            tally.times_ns.extend(header.age_ns());
            let next = numbers.get_mut(usize::try_from(header.sender)?).context("an unknown publisher")?;
            ensure!(header.number == *next, "expected message {next}, got {}", header.number);
            *next += 1;
            tally.received += 1;
        }
        let steps = progress.borrow_mut().advance(reader, 1);
        if steps > 0 {
            send_report(&Report::Steps(steps))?;
        }
    }
}
