//! `qmesh call`: calls any method of any service, or a function of a qtalk peer.

mod direct;
mod input;
mod signature;
mod streams;

use std::{path::PathBuf, process::ExitCode, str::FromStr, time::Duration};

use qmesh::{
    CallError, ControlClient, ControlError, Failure, HumanDuration, Json, MethodInfo, Reason, ServiceError,
    StreamTimes, Telemetry,
};
use tokio::time::{Instant, sleep};

use self::input::Arguments;
use crate::{
    commands::services::{self, Missing},
    connect::Target,
    exit::{Exit, Problem},
    output::{self, OutputFormat},
    parse::{
        durations,
        method::Method,
        names::{self, Match},
    },
    peer::Speech,
    pretty,
};

/// What to call, and how.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  qmesh call echo.Echo/Say '{\"text\":\"hello\"}'
  qmesh call clock.Clock/now
  echo '{\"text\":\"hello\"}' | qmesh call echo.Echo/say
  qmesh call clock.Clock/ticks '{\"every_ms\":1000}'
  echo '\"one\" \"two\"' | qmesh call echo.Echo/repeat
  qmesh call tcp://127.0.0.1:7000/svc/Upper '[\"hi\"]'

The answer goes to standard output as JSON. If the method takes a stream, the JSON values of standard input are sent as its \
items, and the end of the input ends the stream. If the method returns a stream, each item is printed when it comes, one JSON \
value per line. The stream is complete if the exit code is 0, unless the reader of the output went away first.

With the address of a qtalk peer, the call goes there without a node. The arguments are an array, and each value of the \
answer is printed. After Continue, standard input goes to the peer, unless it is a terminal.

`qmesh services SERVICE` shows which methods have streams. `qmesh help` lists the exit codes.")]
pub(crate) struct Args {
    /// What to call, for example echo.Echo/Say or echo.Echo/say. Or a function of a qtalk peer:
    /// tcp://HOST:PORT/SELECTOR, also with tls, ws, wss or quic, or `unix:///PATH#SELECTOR`.
    #[arg(value_name = "SERVICE/METHOD")]
    called: Called,
    /// The arguments: a JSON object with a field for each parameter that is not a stream. @FILE
    /// reads it from a file, `-` from standard input. If it is missing and the method needs
    /// arguments, they are read from standard input.
    #[arg(value_name = "JSON")]
    arguments: Option<String>,
    /// How long the answer may take, for example 500ms or 1m30s; a number alone is seconds. Streams
    /// have no such limit.
    #[arg(long, default_value = "10s", value_parser = durations::parse_nonzero_seconds, value_name = "DURATION")]
    #[arg(allow_hyphen_values = true)]
    timeout: Duration,
    /// How long a stream may go without an item, for example 500ms (default: no limit). The exit
    /// code is then 7: the outcome is unknown.
    #[arg(long, value_parser = durations::parse_nonzero_seconds, value_name = "DURATION", allow_hyphen_values = true)]
    idle: Option<Duration>,
    /// The key that the call is for, for example ada: a service with entities has one for each key.
    #[arg(long, value_name = "KEY")]
    by_key: Option<String>,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    speech: Speech,
    /// After Continue, a qtalk peer sends and takes raw bytes instead of frames.
    #[arg(long)]
    raw: bool,
    /// The certificate of the authority that vouches for a qtalk peer, as PEM [default: the public
    /// authorities].
    #[arg(long, value_name = "FILE")]
    server_ca: Option<PathBuf>,
    /// A file with a bearer token for a qtalk peer at ws:// or wss://.
    #[arg(long, value_name = "FILE")]
    server_token: Option<PathBuf>,
}

/// What a command line calls.
#[derive(Clone, Debug)]
enum Called {
    Method(Method),
    Function(qmesh_qtalk::Target),
}

/// Calls and prints the answer.
///
/// # Errors
/// A [`Problem`] with the exit code of what became of the call.
pub(crate) async fn run(args: Args, telemetry: Telemetry, output: OutputFormat) -> anyhow::Result<ExitCode> {
    match &args.called {
        Called::Method(method) => Box::pin(call_service(method.clone(), &args, telemetry, output)).await,
        Called::Function(target) => {
            Box::pin(direct::run(target, &args, output)).await.map(|()| ExitCode::SUCCESS)
        }
    }
}

async fn call_service(
    mut wanted: Method,
    args: &Args,
    telemetry: Telemetry,
    output: OutputFormat,
) -> anyhow::Result<ExitCode> {
    if args.speech.is_given() || args.raw || args.server_ca.is_some() || args.server_token.is_some() {
        let what = "--codec, --dialect, --raw, --server-ca and --server-token are for a qtalk peer";
        return Err(Problem::usage(what).hint("name the peer: tcp://HOST:PORT/SELECTOR").into());
    }
    let typed = Arguments::new(args.arguments.as_deref())?;
    let mut client = args.target.connect().await?;
    client.set_telemetry(telemetry);
    client.set_key(args.by_key.clone());
    wanted.service = find_service(&mut client, &wanted.service, args, output).await?;
    let asked = Instant::now();
    let known = client.methods(&wanted.service, args.timeout).await?;
    let known = known.map_err(|failure| match failure.reason() {
        // A name that no service can have is refused at once.
        Reason::NoEndpoint if asked.elapsed() > args.timeout / 2 => unserved(failure, args.timeout),
        _ => failure.into(),
    })?;
    // The service itself refuses a method that it does not have.
    let method = find_method(&mut wanted, known);
    let patience = args.timeout.saturating_sub(asked.elapsed());
    let arguments = typed.complete(method.as_ref(), args.timeout).await?;
    let wrong = method.as_ref().and_then(|method| input::explain(&arguments, method));
    let called = match method {
        Some(method) if method.upload || method.download => {
            check_key(args.by_key.as_ref(), &method)?;
            let times = StreamTimes { answer: patience, idle: args.idle };
            streams::run(&client, &method, &arguments, times, output).await
        }
        known => {
            check_idle(args.idle, known.as_ref())?;
            let Method { service, name } = &wanted;
            let answer = client.call_text(service, name, arguments, patience).await;
            print_result(answer, &wanted, output)
        }
    };
    let trace = client.last_trace();
    client.close().await;
    called.map(|()| ExitCode::SUCCESS).map_err(|error| explain(error, wrong, trace))
}

/// Adds to the error of a call what is wrong with its arguments, and its trace.
fn explain(error: anyhow::Error, wrong: Option<String>, trace: Option<String>) -> anyhow::Error {
    let problem = match error.downcast::<Problem>() {
        Ok(problem) => problem.explain_arguments(wrong),
        Err(error) => return error,
    };
    match trace {
        Some(trace) => problem.with_trace(&trace).into(),
        None => problem.into(),
    }
}

/// Refuses `--by-key` for a method with streams.
fn check_key(key: Option<&String>, method: &MethodInfo) -> anyhow::Result<()> {
    if key.is_none() {
        return Ok(());
    }
    let what = format!("{}/{} has streams, and --by-key is for methods without", method.service, method.name);
    Err(Problem::usage(what).hint("call it from a program, by `client.by_key(…)`").into())
}

/// Refuses `--idle` for a method without streams.
fn check_idle(idle: Option<Duration>, method: Option<&MethodInfo>) -> anyhow::Result<()> {
    match (idle, method) {
        (Some(_), Some(method)) => {
            let what = format!("{}/{} has no streams, so --idle has no meaning", method.service, method.name);
            Err(Problem::usage(what).hint("--timeout sets how long the answer may take").into())
        }
        _ => Ok(()),
    }
}

fn print_result(
    answer: Result<Result<Json, CallError<ServiceError<Json>>>, ControlError>,
    method: &Method,
    output: OutputFormat,
) -> anyhow::Result<()> {
    let called = answer.map_err(|error| {
        Problem::new(Exit::Unknown, error.to_string())
            .hint("the call may have run: retry only if running it twice does no harm")
    })?;
    print_answer(&called.map_err(|error| problem(&method.service, &method.name, error))?, output)
}

fn print_answer(answer: &Json, output: OutputFormat) -> anyhow::Result<()> {
    match output {
        OutputFormat::Json => output::json(answer)?,
        OutputFormat::Table => output::line(pretty::pretty(answer))?,
    }
    Ok(())
}

/// How long to wait for a service whose name is similar to a known one, before it counts as
/// mistyped.
const GRACE: Duration = Duration::from_secs(1);

/// Finds the full name of the service. If there is none, it says so, since the call then waits for
/// one until its timeout.
///
/// # Errors
/// There is no such service, but one with a similar name.
async fn find_service(
    client: &mut ControlClient,
    typed: &str,
    args: &Args,
    output: OutputFormat,
) -> anyhow::Result<String> {
    let Missing { known, near } = match services::find(client, typed).await? {
        Ok(name) => return Ok(name),
        Err(missing) => missing,
    };
    if near.is_some() {
        sleep(GRACE.min(args.timeout)).await;
        return Ok(services::find(client, typed)
            .await?
            .map_err(|missing| missing.mistyped(typed, Exit::Usage))?);
    }
    // Programs learn it from the end of the call.
    if output == OutputFormat::Table {
        let patience = HumanDuration(args.timeout);
        let is_alone = client.nodes().await?.len() == 1;
        let alone =
            if is_alone { format!("; {} has found no other node", client.node()) } else { String::new() };
        let waits = format!(
            "waiting up to {patience} for a node that serves {typed}; known services: {known}{alone}"
        );
        output::notice(&waits, output);
    }
    Ok(typed.to_owned())
}

/// The problem that no node has served the service. What [`find_service`] has said is not repeated.
fn unserved(failure: Failure, waited: Duration) -> Problem {
    let what = format!("no node serves {}; waited {} for one", failure.service(), HumanDuration(waited));
    Problem::from(failure).reworded(what)
}

/// Finds the method among those that the service has, and corrects the letter case of its name.
fn find_method(method: &mut Method, known: Vec<MethodInfo>) -> Option<MethodInfo> {
    if let Match::Same(name) = names::find(&method.name, known.iter().map(|known| known.name.as_str())) {
        method.name = name.to_owned();
    }
    known.into_iter().find(|known| known.name == method.name)
}

fn problem(service: &str, name: &str, error: CallError<ServiceError<Json>>) -> Problem {
    match error {
        CallError::Failed(failure) => failure.into(),
        CallError::Service(ServiceError(error)) => {
            let what = format!("{service}/{name} answered with its own error: {error}");
            Problem::new(Exit::ServiceError, what).service_error(error)
        }
    }
}

// === impl Called ===

impl FromStr for Called {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        if text.contains("://") {
            return Ok(Self::Function(qmesh_qtalk::Address::parse_with_selector(text)?));
        }
        text.parse().map(Self::Method).map_err(anyhow::Error::msg)
    }
}
