//! A cache of the mesh's rates, shared by all pages of a console. Nodes are queried once, regardless of the
//! number of open pages.

use std::{sync::Arc, time::Duration};

use hyper::body::Bytes;
use tokio::{
    sync::Mutex,
    time::{Instant, sleep},
};

use crate::{
    call::{Failure, Reason},
    console::texts::with_texts,
    control::{
        query::{Answer, Query},
        questions,
    },
    node::NodeInner,
    report::{
        Traffic,
        rates::{Answers, Window},
    },
};

/// How long cached rates are reused.
const FRESH: Duration = Duration::from_millis(500);
/// Idle time after which the nodes' cached responses are dropped. In a large mesh they use megabytes.
const IDLE: Duration = Duration::from_secs(10);

/// The latest responses of all nodes, and the rates computed from them.
#[derive(Debug, Default)]
pub(super) struct Rates(Mutex<Last>);

#[derive(Debug, Default)]
struct Last {
    window: Window,
    /// The cached rates as JSON, with their timestamp.
    rates: Option<(Instant, Bytes)>,
}

impl Rates {
    /// Returns the current rates as JSON.
    pub(super) async fn now(&self, node: &Arc<NodeInner>) -> serde_json::Result<Bytes> {
        let mut last = self.0.lock().await;
        if let Some((since, rates)) = &last.rates
            && since.elapsed() < FRESH
        {
            return Ok(rates.clone());
        }
        let answers = questions::everywhere(node, &Query::Traffic).await;
        let traffic = answers.into_iter().map(|(name, answer)| (name, traffic(answer))).collect();
        let answers = Answers { asked: node.name().to_owned(), nodes: node.node_infos(), traffic };
        let rates = with_texts(&last.window.add(answers))?;
        let rates = Bytes::from(serde_json::to_vec(&rates)?);
        last.rates = Some((Instant::now(), rates.clone()));
        Ok(rates)
    }

    /// Clears the cache whenever it is idle. Never returns.
    pub(super) async fn forget(&self) {
        loop {
            sleep(IDLE).await;
            let mut last = self.0.lock().await;
            if last.rates.as_ref().is_some_and(|(since, _)| since.elapsed() >= IDLE) {
                *last = Last::default();
            }
        }
    }
}

/// Extracts the traffic from a node's response, or returns the failure.
pub(super) fn traffic(answer: Answer) -> Result<Traffic, Failure> {
    let why = match answer {
        Answer::Traffic(traffic) => return Ok(traffic),
        Answer::Failed(failure) => return Err(failure),
        Answer::Unknown(why) => why,
        _ => "it sent an unexpected response".to_owned(),
    };
    Err(Failure::unknown(Reason::Protocol, why))
}
