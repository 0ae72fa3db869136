//! `workflow.NAME`: the companion that shows runs to operators. It reads the store, and activates no run.

mod search;
mod stored;
mod views;

use std::{
    future::pending,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use qmesh::{
    Code, Server, Status,
    durable::Catalog,
    inspect::{Finding, Inspection, Request, View},
    prelude::*,
    server::Decision,
};
use serde_json::Value;

pub(crate) use self::search::{ATTRIBUTE_INDEX, STATUS_INDEX, attribute_value};
use self::{
    search::{Filter, Found, Listed},
    stored::{Stored, unavailable},
};
use crate::{
    contract::{RunInfo, RunStatus, RunsClient},
    entity::RunState,
    instances,
    metrics::Counters,
    settings::Settings,
    sweep::Sweeper,
    value,
};

/// Maximum runs in one page of `list` or `search`.
const LISTED_MAX: usize = 200;
/// Maximum runs of one status that are counted.
const COUNTED_MAX: usize = 1000;
/// How often blocked runs are counted for the metric.
const COUNT_INTERVAL: Duration = Duration::from_secs(10);
/// `doctor` reports a run that has been retrying for this long.
const RETRYING_REPORTED: Duration = Duration::from_mins(1);
/// Maximum size of one item of an export.
const EXPORT_PIECE_BYTES: usize = 256 << 10;

/// The runs of a workflow, for operators.
#[qmesh::service(name = "workflow.Admin", internal, advice = "it is for operators; use `qmesh workflow`")]
pub(crate) trait Admin {
    /// Lists up to 200 runs whose ids follow `after`, without their progress and output. The last page is empty.
    #[idempotent]
    async fn list(&self, status: Option<RunStatus>, after: Option<String>) -> Result<Vec<Listed>, Status>;
    /// Describes a run as it is stored.
    #[idempotent]
    async fn status(&self, id: String) -> Result<RunInfo, Status>;
    /// Streams a run with its journal, as the pieces of one line of JSON.
    async fn export(&self, id: String) -> Result<Receiver<String>, Status>;
    /// Calls the run's method of this name, if the caller may. So do the next four.
    async fn signal(
        &self,
        cx: &Context,
        id: String,
        name: String,
        value: Option<Value>,
    ) -> Result<String, Status>;
    async fn cancel(&self, cx: &Context, id: String) -> Result<String, Status>;
    async fn terminate(&self, cx: &Context, id: String) -> Result<String, Status>;
    async fn retry(&self, cx: &Context, id: String) -> Result<String, Status>;
    async fn skip(&self, cx: &Context, id: String) -> Result<String, Status>;
    /// Shows what `list` and `export` return, to a caller that may call them.
    #[idempotent]
    async fn inspect(&self, cx: &Context, request: Request) -> Result<View, Status>;
    #[idempotent]
    async fn findings(&self, cx: &Context) -> Result<Vec<Finding>, Status>;
    /// Like `list`, for the runs that match a filter. A page may be empty before the end.
    #[idempotent]
    async fn search(&self, filter: Filter, after: Option<String>) -> Result<Found, Status>;
    /// Calls the run's `resume`, if the caller may.
    async fn resume(&self, cx: &Context, id: String, from: Option<String>) -> Result<String, Status>;
}

pub(crate) fn server(
    workflow: &Arc<str>,
    catalog: Arc<Catalog<RunState>>,
    settings: Arc<Settings>,
) -> Server<AdminContract, Stored> {
    let stored = Stored { workflow: Arc::clone(workflow), catalog, settings };
    let version = stored.settings.version.to_string();
    AdminServer::new(move || stored.clone())
        .named(instances::companion(workflow))
        .version(version)
        .inspection(Inspection::shared("Workflows"))
        .authorize(|caller, _, _| if caller.is_external() { Decision::Deny } else { Decision::Allow })
        .started(async |stored: &mut Stored, cx: &Context| {
            let (stored, node) = (stored.clone(), cx.node_ref());
            let Stored { workflow, catalog, settings } = stored.clone();
            cx.spawn_named("serving", settings.serving.track_future(pending::<()>()));
            let sweeper = Sweeper { workflow, catalog, settings };
            cx.supervise("sweep", move || sweeper.clone().run(node.clone()));
            let counters = Counters::of(&cx.node_ref(), &stored.workflow);
            cx.supervise("metrics", move || count_blocked(stored.clone(), Arc::clone(&counters)));
        })
}

async fn count_blocked(stored: Stored, counters: Arc<Counters>) {
    loop {
        tokio::time::sleep(COUNT_INTERVAL).await;
        // The runtime reports a store that fails, and the gauge keeps its value meanwhile.
        if let Ok(ids) = stored.ids(&Filter::of_status(Some(RunStatus::Blocked)), "", COUNTED_MAX).await {
            counters.blocked.store(ids.len() as u64, Relaxed);
        }
    }
}

impl Admin for Stored {
    async fn list(&self, status: Option<RunStatus>, after: Option<String>) -> Result<Vec<Listed>, Status> {
        self.runs(&Filter::of_status(status), after.unwrap_or_default(), LISTED_MAX).await
    }

    async fn status(&self, id: String) -> Result<RunInfo, Status> {
        Ok(self.head(&id).await?.info)
    }

    async fn export(&self, id: String) -> Result<Receiver<String>, Status> {
        let line = serde_json::to_string(&self.snapshot(&id).await?).map_err(unavailable)?;
        let (mut rest, mut pieces) = (&*line, Vec::new());
        while !rest.is_empty() {
            let (piece, after) = rest.split_at(rest.floor_char_boundary(EXPORT_PIECE_BYTES));
            pieces.push(piece.to_owned());
            rest = after;
        }
        Ok(Receiver::of(pieces))
    }

    async fn signal(
        &self,
        cx: &Context,
        id: String,
        name: String,
        value: Option<Value>,
    ) -> Result<String, Status> {
        reply(self.client(cx, &id)?.signal(name, value).await)
    }

    async fn cancel(&self, cx: &Context, id: String) -> Result<String, Status> {
        reply(self.client(cx, &id)?.cancel().await)
    }

    async fn terminate(&self, cx: &Context, id: String) -> Result<String, Status> {
        reply(self.client(cx, &id)?.terminate().await)
    }

    async fn skip(&self, cx: &Context, id: String) -> Result<String, Status> {
        reply(self.client(cx, &id)?.skip().await)
    }

    async fn retry(&self, cx: &Context, id: String) -> Result<String, Status> {
        reply(self.client(cx, &id)?.retry().await)
    }

    async fn search(&self, filter: Filter, after: Option<String>) -> Result<Found, Status> {
        self.scan(&filter, after.unwrap_or_default(), LISTED_MAX).await
    }

    async fn resume(&self, cx: &Context, id: String, from: Option<String>) -> Result<String, Status> {
        // The console's form sends an empty field.
        reply(self.client(cx, &id)?.resume(from.filter(|from| !from.is_empty())).await)
    }

    async fn inspect(&self, cx: &Context, request: Request) -> Result<View, Status> {
        let filter = match request.segments()[..] {
            ["run", id] => {
                cx.admit(cx.service(), "export")?;
                return views::run(self, &request, id, value::unix_ms(cx.node_ref().now())).await;
            }
            ["status", status] => Filter::of_status(Some(
                value::from_json(&status.into()).map_err(|_unknown| request.not_found())?,
            )),
            ["attribute", attribute] => {
                let hint = || Status::new(Code::InvalidArgument, "write an attribute as NAME=VALUE");
                let (name, value) = attribute.split_once('=').ok_or_else(hint)?;
                Filter { attributes: [(name.to_owned(), value.to_owned())].into(), ..Filter::default() }
            }
            [] => Filter::default(),
            _ => return Err(request.not_found()),
        };
        cx.admit(cx.service(), "list")?;
        views::list(self, &request, &filter).await
    }

    async fn findings(&self, cx: &Context) -> Result<Vec<Finding>, Status> {
        let (workflow, now, mut found) = (&*self.workflow, value::unix_ms(cx.node_ref().now()), Vec::new());
        for (kind, status, age) in [
            ("workflow_blocked", RunStatus::Blocked, Duration::ZERO),
            ("workflow_retrying", RunStatus::Retrying, RETRYING_REPORTED),
        ] {
            let mut runs = self.runs(&Filter::of_status(Some(status)), String::new(), LISTED_MAX).await?;
            let at_least = if runs.len() == LISTED_MAX { "at least " } else { "" };
            runs.retain(|it| age.is_zero() || value::later(it.run.since_ms, age) <= now);
            let Some(Listed { id, run }) = runs.first() else { continue };
            let count =
                format!("{at_least}{} {status} run{}", runs.len(), if runs.len() == 1 { "" } else { "s" });
            let what = format!("{workflow} has {count}; for {id:?}, {}", run.detail);
            let advice =
                format!("`qmesh workflow list {workflow} --status {status}` lists them with their causes");
            let finding = Finding::warning(kind, workflow, what, advice);
            found.push(if status == RunStatus::Blocked { finding.error() } else { finding });
        }
        Ok(found)
    }
}

impl Stored {
    /// Returns a client with the operator's rights. It rejects a calling node, which would gain this node's rights.
    fn client(&self, cx: &Context, id: &str) -> Result<RunsClient, Status> {
        if cx.original_caller().role() == qmesh::identity::Role::Node {
            return Err(Status::new(
                Code::PermissionDenied,
                format!("a node calls {} itself", self.workflow),
            ));
        }
        Ok(cx.client_named::<RunsClient>(&self.workflow).by_key(id).on_behalf_of(cx.original_caller()))
    }
}

fn reply(result: Result<RunInfo, CallError<Status>>) -> Result<String, Status> {
    match result {
        Ok(RunInfo { status: RunStatus::Blocked, detail, .. }) => {
            Ok(format!("the run is still blocked: {detail}"))
        }
        Ok(_) => Ok("accepted".to_owned()),
        Err(CallError::Service(status)) => Err(status),
        Err(CallError::Failed(failure)) if failure.reason() == qmesh::Reason::Refused => {
            Err(Status::new(Code::PermissionDenied, failure.to_string()))
        }
        Err(CallError::Failed(failure)) => Err(unavailable(failure)),
    }
}
