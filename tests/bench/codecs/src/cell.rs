//! A cell of the results table (one system measured with one message), and its timing loop.

use std::{hint::black_box, time::Duration};

use anyhow::{Result, ensure};
use serde::Serialize;
use tokio::time::Instant;

use crate::{orders::Order, systems::System};

/// One system with one message, and its times in all rounds so far.
#[derive(Debug)]
pub(crate) struct Cell {
    system: &'static System,
    /// The name of the message: `small` or `large`.
    message: &'static str,
    order: Order,
    encoded: Vec<u8>,
    encode_ns: Vec<f64>,
    decode_ns: Vec<f64>,
}

/// The results of a cell. The times are medians over the rounds.
#[derive(Debug, Serialize)]
pub(crate) struct Figures {
    pub(crate) message: &'static str,
    pub(crate) system: &'static str,
    pub(crate) encode_ns: f64,
    pub(crate) decode_ns: f64,
    pub(crate) bytes: usize,
}

impl Cell {
    /// Fails unless the order survives a round trip through the system.
    pub(crate) fn new(system: &'static System, message: &'static str, order: Order) -> Result<Self> {
        let mut encoded = Vec::new();
        (system.encode)(&order, &mut encoded)?;
        ensure!(
            (system.decode)(&encoded)? == order,
            "a round trip through {} changes the {message} message",
            system.name
        );
        Ok(Self { system, message, order, encoded, encode_ns: Vec::new(), decode_ns: Vec::new() })
    }

    /// Measures one round. Encoding reuses one buffer, as a node does. Decoding includes dropping the order.
    pub(crate) fn measure(&mut self, time: Duration) -> Result<()> {
        let mut buffer = self.encoded.clone();
        self.encode_ns.push(nanos_per_call(time, || {
            buffer.clear();
            (self.system.encode)(black_box(&self.order), black_box(&mut buffer))
        })?);
        self.decode_ns.push(nanos_per_call(time, || (self.system.decode)(black_box(&self.encoded)))?);
        Ok(())
    }

    /// Returns the results. Requires at least one round.
    pub(crate) fn figures(&self) -> Figures {
        Figures {
            message: self.message,
            system: self.system.name,
            encode_ns: median(&self.encode_ns),
            decode_ns: median(&self.decode_ns),
            bytes: self.encoded.len(),
        }
    }
}

/// Repeats `work` for about `time`, in growing batches so that reading the clock adds almost no overhead.
fn nanos_per_call<T>(time: Duration, mut work: impl FnMut() -> Result<T>) -> Result<f64> {
    let (start, mut done) = (Instant::now(), 0_u64);
    loop {
        let batch = done / 8 + 1;
        for _ in 0..batch {
            drop(black_box(work()?));
        }
        done += batch;
        let elapsed = start.elapsed();
        if elapsed >= time {
            return Ok(elapsed.as_secs_f64() * 1e9 / done as f64);
        }
    }
}

fn median(values: &[f64]) -> f64 {
    let mut values = values.to_vec();
    values.sort_by(f64::total_cmp);
    values[(values.len() - 1) / 2].midpoint(values[values.len() / 2])
}
