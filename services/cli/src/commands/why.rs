//! `qmesh why`: explains how a call was routed and where its time was spent.

mod story;

use std::process::ExitCode;

use crate::{commands::trace::retained, connect::Target, parse::trace_id};
use qmesh_terminal::{
    output::{self, OutputFormat, Shade, Table, TableCell, bold, faint, shaded},
    text,
};
use story::{Attempt, Call, Candidate, calls};

/// Arguments of `qmesh why`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  qmesh call echo.Echo/Say '{\"text\":\"hello\"}' --timeout 0.001
  qmesh why 3f2a91

For each call of the trace, it shows the candidate endpoints, with their latencies and states; which \
one was chosen, and how it was reached; how each attempt ended; how many retries were left; and where the time was spent.

The trace of a call with streams ends when the method returns. It does not show how a stream ended later.")]
pub(crate) struct Args {
    /// The call's trace id, or a prefix of it.
    #[arg(value_name = "ID", value_parser = trace_id::parse)]
    id: String,
    #[command(flatten)]
    target: Target,
}

/// Explains the calls of a trace.
///
/// # Errors
/// No node responds, or no node has retained the trace.
pub(crate) async fn run(args: Args, output: OutputFormat) -> anyhow::Result<ExitCode> {
    let mut client = args.target.connect().await?;
    let spans = retained::spans(&mut client, &args.id, output).await;
    client.close().await;
    let spans = spans?;
    let calls = calls(&spans);
    if output == OutputFormat::Json {
        output::json(&calls)?;
        return Ok(ExitCode::SUCCESS);
    }
    let trace = spans.first().map_or("", |span| &span.trace);
    output::prose(format!("trace {}", bold(trace)))?;
    for call in &calls {
        explain(call)?;
    }
    Ok(ExitCode::SUCCESS)
}

fn explain(call: &Call) -> anyhow::Result<()> {
    let caller = describe_caller(call);
    let method = &call.method;
    let outcome = format_outcome(&call.status, call.duration_us);
    output::prose(format!("\n{} {caller}: {outcome}", bold(method)))?;
    for (name, value) in [("key", &call.key), ("code", &call.code)] {
        if let Some(value) = value {
            output::prose(format!("  {name}: {}", text::escaped(value)))?;
        }
    }
    for line in call.detail.lines() {
        output::prose(format!("  {}", text::escaped(line)))?;
    }
    // `call.guest` is the CLI client that made the call, if any. If only the serving node reports such a
    // call, it may be a streaming call, whose status does not cover its stream.
    if call.status == "ok" && call.node.is_none() && call.guest.is_some() {
        output::prose("  ok means that the method returned; a stream may have failed afterwards")?;
    }
    // The call's span is the only span of its trace.
    if call.is_alone {
        return Ok(output::prose(faint("  the call was not sampled: only its outcome is known"))?);
    }
    if call.attempts.is_empty() && call.node.is_some() && !call.is_one_way {
        output::prose("  no attempt was made: no node served it")?;
    }
    for attempt in &call.attempts {
        explain_attempt(attempt, call)?;
    }
    if call.attempts.is_empty() {
        return print_times(&call.served, call.duration_us, "  ");
    }
    Ok(())
}

/// Describes the caller.
fn describe_caller(call: &Call) -> String {
    let is_direct_client =
        |caller: &String| call.guest.as_ref().is_some_and(|guest| *guest == format!("client/{caller}"));
    let guest = call.guest.as_ref().map(|guest| format!(" for {guest}")).unwrap_or_default();
    match (&call.node, &call.caller) {
        (Some(node), _) => format!("called by {node}{guest}"),
        (None, Some(caller)) if is_direct_client(caller) => format!("called by client/{caller}"),
        (None, Some(caller)) => format!("called by {caller}{guest} ({caller} has no trace of it)"),
        (None, None) => "called by an unknown node".to_owned(),
    }
}

fn explain_attempt(attempt: &Attempt, call: &Call) -> anyhow::Result<()> {
    let at = if attempt.path.as_deref() == Some("here") {
        format!("{}, on the same node", attempt.peer)
    } else {
        let path = attempt.path.as_deref().map(|path| format!(" by {path}")).unwrap_or_default();
        let round_trip = attempt.round_trip_us.filter(|us| *us > 0);
        let round_trip =
            round_trip.map(|us| format!(", round trip {}", text::duration_us(us))).unwrap_or_default();
        format!("{}{path}{round_trip}", attempt.peer)
    };
    let outcome = format_outcome(&attempt.status, attempt.duration_us);
    output::prose(format!("\n  attempt {} at {}: {outcome}", attempt.number, bold(&at)))?;
    if !attempt.detail.is_empty() && attempt.detail != call.detail {
        output::prose(format!("    {}", text::escaped(&attempt.detail)))?;
    }
    if attempt.after_us > 0 {
        let what = if attempt.number > 1 { "the previous attempt" } else { "the start of the call" };
        output::prose(faint(&format!("    started {} after {what}", text::duration_us(attempt.after_us))))?;
    }
    for why in &attempt.blocked {
        output::prose(faint(&format!("    a better path does not work: {why}")))?;
    }
    for rule in &attempt.policy {
        output::prose(format!("    policy, {rule}"))?;
    }
    output::prose(format!("    {}", explain_selection(attempt)))?;
    if attempt.candidates.len() > 1 {
        let mut table = Table::new(["    CANDIDATE", "LATENCY", "STATE", ""]).droppable(&["LATENCY"]);
        for candidate in &attempt.candidates {
            table.row(row(candidate));
        }
        table.print()?;
        if attempt.candidates_left_out > 0 {
            output::prose(faint(&format!("    and {} more", attempt.candidates_left_out)))?;
        }
    }
    if let Some(left) = attempt.retries_left {
        let retries = if left == 1 { "retry" } else { "retries" };
        output::prose(faint(&format!("    the call had {left} {retries} left")))?;
    }
    print_times(&attempt.served, attempt.duration_us, "    ")
}

/// Prints where the time of a call or an attempt was spent.
fn print_times(served: &story::ServerReport, took_us: u64, indent: &str) -> anyhow::Result<()> {
    let Some((queue, handler)) = served.queue_us.zip(served.handler_us) else {
        let why = if served.is_known {
            "it was refused or cancelled before its handler began"
        } else {
            "no node recorded how long it waited or ran"
        };
        return Ok(output::prose(faint(&format!("{indent}{why}")))?);
    };
    let rest =
        took_us.saturating_sub(queue).saturating_sub(handler).saturating_sub(served.commit_us.unwrap_or(0));
    let times = [
        ("queue", Some(queue)),
        ("handler", Some(handler)),
        ("commit", served.commit_us),
        ("network and other", Some(rest)),
    ];
    let times: Vec<_> =
        times.iter().filter_map(|(what, us)| Some(format!("{what} {}", text::duration_us((*us)?)))).collect();
    Ok(output::prose(format!("{indent}time: {}", times.join(", ")))?)
}

/// Explains why an attempt's endpoint was chosen.
fn explain_selection(attempt: &Attempt) -> String {
    let others = attempt.candidates.iter().filter(|candidate| !candidate.chosen);
    let connected = others.clone().filter(|other| other.state == "connected").count();
    let tried = attempt.tried.join(", ");
    if attempt.pinned {
        "the client is pinned to this node".to_owned()
    } else if let Some(choice) = attempt.choice.as_deref().and_then(explain_choice) {
        let ejected: Vec<_> =
            others.filter(|other| other.state == "ejected").map(|other| &*other.node).collect();
        let clause = |what: &str, nodes: &str| {
            if nodes.is_empty() { String::new() } else { format!("; {what}: {nodes}") }
        };
        format!("{choice}{}{}", clause("tried before", &tried), clause("ejected", &ejected.join(", ")))
    } else if attempt.path.as_deref() == Some("here") {
        "the caller's own node serves it, and comes first".to_owned()
    } else if attempt.candidates.len() <= 1 {
        "no other node served it".to_owned()
    } else if connected == 0 && !tried.is_empty() {
        format!("no other node that serves it had a session; tried before: {tried}")
    } else if connected == 0 {
        "no other node that serves it had a session".to_owned()
    } else {
        let after = if tried.is_empty() { String::new() } else { format!(", excluding {tried}") };
        format!("the better of two nodes, picked at random from {} with a session{after}", connected + 1)
    }
}

fn explain_choice(choice: &str) -> Option<&'static str> {
    Some(match choice {
        "probe" => {
            "a probe: the caller avoids this instance after failures, and tests whether it has recovered"
        }
        "weight" => "drawn by weight among the healthiest and nearest instances",
        "less_busy" => "of two instances drawn at random, it had no more calls in flight than the other",
        "faster" => {
            "of two instances drawn at random, the other was much slower or answered only with errors"
        }
        "spillover" => "load spilled over: a nearer instance had a queue, or was slow",
        "sample" => "the caller had not used this instance for a while, and measured its latency again",
        "sticky" => "the request belongs to a sticky session",
        "batch" => "it was batched with other quick calls to this instance",
        _ => return None,
    })
}

fn row(candidate: &Candidate) -> [TableCell; 4] {
    let shade = if candidate.state == "connected" { Shade::Good } else { Shade::Warning };
    let latency = if candidate.score > 0 { text::duration_us(candidate.score) } else { String::new() };
    let chosen = if candidate.chosen { "chosen" } else { "" };
    [
        TableCell::new(format!("    {}", candidate.node), Shade::Plain),
        TableCell::new(latency, Shade::Plain),
        TableCell::new(candidate.state.replace('_', " "), shade),
        TableCell::new(chosen.to_owned(), Shade::Name),
    ]
}

fn format_outcome(status: &str, took_us: u64) -> String {
    let shade = match status {
        "ok" => Shade::Good,
        "service_error" => Shade::Warning,
        _ => Shade::Bad,
    };
    format!("{} after {}", shaded(&status.replace('_', " "), shade), text::duration_us(took_us))
}
