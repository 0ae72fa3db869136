//! Diagnoses a mesh: collects the reports of all nodes, and derives findings (detected problems) from them.
//! Collecting once is a *round*. Rounds are repeated until the findings are confirmed. The querying side
//! evaluates the reports, so the CLI can also diagnose nodes of older versions.

use std::{collections::BTreeMap, convert::Infallible, sync::Arc, time::Duration};

use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::{
    call::Caller,
    codec::Json,
    control::{
        query::{Answer, Query},
        questions, server,
    },
    node::NodeInner,
    report::{
        Diagnosis,
        findings::{self, MailboxReport, MeshReports},
    },
    time::duration::millis,
};

/// Delay between two rounds of queries. Findings that disappear within it were transient.
const ROUND_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum rounds of queries in a diagnosis. Only findings seen in two consecutive rounds are reported.
const ROUNDS_MAX: usize = 3;
/// The name of the mailbox service.
const MAILBOXES: &str = "mailbox.Mailbox";
/// Timeout for mailbox reports. After it, `doctor` reports that mailboxes were not checked.
const MAILBOXES_TIMEOUT: Duration = Duration::from_secs(4);

/// The node through which a diagnosis or a change of the policy queries the mesh.
pub(crate) trait Source {
    type Error;

    async fn ask_node(&mut self, query: Query) -> Result<Answer, Self::Error>;
    async fn ask_all(&mut self, query: Query) -> Result<BTreeMap<String, Answer>, Self::Error>;
}

/// A [`Source`] that is a node in this process, with the caller on whose behalf it makes calls.
pub(crate) struct LocalSource {
    pub(crate) node: Arc<NodeInner>,
    pub(crate) caller: Caller,
}

/// Diagnoses the mesh through a node of this process.
pub(crate) async fn through(node: &Arc<NodeInner>, caller: Caller) -> Diagnosis {
    let Ok(diagnosis) = diagnose(&mut LocalSource { node: Arc::clone(node), caller }).await;
    diagnosis
}

/// Diagnoses the mesh.
pub(crate) async fn diagnose<S: Source>(source: &mut S) -> Result<Diagnosis, S::Error> {
    let mut mesh_reports = collect_reports(source).await?;
    let (mut suspected, mut findings) = (findings::find(&mesh_reports), Vec::new());
    let first_round = MeshReports { by_node: mesh_reports.by_node.clone(), ..MeshReports::default() };
    for _ in 1..ROUNDS_MAX {
        if suspected.is_empty() || !findings.is_empty() {
            break;
        }
        sleep(ROUND_INTERVAL).await;
        mesh_reports = collect_reports(source).await?.since(&first_round);
        let found = findings::find(&mesh_reports);
        findings = findings::confirmed(&suspected, found.clone());
        suspected = found;
    }
    Ok(Diagnosis {
        findings,
        nodes: mesh_reports.by_node,
        mailboxes_unchecked: mesh_reports.mailboxes_unchecked,
    })
}

async fn collect_reports<S: Source>(source: &mut S) -> Result<MeshReports, S::Error> {
    let (start, mut mesh_reports) = (Instant::now(), MeshReports::default());
    let mut answers = source.ask_all(Query::Probe).await?;
    // Fall back to `About` for older versions, which neither support nor forward `Probe`.
    let is_unknown = |answer: &Answer| matches!(answer, Answer::Unknown(_));
    if answers.values().any(is_unknown) {
        answers.retain(|_, answer| !is_unknown(answer));
        for (node, answer) in source.ask_all(Query::About).await? {
            answers.entry(node).or_insert(answer);
        }
    }
    mesh_reports.took_ms = millis(start.elapsed());
    for (node, answer) in answers {
        match answer {
            Answer::About(about) => drop(mesh_reports.by_node.insert(node, *about)),
            other => drop(mesh_reports.silent.insert(node, error_message(other))),
        }
    }
    if mesh_reports
        .by_node
        .values()
        .flat_map(|about| &about.queues)
        .any(|queue| queue.service == MAILBOXES && queue.ready)
    {
        match mailbox_reports(source.ask_node(mailbox_overview()).await?) {
            Ok(reports) => mesh_reports.mailboxes = reports,
            Err(why) => mesh_reports.mailboxes_unchecked = Some(why),
        }
    }
    Ok(mesh_reports)
}

fn mailbox_overview() -> Query {
    Query::Call {
        service: MAILBOXES.to_owned(),
        method: "overview".to_owned(),
        arguments: Json::of(&json!({})).expect("an empty object is JSON"),
        timeout_ms: millis(MAILBOXES_TIMEOUT),
        head: Vec::new(),
        poll: None,
    }
}

fn mailbox_reports(answer: Answer) -> Result<Vec<MailboxReport>, String> {
    match answer {
        Answer::Value(reports) => reports.read().map_err(|error| error.to_string()),
        other => Err(error_message(other)),
    }
}

fn error_message(answer: Answer) -> String {
    match answer {
        Answer::Failed(failure) => failure.to_string(),
        Answer::ServiceError(error) => error.as_str().to_owned(),
        Answer::Unknown(why) => why,
        _ => "it sent an unexpected response".to_owned(),
    }
}

// === impl LocalSource ===

impl Source for LocalSource {
    type Error = Infallible;

    async fn ask_node(&mut self, query: Query) -> Result<Answer, Infallible> {
        Ok(Box::pin(server::answer_to(&self.node, &self.caller, query)).await)
    }

    async fn ask_all(&mut self, query: Query) -> Result<BTreeMap<String, Answer>, Infallible> {
        Ok(questions::everywhere(&self.node, &query).await)
    }
}
