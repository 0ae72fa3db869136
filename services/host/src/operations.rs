//! The operations that a worker asks of the host itself.

use std::{collections::BTreeMap, num::NonZeroU32, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use qmesh::{CallError, Failure, NodeRef, Outcome, Reason};
use qmesh_services::topics::Topics;
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::json;
use tokio::time::timeout;

use crate::{
    calls::not_sent,
    catalog::Catalog,
    definition::Definition,
    frame::HostFrame,
    members::Members,
    messages::Messages,
    pack::{NIL, Number, decode},
    pool::{Limits, Offer},
    services::Services,
    worker::Worker,
};

/// Maximum services and consumers of one worker.
const OFFERS_MAX: usize = 4096;
/// How long `serve` waits for its service to be listed. A service whose store is unavailable keeps trying after that.
const LISTING_WAIT_MAX: Duration = Duration::from_secs(10);

/// What all workers of a node share.
pub(crate) struct Shared {
    pub(crate) node: NodeRef,
    pub(crate) members: Members,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) services: Arc<Services>,
    messages: Messages,
}

/// A worker with its offers.
pub(crate) struct Operations {
    pub(crate) shared: Arc<Shared>,
    pub(crate) worker: Arc<Worker>,
    offers: Mutex<BTreeMap<u64, Arc<Offer>>>,
}

#[derive(Deserialize)]
pub(crate) struct Offering {
    offer: Number,
    concurrency: Option<NonZeroU32>,
    strict: Option<bool>,
    exclusive_timeout_ms: Option<Number>,
    service: Option<String>,
    mailbox: Option<String>,
    lease_ms: Option<Number>,
    filter: Option<String>,
    group: Option<String>,
}

#[derive(Deserialize)]
struct Reminder {
    service: String,
    key: String,
    name: String,
}

impl Offering {
    pub(crate) fn limits(&self) -> Limits {
        Limits {
            concurrency: self.concurrency.map_or(1, |count| count.get() as usize),
            // Older packages do not say whether their program has set the limit.
            is_strict: self.strict.unwrap_or(true),
            exclusive_timeout: self.exclusive_timeout_ms.map(|millis| Duration::from_millis(millis.0)),
        }
    }
}

impl Shared {
    pub(crate) fn new(node: NodeRef, topics: Topics) -> Self {
        let (members, catalog) = (Members::new(), Arc::new(Catalog::new(node.clone())));
        let services = Arc::new(Services::new(node.clone(), Arc::clone(&catalog), members.closing.clone()));
        Self { messages: Messages::new(node.clone(), topics), node, members, catalog, services }
    }

    async fn serve(&self, offer: Arc<Offer>, service: &str) -> Result<(), Failure> {
        let definition = Definition::parse(service).map_err(invalid)?;
        match offer.limits.exclusive_timeout {
            Some(Duration::ZERO) => return Err(invalid("the exclusive timeout must be above zero")),
            Some(_) if definition.entity.is_none() => {
                return Err(invalid(
                    "only an entity has an exclusive timeout; other handlers end at their deadline",
                ));
            }
            _ => {}
        }
        let (name, mut changes) = (definition.contract.name().to_owned(), self.node.directory().watch());
        self.services
            .add(offer, definition)
            .await
            .map_err(|why| invalid(format!("cannot serve {name}: {why}")))?;
        let listed = async {
            while !self.node.directory().snapshot().endpoints(&name).iter().any(|it| it.id == self.node.id())
            {
                changes.next().await;
            }
        };
        if timeout(LISTING_WAIT_MAX, listed).await.is_err() {
            tracing::warn!(target: "qmesh::host", service = name, "the service is not ready yet; `qmesh doctor` says why");
        }
        Ok(())
    }

    async fn run_reminder(&self, Reminder { service, key, name }: Reminder) -> Result<(), Failure> {
        let version = self.services.version(&service).filter(|it| it.definition.entity.is_some());
        let version = version.ok_or_else(|| invalid(format!("this node has no entities of {service}")))?;
        let mut reminded = version.reminded.subscribe();
        let state = self.node.dynamic(&format!("state.{service}")).at(self.node.name());
        match state.call("run_now", &json!({ "key": key, "id": name })).await {
            Ok(is_here) if is_here == true => {}
            Ok(_) => return Err(invalid(format!("the entity {key:?} is on another node"))),
            Err(CallError::Failed(failure)) => return Err(failure),
            Err(CallError::Service(error)) => return Err(invalid(error)),
        }
        loop {
            let failed = |why: String| Failure::new(Outcome::Unknown, Reason::Panicked, why);
            let next = reminded.recv().await.map_err(|why| failed(why.to_string()))?;
            if (&next.key, &next.name) == (&key, &name) {
                return next.result.map_err(failed);
            }
        }
    }
}

impl Operations {
    pub(crate) fn new(shared: Arc<Shared>, worker: Arc<Worker>) -> Self {
        Self { shared, worker, offers: Mutex::default() }
    }

    /// Runs any operation but `leave`, and returns its value.
    pub(crate) async fn run(&self, method: &str, arguments: &[u8]) -> Result<Bytes, Failure> {
        let Shared { messages, .. } = &*self.shared;
        match method {
            "send" => return Box::pin(messages.send(parse(arguments)?)).await,
            "publish" => Box::pin(messages.publish(parse(arguments)?)).await?,
            "serve" | "consume" | "subscribe" => Box::pin(self.offer(method, parse(arguments)?)).await?,
            "withdraw" => {
                let offer = self.offers.lock().remove(&parse::<Offering>(arguments)?.offer.0);
                self.withdraw(Vec::from_iter(offer)).await;
            }
            "run_reminder" => Box::pin(self.shared.run_reminder(parse(arguments)?)).await?,
            _ => {
                return Err(not_sent(Reason::UnknownMethod, format!("the host has no operation `{method}`")));
            }
        }
        Ok(NIL)
    }

    async fn offer(&self, method: &str, offering: Offering) -> Result<(), Failure> {
        let limits = offering.limits();
        let Offering { offer: Number(number), service, mailbox, lease_ms, filter, group, .. } = offering;
        let offer = Offer::new(&self.worker, number, limits);
        {
            let mut offers = self.offers.lock();
            if offers.len() >= OFFERS_MAX || offers.contains_key(&number) || self.worker.is_closed() {
                return Err(invalid(format!(
                    "a worker has at most {OFFERS_MAX} offers, each with its own number"
                )));
            }
            offers.insert(number, Arc::clone(&offer));
        }
        let result = match (method, service, mailbox, filter) {
            ("serve", Some(service), ..) => self.shared.serve(offer, &service).await,
            ("consume", _, Some(mailbox), _) => self.shared.messages.consume(offer, mailbox, lease_ms).await,
            ("subscribe", .., Some(filter)) => self.shared.messages.subscribe(offer, filter, group).await,
            _ => Err(invalid(format!("an argument of `{method}` is missing"))),
        };
        result.inspect_err(|_| drop(self.offers.lock().remove(&number)))
    }

    pub(crate) fn has_offers(&self) -> bool {
        !self.offers.lock().is_empty()
    }

    /// Asks all offers to end their endless streams.
    pub(crate) fn announce_drain(&self) {
        let numbers = Vec::from_iter(self.offers.lock().keys().copied());
        self.ask_to_end(&numbers);
    }

    fn ask_to_end(&self, offers: &[u64]) {
        if !offers.is_empty() {
            self.worker.send(&HostFrame::Drain(offers));
        }
    }

    /// Withdraws all offers. The result waits for their handlers.
    pub(crate) fn withdraw_all(&self) -> impl Future<Output = ()> + use<> {
        let offers = std::mem::take(&mut *self.offers.lock());
        self.withdraw(offers.into_values().collect())
    }

    fn withdraw(&self, offers: Vec<Arc<Offer>>) -> impl Future<Output = ()> + use<> {
        offers.iter().for_each(|offer| offer.withdrawn.cancel());
        self.ask_to_end(&Vec::from_iter(offers.iter().map(|offer| offer.number)));
        self.shared.services.changed.notify_waiters();
        let (limit, pid) = (self.shared.node.time_to_stop(), self.worker.pid);
        async move {
            let finished = futures_util::future::join_all(offers.iter().map(|offer| offer.finished()));
            if timeout(limit, finished).await.is_err() {
                tracing::warn!(target: "qmesh::host", pid, "a worker's handlers or streams have outlasted the drain timeout");
            }
        }
    }
}

fn parse<T: DeserializeOwned>(arguments: &[u8]) -> Result<T, Failure> {
    decode(arguments).map_err(invalid)
}

fn invalid(why: impl ToString) -> Failure {
    not_sent(Reason::BadArguments, why)
}
