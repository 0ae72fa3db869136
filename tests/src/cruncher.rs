//! A service whose code blocks its thread.

use std::{thread, time::Duration};

use qmesh::Context;
use serde::{Deserialize, Deserializer, Serialize};

/// Each entity holds a sum.
#[qmesh::service(name = "tests.Cruncher")]
pub trait Cruncher {
    /// Returns the name of the entity's node, and the sum of all amounts so far.
    async fn add(&mut self, cx: &Context, amount: u64) -> (String, u64);
    /// Blocks its thread.
    async fn crunch(&mut self, seconds: u64);
    /// Does nothing, once its argument is decoded.
    async fn parse(&mut self, input: SlowInput);
}

/// The implementation.
#[derive(Debug, Default)]
pub struct Sum(u64);

/// Decoding it blocks the thread for this many seconds.
#[derive(Debug, Serialize, qmesh::Describe)]
pub struct SlowInput(pub u64);

/// A server with one [`Sum`] per key.
pub fn server() -> qmesh::Server<CruncherContract, Sum> {
    CruncherServer::per_key(|_key| Sum::default())
}

impl Cruncher for Sum {
    async fn add(&mut self, cx: &Context, amount: u64) -> (String, u64) {
        self.0 += amount;
        (cx.node().to_owned(), self.0)
    }

    async fn crunch(&mut self, seconds: u64) {
        thread::sleep(Duration::from_secs(seconds));
    }

    async fn parse(&mut self, _input: SlowInput) {}
}

impl<'de> Deserialize<'de> for SlowInput {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let seconds = u64::deserialize(deserializer)?;
        thread::sleep(Duration::from_secs(seconds));
        Ok(Self(seconds))
    }
}
