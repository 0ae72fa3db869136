//! `qmesh topic`: publishes and subscribes, and runs a node for topics.

use std::{process::ExitCode, time::Duration};

use clap::{Subcommand, ValueEnum};
use qmesh::{
    __cli::args::NodeArgs,
    CallError, Failure, NodeBuilder, Reason,
    calls::{DynamicError, ServiceError},
    diagnostics::ControlClient,
};
use qmesh_services::{
    Content,
    topics::{Event, NodeReport, Published, SERVICE, Subscribe, TopicError, Topics, WhenSlow},
};
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::{self, OutputFormat, Printer, Shade, Table, TableCell},
    text,
};
use serde_json::json;

use crate::{
    connect::{Target, identity::client_identity, to_node_known_by},
    hosted_node::{HostedNode, NodeSpec},
    listeners::{self, ListenerArgs},
    payload::{PayloadArgs, one_line},
    process::Process,
    signals::run_until_interrupted,
    stock_calls::{open_stream, serving_nodes, suggest_start_command},
};

/// Call timeout. It exceeds the ten seconds that a publisher waits for a slow subscriber.
const CALL_TIMEOUT: Duration = Duration::from_secs(25);

/// Arguments of `qmesh topic`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  qmesh topic serve
  qmesh topic sub 'orders.>'
  qmesh topic pub orders.eu.created 'a pear'")]
pub(crate) struct Args {
    #[command(subcommand)]
    pub(crate) action: Action,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Action {
    /// Run a node that serves topics to the CLI, the console and NATS clients.
    Serve(Box<Serve>),
    /// Publish a message.
    #[command(name = "pub")]
    Publish(Publish),
    /// Print the messages of the topics that match a filter.
    #[command(name = "sub")]
    Subscribe(SubscribeArgs),
    /// List the topics and the subscribers of all nodes.
    List(Target),
}

#[derive(Debug, clap::Args)]
pub(crate) struct Serve {
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    #[command(flatten)]
    listeners: ListenerArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Publish {
    /// The topic, for example orders.eu.created.
    topic: String,
    #[command(flatten)]
    payload: PayloadArgs,
    /// Retain the message as the topic's last value, for later subscribers.
    #[arg(long)]
    retain: bool,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, clap::Args)]
pub(crate) struct SubscribeArgs {
    /// The topic filter: `*` matches one level, and `>` all remaining levels. Quote it in a shell.
    filter: String,
    /// Join this queue group. Each message goes to one member.
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
    /// What to do when this subscriber falls behind.
    #[arg(long, value_enum, default_value = "drop-oldest", value_name = "POLICY", ignore_case = true)]
    when_slow: Policy,
    /// Exit after this many messages.
    #[arg(long, value_name = "NUMBER")]
    count: Option<u64>,
    #[command(flatten)]
    target: Target,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Policy {
    /// Drop the oldest message, and count it.
    DropOldest,
    /// Keep only the newest message of each topic.
    Newest,
    /// Block publishers.
    Wait,
    /// Exit.
    End,
}

/// The nodes between which a subscription moves.
struct Move {
    drained: String,
    next: String,
}

/// Runs the command.
///
/// # Errors
/// No node serves topics, or a name is not valid.
pub(crate) async fn run(args: Args, process: Process, output: OutputFormat) -> anyhow::Result<ExitCode> {
    match args.action {
        Action::Serve(args) => Box::pin(serve(*args, process, output)).await,
        Action::Publish(args) => Box::pin(run_until_interrupted(publish(args, output))).await,
        Action::Subscribe(args) => Box::pin(run_until_interrupted(subscribe(args, output))).await,
        Action::List(target) => Box::pin(run_until_interrupted(list(target, output))).await,
    }
}

async fn serve(
    Serve { node, listeners }: Serve,
    process: Process,
    output: OutputFormat,
) -> anyhow::Result<ExitCode> {
    let (callers, topics) = (listeners.callers(false)?, Topics::new());
    let (spec, serve) = (
        NodeSpec { name: "topics", services: &[SERVICE], gateway: &listeners.gateway },
        |node: NodeBuilder| node.serve(topics.server()),
    );
    let node = Box::pin(HostedNode::start(node, process, spec, output, serve)).await?;
    let ports = listeners.open_nats(callers, &node.node, &topics).await.map(Vec::from_iter);
    listeners::run(node, ports, output).await
}

async fn connect(target: &Target) -> anyhow::Result<ControlClient> {
    let start = "qmesh topic serve";
    let mut client = target.connect().await.map_err(|error| suggest_start_command(error, start))?;
    serving_nodes(&mut client, SERVICE, start).await?;
    Ok(client)
}

fn problem(error: DynamicError) -> Problem {
    match error {
        CallError::Failed(failure) => failure.into(),
        CallError::Service(ServiceError(encoded)) => match serde_json::from_value(encoded.clone()) {
            Ok(TopicError::Invalid(why)) => Problem::usage(why),
            Ok(error) => Problem::new(Exit::NotExecuted, error.to_string()),
            Err(_later_version) => Problem::new(Exit::ServiceError, encoded.to_string()),
        },
    }
}

async fn publish(args: Publish, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let payload = args.payload.read().await?;
    if payload.len() > 1 << 20 {
        return Err(Problem::usage("the payload has more than 1 MiB")
            .hint("a mailbox accepts up to 4 MiB")
            .into());
    }
    let mut client = connect(&args.target).await?;
    let arguments = json!({ "topic": args.topic, "payload": Content::of(&payload), "headers": args.payload.headers, "retain": args.retain });
    let response = client.call(SERVICE, "publish", arguments, CALL_TIMEOUT).await;
    client.close().await;
    let published: Published = serde_json::from_value(response?.map_err(problem)?)?;
    let count = |number: u32, singular| text::count(number as usize, singular);
    match output {
        OutputFormat::Json => output::json(&published)?,
        OutputFormat::Table if published.subscribers == 0 => output::line("published; no subscribers")?,
        OutputFormat::Table => {
            output::line(format!(
                "published to {} on {}",
                count(published.subscribers, "subscriber"),
                count(published.nodes, "node")
            ))?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn subscribe(args: SubscribeArgs, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let request = Subscribe::to(&args.filter).when_slow(match args.when_slow {
        Policy::DropOldest => WhenSlow::DropOldest,
        Policy::Newest => WhenSlow::Newest,
        Policy::Wait => WhenSlow::Wait,
        Policy::End => WhenSlow::End,
    });
    if args.filter.split('.').any(|level| level.len() > 1 && level.contains(['*', '>', '#', '+'])) {
        output::notice(
            "only `*` and `>` as a whole level are wildcards, as in `orders.*` or `orders.>`",
            output,
        );
    }
    let request = json!({ "request": args.group.iter().fold(request, Subscribe::group) });
    let mut client = connect(&args.target).await?;
    let mut events = open_stream(&mut client, SERVICE, "subscribe", &request).await?.map_err(problem)?;
    let (mut printer, mut remaining) = (Printer::default(), args.count.unwrap_or(u64::MAX));
    while remaining > 0 {
        let event = match events.recv().await {
            Ok(Some(value)) => serde_json::from_value(value)?,
            Ok(None) => break,
            Err(failure) => {
                let Move { drained, next } =
                    after_drain(&mut client, &failure).await.ok_or_else(|| subscription_error(failure))?;
                if drained == client.node() {
                    let caller = client_identity(&args.target.identity)?;
                    let next = Box::pin(to_node_known_by(&mut client, &caller, &next)).await?;
                    std::mem::replace(&mut client, next).close().await;
                }
                events = open_stream(&mut client, SERVICE, "subscribe", &request).await?.map_err(problem)?;
                Event::Interrupted(drained)
            }
        };
        remaining -= u64::from(matches!(event, Event::Message { .. }));
        let is_output_open = match (output, &event) {
            (OutputFormat::Json, _) => printer.json(&event).await?,
            (_, Event::Message { topic, payload, .. }) => {
                printer.line(&format!("{} {}", output::bold(topic), one_line(payload))).await?
            }
            (_, other) => {
                output::notice(&describe_event(other, &args.filter), output);
                true
            }
        };
        if !is_output_open {
            break;
        }
    }
    drop(events);
    client.close().await;
    Ok(ExitCode::SUCCESS)
}

/// Returns where to subscribe again, if a drain has ended the subscription.
async fn after_drain(client: &mut ControlClient, failure: &Failure) -> Option<Move> {
    if failure.reason() != Reason::Unavailable {
        return None;
    }
    // If the node does not answer, it has stopped, which `failure` says.
    let mut status = client.policy_status().await.ok()?;
    let drained = status.drained.into_iter().filter(|it| it.covers(&it.node, SERVICE)).map(|it| it.node);
    let drained = drained.max_by_key(|node| node == client.node())?;
    Some(Move { drained, next: status.in_use.remove(SERVICE)?.pop()? })
}

fn subscription_error(failure: Failure) -> Problem {
    Problem::new(Exit::Failed, format!("the subscription has ended: {}", failure.detail()))
        .hint("subscribe again; to avoid gaps, subscribe a mailbox: `qmesh mailbox set NAME --topic FILTER`")
}

fn describe_event(event: &Event, filter: &str) -> String {
    match event {
        Event::Subscribed { unconfirmed } if !unconfirmed.is_empty() => {
            format!("subscribed to {filter}; not confirmed by {}", unconfirmed.join(", "))
        }
        Event::Missed(count) => format!("missed {count}"),
        Event::Interrupted(node) => format!("{node} was unreachable or drained: messages may be missing"),
        Event::Subscribed { .. } | Event::Message { .. } => format!("subscribed to {filter}"),
    }
}

async fn list(target: Target, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let mut client = connect(&target).await?;
    let response = client.call(SERVICE, "overview", json!({}), CALL_TIMEOUT).await;
    client.close().await;
    let reports: Vec<NodeReport> = serde_json::from_value(response?.map_err(problem)?)?;
    if output == OutputFormat::Json {
        output::json(&reports)?;
        return Ok(ExitCode::SUCCESS);
    }
    // `silent` is the error of a node that returned no report.
    if reports
        .iter()
        .all(|report| report.topics.is_empty() && report.subscribers.is_empty() && report.silent.is_none())
    {
        output::line("no topics or subscribers")?;
        return Ok(ExitCode::SUCCESS);
    }
    let plain = |text: String| TableCell::new(text, Shade::Plain);
    let mut topics = Table::new(["TOPIC", "PUBLISHER", "MESSAGES", "PER SECOND", "SUBSCRIBERS"]);
    let mut subscribers = Table::new(["FILTER", "NODE", "SUBSCRIBER", "GROUP", "WAITING", "READ", "DROPPED"]);
    for report in reports {
        report
            .silent
            .iter()
            .for_each(|why| output::notice(&format!("{} gave no report: {why}", report.node), output));
        for row in report.topics {
            let numbers =
                [row.published, row.per_second, row.subscribers].map(|number| plain(number.to_string()));
            topics.row(
                [TableCell::new(row.topic, Shade::Name), plain(report.node.clone())]
                    .into_iter()
                    .chain(numbers),
            );
        }
        for row in report.subscribers {
            let texts = [report.node.clone(), row.owner, row.group.unwrap_or_default()];
            let texts = texts
                .into_iter()
                .chain([row.waiting, row.delivered, row.dropped].map(|number| number.to_string()));
            subscribers.row([TableCell::new(row.filter, Shade::Name)].into_iter().chain(texts.map(plain)));
        }
    }
    topics.print()?;
    output::line("")?;
    subscribers.print()?;
    Ok(ExitCode::SUCCESS)
}
