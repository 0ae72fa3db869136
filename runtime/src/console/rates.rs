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
        Traffic, foldable_services,
        rates::{Answers, Window},
    },
};

/// How long cached rates are reused.
const CACHE_TTL: Duration = Duration::from_millis(500);
/// Idle time after which the nodes' cached responses are dropped. In a large mesh they use megabytes.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The latest responses of all nodes, and the rates computed from them.
#[derive(Debug, Default)]
pub(super) struct Rates(Mutex<Cache>);

#[derive(Debug, Default)]
struct Cache {
    /// The recent traffic reports, from which the rates are computed.
    window: Window,
    /// The cached rates as JSON, with their timestamp.
    rates: Option<(Instant, Bytes)>,
}

impl Rates {
    /// Returns the current rates as JSON.
    pub(super) async fn now(&self, node: &Arc<NodeInner>) -> serde_json::Result<Bytes> {
        let mut cache = self.0.lock().await;
        if let Some((cached_at, rates)) = &cache.rates
            && cached_at.elapsed() < CACHE_TTL
        {
            return Ok(rates.clone());
        }
        let answers = questions::everywhere(node, &Query::Traffic).await;
        let traffic = answers.into_iter().map(|(name, answer)| (name, traffic(answer))).collect();
        // `asked` names the node through which the mesh was queried.
        let answers = Answers { asked: node.name().to_owned(), nodes: node.node_infos(), traffic };
        let measured = cache.window.add(answers);
        let mut rates = with_texts(&measured)?;
        // The page adds what it knows of findings.
        rates["foldable"] = foldable_services(&measured, &[]).into();
        let rates = Bytes::from(serde_json::to_vec(&rates)?);
        cache.rates = Some((Instant::now(), rates.clone()));
        Ok(rates)
    }

    /// Clears the cache whenever it is idle. Never returns.
    pub(super) async fn evict_when_idle(&self) {
        loop {
            sleep(IDLE_TIMEOUT).await;
            let mut cache = self.0.lock().await;
            if cache.rates.as_ref().is_some_and(|(cached_at, _)| cached_at.elapsed() >= IDLE_TIMEOUT) {
                *cache = Cache::default();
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
