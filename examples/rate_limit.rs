//! Rate limiting with a tower layer on a client. Calls above the rate are delayed. A call that times out
//! while it is delayed is never sent.

#![expect(clippy::print_stdout, reason = "examples print their results")]

use std::time::Duration;

use anyhow::{Result, ensure};
use qmesh::{Outcome, prelude::*};
use tokio::time::Instant;
use tower::limit::RateLimitLayer;

#[qmesh::service(name = "rate.Printer")]
trait Printer {
    async fn print(&mut self, page: u32) -> u32;
}

#[derive(Default)]
struct PageCounter(u32);

impl Printer for PageCounter {
    async fn print(&mut self, _page: u32) -> u32 {
        self.0 += 1;
        self.0
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let identity = Identity::dev(directory.path())?;
    let desk =
        Node::builder("desk").identity(identity.clone()).serve(PrinterServer::new(PageCounter::default));
    let desk = desk.start().await?;
    let door = Node::builder("door").identity(identity).start().await?;

    let window = Duration::from_secs(2);
    let printer: PrinterClient = door.client();
    printer.print(0).await?;
    // Two calls per two seconds, shared by all clones of the client.
    let limited = printer.layer(RateLimitLayer::new(2, window));

    let start = Instant::now();
    for page in 1..=5 {
        let printed = limited.print(page).await?;
        println!("page {page} after {} ms: {printed} pages printed so far", start.elapsed().as_millis());
    }
    ensure!(start.elapsed() >= 2 * window, "five calls span three windows");

    limited.print(6).await?;
    let failure = limited.print(7).timeout(Duration::from_millis(1)).await.expect_err("the window is full");
    println!("page 7 timed out: {failure}");
    ensure!(failure.outcome() == Outcome::NotSent, "{failure}");
    ensure!(
        printer.print(8).await? == 8,
        "page 7 was not printed, and a client without the layer is not delayed"
    );

    door.shutdown().await;
    desk.shutdown().await;
    Ok(())
}
