//! `topics.Inspect`: publishers, subscribers and recent messages, for operators.

use std::{cmp::Reverse, collections::BTreeSet, sync::Arc};

use qmesh::{
    Code, Context, ErrorCode as _, Server, Status,
    inspect::{Action, Cell, InputKind, Inspection, Request, Row, Table, View, count},
};

use crate::{
    inspection::{muted, only_operators, payload_cell, silence, warning},
    topics::{
        Event, NodeReport, Publication, Published, SERVICE, TopicError, Topics, WhenSlow,
        report::overview,
        watches::{Seen, Watches},
    },
};

const MESSAGES: &str = "Messages";

/// The topics of the mesh, for operators.
#[qmesh::service(name = "topics.Inspect", internal, advice = "use `qmesh inspect`")]
pub(super) trait Inspect {
    /// Shows publishers and subscribers, or at `messages/FILTER` recent messages. The caller needs `overview` or
    /// `poll` of `topics.Topics`.
    #[idempotent]
    async fn inspect(&self, cx: &Context, request: Request) -> Result<View, Status>;

    /// Publishes text at this node. The caller needs `publish` of `topics.Topics`.
    async fn publish(
        &self,
        cx: &Context,
        topic: String,
        payload: String,
        retain: bool,
    ) -> Result<String, Status>;
}

#[derive(Clone)]
struct Handler {
    topics: Topics,
    watches: Arc<Watches>,
}

pub(super) fn server(topics: Topics, watches: Arc<Watches>) -> Server<InspectContract, impl Inspect> {
    let handler = Handler { topics, watches };
    let server = InspectServer::new(move || handler.clone()).version(qmesh_ingress::BUILT_IN_VERSION);
    server.inspection(Inspection::shared("Topics")).authorize(only_operators)
}

impl Inspect for Handler {
    async fn inspect(&self, cx: &Context, request: Request) -> Result<View, Status> {
        let view = match request.segments()[..] {
            [] => {
                cx.admit(SERVICE, "overview")?;
                let reports = overview(cx).await;
                totals(&reports).table(publishers(&reports, &request)).table(subscribers(&reports, &request))
            }
            ["messages", filter] => self.messages(cx, filter, &request).await?,
            _ => return Err(request.not_found()),
        };
        let publish = Action::new("Publish", "publish")
            .input("topic", InputKind::Line)
            .input("payload", InputKind::Text)
            .input("retain", InputKind::Switch);
        Ok(view.lookup("Subscribe to", &["messages"]).action(publish))
    }

    async fn publish(
        &self,
        cx: &Context,
        topic: String,
        payload: String,
        retain: bool,
    ) -> Result<String, Status> {
        cx.admit(SERVICE, "publish")?;
        let publication = Publication::new(topic, payload);
        let publication = if retain { publication.retain() } else { publication };
        let published = self.topics.publish_for_caller(&publication).await;
        let Published { nodes, subscribers } =
            published.map_err(|why| status(&self.topics.name_blocker(why)))?;
        Ok(match subscribers {
            0 => "Published to no subscribers.".to_owned(),
            _ => format!("Published to {} on {}.", count(subscribers, "subscriber"), count(nodes, "node")),
        })
    }
}

impl Handler {
    async fn messages(&self, cx: &Context, filter: &str, request: &Request) -> Result<View, Status> {
        cx.admit(SERVICE, "poll")?;
        let before = request.after.get(MESSAGES).map_or(Ok(u64::MAX), |cursor| cursor.parse());
        let before = before.map_err(|_invalid| {
            Status::new(Code::InvalidArgument, "the cursor is not valid; open the first page")
        })?;
        let table = self.watches.view(cx, filter, |history| {
            let older = history.iter().rev().filter(|seen| seen.number < before);
            Table::new(MESSAGES, &["Read at", "Topic", "Publisher", "Headers", "Payload"])
                .page(older.map(|seen| (seen.number.to_string(), message_row(seen, filter))))
        });
        let note = "The subscription ends ten seconds after the last request. It shows the first 2 KiB of each payload. \
                    In a filter, * stands for one level, and > for all further ones.";
        let table = table.await.map_err(|why| status(&why))?;
        Ok(View::new(format!("Messages of {filter}")).note(muted(note)).table(table))
    }
}

fn status(error: &TopicError) -> Status {
    Status::new(error.code(), error.to_string())
}

fn message_row(seen: &Seen, filter: &str) -> Row {
    let row = Row::new(Cell::time(seen.unix_ms));
    let remark = match &seen.event {
        Event::Message { topic, publisher, headers, payload } => {
            let headers = Vec::from_iter(headers.iter().map(|it| format!("{}: {}", it.name, it.value)));
            return row
                .cell(topic)
                .cell(muted(publisher))
                .cell(muted(headers.join(", ")))
                .cell(payload_cell(payload));
        }
        Event::Subscribed { unconfirmed } if unconfirmed.is_empty() => {
            muted(format!("Subscribed to {filter}"))
        }
        Event::Subscribed { unconfirmed } => {
            warning(format!("Subscribed to {filter}; not confirmed by {}", unconfirmed.join(", ")))
        }
        Event::Missed(missed) => warning(format!("Missed {}.", count(*missed, "message"))),
        Event::Interrupted(node) => warning(format!("{node} was out of reach: its messages may be missing.")),
    };
    row.cell("").cell("").cell("").cell(remark)
}

fn totals(reports: &[NodeReport]) -> View {
    let sum = |of: fn(&NodeReport) -> u64| reports.iter().map(of).fold(0, u64::saturating_add);
    let topics = BTreeSet::from_iter(reports.iter().flat_map(|it| &it.topics).map(|row| &row.topic));
    let nodes = count(sum(|it| it.silent.is_none().into()), "node");
    let mut view = View::new("Topics").note(muted(format!("{} on {nodes}", count(topics.len(), "topic"))));
    view.notes.extend(reports.iter().filter_map(|it| Some(silence(&it.node, it.silent.as_ref()?))));
    let (subscriptions, listed) = (sum(|it| it.subscriptions), sum(|it| it.subscribers.len() as u64));
    if listed < subscriptions {
        view = view.note(muted(format!("The {listed} subscribers that dropped the most are listed.")));
    }
    view.field("published per second", sum(|it| it.topics.iter().map(|row| row.per_second).sum()))
        .field("subscribers", subscriptions)
        .field("published", sum(|it| it.published))
        .field("read", sum(|it| it.delivered))
        .field("dropped", warning(sum(|it| it.dropped)))
}

fn publishers(reports: &[NodeReport], request: &Request) -> Table {
    let mut all = Vec::from_iter(reports.iter().flat_map(|it| it.topics.iter().map(|row| (&it.node, row))));
    all.sort_by_key(|&(node, row)| (&row.topic, node));
    let rows = all.into_iter().map(|(node, row)| {
        Row::new(Cell::from(&row.topic).link(&["messages", &row.topic]))
            .cell(muted(node))
            .cell(muted(row.is_retained.then_some("kept")))
            .cell(row.per_second)
            .cell(row.published)
            .cell(row.subscribers)
    });
    let columns = ["Topic", "Publisher", "Last value", "Published/s", "Published", "Subscribers"];
    Table::new("Publishers", &columns).rows(request, rows)
}

fn subscribers(reports: &[NodeReport], request: &Request) -> Table {
    let mut all =
        Vec::from_iter(reports.iter().flat_map(|it| it.subscribers.iter().map(|row| (&it.node, row))));
    all.sort_by_key(|&(node, row)| (Reverse(row.dropped > 0), &row.filter, node, row.id));
    let rows = all.into_iter().map(|(node, row)| {
        let when_slow = match row.when_slow {
            WhenSlow::DropOldest => "drop oldest",
            WhenSlow::Newest => "newest",
            WhenSlow::Wait => "wait",
            WhenSlow::End => "end",
        };
        Row::new(&row.filter)
            .cell(&row.owner)
            .cell(muted(node))
            .cell(muted(row.group.as_ref()))
            .cell(muted(when_slow))
            .cell(row.waiting)
            .cell(row.delivered)
            .cell(warning(row.dropped))
    });
    let columns = ["Filter", "Subscriber", "Node", "Group", "When slow", "Waiting", "Read", "Dropped"];
    Table::new("Subscribers", &columns).rows(request, rows)
}
