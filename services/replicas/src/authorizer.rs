//! Rights that the application decides asynchronously.
//!
//! The owners' nodes offer the application's decision as `replica.Rights`. A client's node asks it *before* it calls
//! the owner. So a slow decision delays no other caller of the name, and an outage is not stored as the reply to an
//! idempotency key.

use std::{
    collections::BTreeMap,
    sync::{Arc, Once, OnceLock},
    time::{Duration, UNIX_EPOCH},
};

use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use qmesh::{
    Context, Describe, DynamicClient, NodeRef, Reason, Server, diagnostics::Warning, identity::Role,
};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use tokio::{
    sync::OnceCell,
    time::{Instant, timeout},
};

use crate::{
    access::{Origin, Right},
    census::Kind,
    error::Error,
};

const SERVICE: &str = "replica.Rights";
/// Timeout for the application's decision on a right.
const DECISION_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a client's node waits for a decision, which includes the way to the owners.
const DECISION_WAIT_MAX: Duration = Duration::from_secs(4);
/// Maximum age of a cached decision.
const DECISION_AGE_MAX: Duration = Duration::from_secs(3);
/// Maximum cached decisions on a node.
const DECISIONS_MAX: usize = 4096;
/// How long `qmesh doctor` reports a failed decision. Further failures in this time are not logged.
const FAILURE_REPORTED: Duration = Duration::from_secs(30);

/// A client that wants to use a name. See [`ReplicaService::authorize`](crate::ReplicaService::authorize).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, Describe)]
#[non_exhaustive]
pub struct AccessRequest {
    /// The client, such as `client/ada`.
    pub caller: String,
    /// The verified claims of its JWT. Empty if it has other credentials.
    pub claims: Map<String, Value>,
    /// The kind of the data.
    pub kind: DataKind,
    /// The name of the data.
    pub name: String,
}

/// The kinds of replicated data. Each has its own names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Describe)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum DataKind {
    /// A map.
    Map,
    /// A presence.
    Presence,
    /// A document, with its awareness.
    Document,
}

/// Who decides.
#[derive(Clone)]
pub(crate) enum Authorizer {
    Code(Arc<dyn Fn(AccessRequest) -> Deciding + Send + Sync>),
    Service(String),
}

type Deciding = BoxFuture<'static, Result<Right, String>>;

/// The application's decisions, for nodes.
#[qmesh::service(name = "replica.Rights")]
pub(crate) trait Rights {
    /// Returns the client's right, or `None` if the decision has failed.
    #[idempotent]
    async fn decide(&self, cx: &Context, request: AccessRequest) -> Option<Right>;
}

pub(crate) struct Deciders(Vec<Decider>);

struct Decider {
    authorizer: Authorizer,
    /// Keeps the channels to the application's service.
    client: OnceLock<DynamicClient>,
}

/// The failed decision that a node reports.
struct Failures {
    last: Mutex<Option<(Instant, String)>>,
    registered: Once,
}

/// A node's decisions, finished or not. They all expire together.
struct Cache {
    since: Instant,
    decisions: BTreeMap<Question, Arc<OnceCell<Right>>>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Question {
    caller: String,
    kind: DataKind,
    name: Arc<str>,
    claims: Option<Arc<str>>,
}

pub(crate) fn server(authorizers: Vec<Authorizer>) -> Server<RightsContract, Deciders> {
    let decider = |authorizer| Decider { authorizer, client: OnceLock::new() };
    RightsServer::new(move || Deciders(authorizers.iter().cloned().map(decider).collect()))
}

/// Returns the right that the application gives the origin, if that is a client and the mesh has an authorizer.
pub(crate) async fn ask(
    node: &NodeRef,
    origin: &Origin,
    kind: Kind,
    name: &Arc<str>,
) -> Result<Option<Right>, Error> {
    let caller = origin.caller();
    if !caller.starts_with("client/") || node.directory().snapshot().endpoints(SERVICE).is_empty() {
        return Ok(None);
    }
    let kind = match kind {
        Kind::Map => DataKind::Map,
        Kind::Presence => DataKind::Presence,
        Kind::Document | Kind::Awareness => DataKind::Document,
    };
    let question =
        Question { caller: caller.to_owned(), kind, name: Arc::clone(name), claims: origin.claims.clone() };
    let decision = node.extension(|| Mutex::new(Cache::new())).lock().entry(question);
    let undecided = || Error::Unavailable("the rights cannot be checked at present; try again".to_owned());
    let deciding = decision.get_or_try_init(|| async {
        let claims = read_claims(node, origin.claims.as_deref().unwrap_or("{}"))?;
        let request = AccessRequest { caller: caller.to_owned(), claims, kind, name: name.to_string() };
        let right = node.client::<RightsClient>().decide(request).await;
        // A client chooses its deadline, so its expiry says nothing about the authorizer.
        if let Err(failure) = &right
            && failure.reason() != Reason::DeadlineExceeded
        {
            Failures::report(node, failure.to_string());
        }
        right.ok().flatten().ok_or_else(undecided)
    });
    Ok(Some(*timeout(DECISION_WAIT_MAX, Box::pin(deciding)).await.map_err(|_late| undecided())??))
}

fn read_claims(node: &NodeRef, json: &str) -> Result<Map<String, Value>, Error> {
    let claims: Map<_, _> = serde_json::from_str(json).map_err(|_left_out| {
        Error::Limit(
            "the token's claims and the headers exceed a call's metadata; use a smaller token".to_owned(),
        )
    })?;
    // A browser's stream outlives its token if the session resumes with another, whose claims may differ.
    let now = node.now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64();
    if claims.get("exp").and_then(Value::as_f64).is_some_and(|expiry| expiry <= now) {
        return Err(Error::Unavailable("the token of this call has expired; call again".to_owned()));
    }
    Ok(claims)
}

// === impl Deciders, Decider ===

impl Rights for Deciders {
    async fn decide(&self, cx: &Context, request: AccessRequest) -> Option<Right> {
        // A client must not learn the rights of others.
        if cx.caller().role() != Role::Node || cx.on_behalf_of().is_some() {
            return Some(Right::None);
        }
        let rights = join_all(self.0.iter().map(|decider| decider.decide(cx, request.clone()))).await;
        // A failed decision is lower than any right.
        rights.into_iter().min().flatten()
    }
}

impl Decider {
    async fn decide(&self, cx: &Context, request: AccessRequest) -> Option<Right> {
        let node = cx.node_ref();
        let right = timeout(DECISION_TIMEOUT, self.ask_application(&node, request)).await;
        let right = right.unwrap_or_else(|_late| Err(format!("no answer within {DECISION_TIMEOUT:?}")));
        let report = |why| match &self.authorizer {
            _ if cx.remaining() == Some(Duration::ZERO) => {}
            Authorizer::Code(_) => Failures::report(&node, why),
            Authorizer::Service(name) => Failures::report(&node, format!("{name}: {why}")),
        };
        right.map_err(report).ok()
    }

    async fn ask_application(&self, node: &NodeRef, request: AccessRequest) -> Result<Right, String> {
        let service = match &self.authorizer {
            Authorizer::Code(decide) => return decide(request).await,
            Authorizer::Service(name) => self.client.get_or_init(|| node.dynamic(name)),
        };
        let answer =
            service.call("check", &json!({ "request": request })).await.map_err(|why| why.to_string())?;
        match answer["right"].as_str() {
            // An unset Protobuf field is empty.
            Some("none" | "") => Ok(Right::None),
            Some("read") => Ok(Right::Read),
            Some("write") => Ok(Right::Write),
            _ => Err(r#"its response needs the field `right` with "none", "read" or "write""#.to_owned()),
        }
    }
}

// === impl Failures ===

impl Failures {
    fn report(node: &NodeRef, mut why: String) {
        let failures = node.extension(|| Self { last: Mutex::new(None), registered: Once::new() });
        let checked = Arc::clone(&failures);
        failures
            .registered
            .call_once(|| node.diagnostics().add_check(move || Vec::from_iter(checked.warning())));
        if failures.warning().is_none() {
            why.truncate(why.floor_char_boundary(1024));
            tracing::warn!(target: "qmesh::replicas", why, "the authorizer has failed, so a client is refused");
            *failures.last.lock() = Some((Instant::now(), why));
        }
    }

    fn warning(&self) -> Option<Warning> {
        let (_, why) = self.last.lock().clone().filter(|(at, _)| at.elapsed() < FAILURE_REPORTED)?;
        Some(Warning {
            about: "replicas".to_owned(),
            what: format!("the authorizer has failed: {why}"),
            advice: "clients cannot use replicated data without it; check that it runs, and that the rules let nodes \
                     call it"
                .to_owned(),
        })
    }
}

// === impl Cache ===

impl Cache {
    fn new() -> Self {
        Self { since: Instant::now(), decisions: BTreeMap::new() }
    }

    fn entry(&mut self, question: Question) -> Arc<OnceCell<Right>> {
        if self.since.elapsed() >= DECISION_AGE_MAX || self.decisions.len() >= DECISIONS_MAX {
            *self = Self::new();
        }
        Arc::clone(self.decisions.entry(question).or_default())
    }
}
