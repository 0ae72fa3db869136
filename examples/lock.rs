//! A lock for each key, with leases and waiters. A waiter is a deferred reply, and a lease is a timer.
//!
//! These locks are in memory, and are lost when their entity moves. A resource that must never have two
//! writers also needs fencing: see `docs/guides/fencing.md`.

#![expect(clippy::print_stdout, reason = "examples print their results")]

use std::{collections::VecDeque, time::Duration};

use anyhow::{Result, ensure};
use qmesh::{Later, ReplyTo, Timer, prelude::*};
use tokio::time::Instant;

#[qmesh::service(name = "lock.Lock")]
trait Lock {
    /// Waits until `owner` holds the lock. It then holds it for at most `lease`.
    async fn acquire(&mut self, cx: &Context, owner: String, lease: Duration) -> Later<()>;
    /// Returns whether `owner` still held the lock.
    async fn release(&mut self, cx: &Context, owner: String) -> bool;
}

#[derive(Default)]
struct LeasedLock {
    holder: Option<Holder>,
    waiters: VecDeque<Waiter>,
}

struct Holder {
    owner: String,
    /// Dropped with the holder, so it cannot end the lease of the next one.
    _expiry: Timer,
}

struct Waiter {
    owner: String,
    lease: Duration,
    reply: ReplyTo<()>,
}

impl Lock for LeasedLock {
    async fn acquire(&mut self, cx: &Context, owner: String, lease: Duration) -> Later<()> {
        let (reply, later) = qmesh::later();
        // qmesh limits the open calls, but callers that gave up would pile up during a long lease.
        self.waiters.retain(|waiter| !waiter.reply.is_closed());
        self.waiters.push_back(Waiter { owner, lease, reply });
        if self.holder.is_none() {
            self.pass_on(cx);
        }
        later
    }

    async fn release(&mut self, cx: &Context, owner: String) -> bool {
        let is_holder = self.holder.as_ref().is_some_and(|holder| holder.owner == owner);
        if is_holder {
            self.pass_on(cx);
        }
        is_holder
    }
}

impl LeasedLock {
    /// Ends the current lease, and grants the lock to the first caller that still waits.
    fn pass_on(&mut self, cx: &Context) {
        self.holder = None;
        while let Some(Waiter { owner, lease, reply }) = self.waiters.pop_front() {
            if reply.send(()).is_ok() {
                self.holder = Some(Holder { owner, _expiry: cx.myself(self).after(lease, Self::pass_on) });
                return;
            }
        }
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let (short, long) = (Duration::from_millis(300), Duration::from_secs(3600));
    let locks = LockClient::local(LockServer::per_key(|_key| LeasedLock::default())).await?;
    let printer = locks.by_key("printer");

    printer.acquire("ada", long).await?;
    locks.by_key("scanner").acquire("bob", long).await?;
    println!("ada holds the printer, and bob the scanner");

    // Bob is ahead of Carol, but gives up before Ada releases the lock.
    let start = Instant::now();
    let bob_and_ada = async {
        let failure = printer.acquire("bob", long).timeout(short).await.expect_err("ada holds the lock");
        println!("bob gives up on the printer: {failure}");
        printer.release("ada").await
    };
    let (was_held, ()) = tokio::try_join!(biased; bob_and_ada, printer.acquire("carol", short))?;
    ensure!(was_held && start.elapsed() >= short, "carol waits until ada releases the lock");
    println!("ada releases it, and carol is next");

    // Carol does not release the lock in time.
    printer.acquire("dan", long).await?;
    ensure!(start.elapsed() >= 2 * short, "dan waits until carol's lease expires");
    println!("carol's lease expires, and dan is next");
    ensure!(!printer.release("carol").await?, "a former holder cannot release the lock");
    ensure!(printer.release("dan").await?);
    Ok(())
}
