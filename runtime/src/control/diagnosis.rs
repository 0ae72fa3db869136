//! Diagnoses a mesh: collects the reports of all nodes, and derives findings (detected problems) from them.
//! Collecting once is a *round*. Rounds are repeated until the findings are confirmed. The querying side
//! evaluates the reports.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    sync::Arc,
    time::Duration,
};

use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};

use crate::{
    call::Caller,
    codec::Json,
    control::{
        query::{Answer, InstanceCall, Query},
        questions, server,
    },
    events::Severity,
    node::NodeInner,
    report::{
        Diagnosis, Finding, Warning,
        findings::{self, MeshReports},
        inspected::FINDINGS,
    },
    time::duration::millis,
};

/// Delay between two rounds of queries. Findings that disappear within it were transient.
const ROUND_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum rounds of queries in a diagnosis. Only findings seen in two consecutive rounds are reported.
const ROUNDS_MAX: usize = 3;
/// Timeout for the findings of services. After it, `doctor` reports that a service was not checked.
const FINDINGS_TIMEOUT_MS: u64 = 4000;
/// Maximum findings that are taken from one instance, errors first.
const FINDINGS_MAX: usize = 1000;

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
    Ok(Diagnosis { findings, nodes: mesh_reports.by_node, unchecked: mesh_reports.unchecked })
}

async fn collect_reports<S: Source>(source: &mut S) -> Result<MeshReports, S::Error> {
    let (start, mut mesh_reports) = (Instant::now(), MeshReports::default());
    let answers = source.ask_all(Query::Probe).await?;
    mesh_reports.took_ms = millis(start.elapsed());
    for (node, answer) in answers {
        match answer {
            Answer::About(about) => drop(mesh_reports.by_node.insert(node, *about)),
            other => drop(mesh_reports.silent.insert(node, error_message(other))),
        }
    }
    ask_services(source, &mut mesh_reports).await?;
    Ok(mesh_reports)
}

/// Fetches the findings that services report themselves.
async fn ask_services<S: Source>(source: &mut S, mesh_reports: &mut MeshReports) -> Result<(), S::Error> {
    let (mut calls, mut asked, mut shared) = (Vec::new(), Vec::new(), BTreeSet::new());
    // The services of a stalled node cannot answer.
    for (name, about) in mesh_reports.by_node.iter().filter(|(_, about)| about.stall.is_none()) {
        for inspected in about.inspected.iter().filter(|it| it.has_findings) {
            let (node, service, is_shared) =
                (about.id.clone(), inspected.service.clone(), inspected.inspection.is_shared);
            if !is_shared || shared.insert(&inspected.service) {
                let origin =
                    if is_shared { String::new() } else { format!("{} on {name}: ", inspected.subject) };
                asked.push((inspected.subject.clone(), origin));
                calls.push(InstanceCall {
                    node,
                    service,
                    method: FINDINGS.to_owned(),
                    arguments: Json::empty(),
                });
            }
        }
    }
    if calls.is_empty() {
        return Ok(());
    }
    let answers = match source.ask_node(Query::CallEach { calls, timeout_ms: FINDINGS_TIMEOUT_MS }).await? {
        Answer::Each(answers) => answers,
        refusal => vec![refusal; asked.len()],
    };
    for ((subject, origin), answer) in asked.into_iter().zip(answers) {
        let adopt = |Finding { severity, kind, about, what, advice }| {
            Finding::new(severity, kind, Warning { about, what: format!("{origin}{what}"), advice })
        };
        record(
            mesh_reports,
            subject,
            value(answer).map(|found: Vec<_>| found.into_iter().map(adopt).collect()),
        );
    }
    Ok(())
}

fn record(mesh_reports: &mut MeshReports, service: String, found: Result<Vec<Finding>, String>) {
    match found {
        Ok(mut found) => {
            found.sort_by_key(|finding| finding.severity != Severity::Error);
            mesh_reports.of_services.entry(service).or_default().extend(found.into_iter().take(FINDINGS_MAX));
        }
        Err(why) => drop(mesh_reports.unchecked.insert(service, why)),
    }
}

fn value<T: DeserializeOwned>(answer: Answer) -> Result<T, String> {
    match answer {
        Answer::Value(value) => value.read().map_err(|error| format!("its reply is invalid: {error}")),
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
        Ok(Box::pin(server::answer_to(&self.node, &self.caller, query)).await.decode())
    }

    async fn ask_all(&mut self, query: Query) -> Result<BTreeMap<String, Answer>, Infallible> {
        Ok(questions::everywhere(&self.node, &query).await)
    }
}
