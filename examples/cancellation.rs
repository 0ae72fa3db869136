//! Cancelling a call also stops it on the server: a `&self` handler is dropped, while a `&mut self` handler
//! decides when to stop. Dropping one end of a stream closes the other end.

#![expect(clippy::print_stdout, reason = "examples print their results")]

use anyhow::{Result, ensure};
use qmesh::{prelude::*, stream};
use tokio::sync::watch;

/// Methods that run for longer than their callers are willing to wait.
#[qmesh::service(name = "cancellation.Works")]
pub trait Works {
    /// Never returns.
    async fn think(&self) -> String;
    /// Changes the state of the service.
    async fn change(&mut self, cx: &Context);
    /// Returns an endless stream of numbers.
    async fn count(&self, cx: &Context) -> Receiver<u64>;
    /// Returns the sum of all received numbers.
    async fn sum(&mut self, numbers: Receiver<u64>) -> u64;
}

/// Logs how each handler stops, so that the example can print it.
#[derive(Clone, Debug)]
pub struct Worker(watch::Sender<Vec<String>>);

impl Worker {
    fn record(&self, line: impl Into<String>) {
        self.0.send_modify(|lines| lines.push(line.into()));
    }
}

/// A guard that logs when it is dropped.
struct DropGuard(Worker);

impl Drop for DropGuard {
    fn drop(&mut self) {
        self.0.record("think: dropped in the middle");
    }
}

impl Works for Worker {
    async fn think(&self) -> String {
        let _guard = DropGuard(self.clone());
        self.record("think: began");
        std::future::pending().await
    }

    async fn change(&mut self, cx: &Context) {
        self.record("change: began");
        // Stopping halfway could corrupt the state, so the handler is notified and picks a safe point.
        cx.cancelled().await;
        self.record("change: notified, and stopped on its own");
    }

    async fn count(&self, cx: &Context) -> Receiver<u64> {
        let (sender, numbers) = stream(4);
        let worker = self.clone();
        cx.spawn(async move {
            for next in 0.. {
                if sender.send(next).await.is_err() {
                    break;
                }
            }
            worker.record("count: the receiver was dropped");
        });
        numbers
    }

    async fn sum(&mut self, mut numbers: Receiver<u64>) -> u64 {
        let mut sum = 0;
        while let Ok(next) = numbers.recv().await {
            let Some(number) = next else { return sum };
            sum += number;
        }
        self.record(format!("sum: aborted, so {sum} is only a partial sum"));
        sum
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let identity = Identity::dev(directory.path())?;
    let (log, mut log_reader) = watch::channel(Vec::new());
    let server = WorksServer::new(move || Worker(log.clone()));
    let far = Node::builder("far").identity(identity.clone()).serve(server).start().await?;
    let here = Node::builder("here").identity(identity).start().await?;
    let works = here.client::<WorksClient>();
    let mut wait_for_log = async |what: &str| -> Result<()> {
        log_reader.wait_for(|lines| lines.iter().any(|record| record.starts_with(what))).await?;
        println!("far: {}", log_reader.borrow().last().map_or("", String::as_str));
        Ok(())
    };

    // A call is a future. Dropping it (through a timeout, `select!` or an abort) cancels the call.
    tokio::select! { _ = works.think() => {}, started = wait_for_log("think: began") => started? }
    wait_for_log("think: dropped").await?;
    tokio::select! { _ = works.change() => {}, started = wait_for_log("change: began") => started? }
    wait_for_log("change: notified").await?;

    let mut numbers = works.count().await?;
    ensure!(numbers.recv().await? == Some(0) && numbers.recv().await? == Some(1));
    drop(numbers);
    wait_for_log("count: the receiver").await?;

    let (sender, numbers) = stream(4);
    let (sum_result, ()) = tokio::try_join!(works.sum(numbers), async {
        sender.send(7).await?;
        drop(sender); // without `finish`, so the stream is aborted
        Ok(())
    })?;
    wait_for_log("sum: aborted, so 7").await?;
    ensure!(sum_result == 7, "a caller that aborts its stream still gets the response");

    here.shutdown().await;
    far.shutdown().await;
    Ok(())
}
