//! `qmesh call`: calls any method of any service, or a function of a qtalk peer.

mod direct;
mod input;
mod signature;
mod streams;

use std::{path::PathBuf, process::ExitCode, str::FromStr, time::Duration};

use qmesh::{
    CallError, Failure, HumanDuration, Json, Reason, Telemetry,
    calls::ServiceError,
    diagnostics::{ControlClient, ControlError, MethodInfo, StreamTimes},
};
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::{self, OutputFormat},
};
use tokio::time::{Instant, sleep};

use self::input::Arguments;
use crate::{
    commands::services::{self, UnknownService},
    connect::Target,
    parse::{
        durations,
        method::Method,
        names::{self, Match},
    },
    peer::PeerFormat,
    pretty,
};

/// Arguments of `qmesh call`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  qmesh call echo.Echo/Say '{\"text\":\"hello\"}'
  qmesh call clock.Clock/now
  echo '{\"text\":\"hello\"}' | qmesh call echo.Echo/say
  qmesh call clock.Clock/ticks '{\"every_ms\":1000}'
  echo '\"one\" \"two\"' | qmesh call echo.Echo/repeat
  qmesh call tcp://127.0.0.1:7000/svc/Upper '[\"hi\"]'

The response is printed as JSON. If the method takes a stream, the JSON values on standard input are sent as its \
items, and the end of the input ends the stream. If the method returns a stream, each item is printed as it arrives, one JSON \
value per line. The stream is complete if the exit code is 0, unless the output pipe was closed first.

A qtalk peer is called directly, without a node. The arguments are an array, and each value of the \
response is printed. If the peer keeps the channel open, piped standard input is forwarded to it.

`qmesh services SERVICE` shows which methods have streams. `qmesh help` lists the exit codes.")]
pub(crate) struct Args {
    /// The method to call, for example echo.Echo/Say or echo.Echo/say. For a qtalk peer:
    /// tcp://HOST:PORT/SELECTOR (also tls, ws, wss or quic), or `unix:///PATH#SELECTOR`.
    #[arg(value_name = "SERVICE/METHOD")]
    called: CallTarget,
    /// A JSON object with a field for each non-stream parameter. Use @FILE to read a file, or `-` for
    /// standard input (default: standard input, if the method needs arguments).
    #[arg(value_name = "JSON")]
    arguments: Option<String>,
    /// Response timeout, for example 500ms or 1m30s; a bare number is seconds (default: the traffic policy's, or
    /// else 10s). Does not limit streams.
    #[arg(long, value_parser = durations::parse_nonzero_seconds, value_name = "DURATION")]
    #[arg(allow_hyphen_values = true)]
    timeout: Option<Duration>,
    /// Idle timeout for streams, for example 500ms (default: none). Exits with code 7 (outcome unknown) when
    /// it expires.
    #[arg(long, value_parser = durations::parse_nonzero_seconds, value_name = "DURATION", allow_hyphen_values = true)]
    idle: Option<Duration>,
    /// The key of the entity to call, for example ada.
    #[arg(long, value_name = "KEY")]
    by_key: Option<String>,
    /// Makes a call to a durable service take effect once, however often it is sent with this key.
    #[arg(long, value_name = "KEY")]
    idempotency_key: Option<String>,
    /// The version of the service to call. The policy has to list this client among the service's testers.
    #[arg(long, value_name = "VERSION", conflicts_with = "by_key")]
    service_version: Option<String>,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    peer_format: PeerFormat,
    /// Exchange raw bytes instead of frames with a qtalk peer after Continue.
    #[arg(long)]
    raw: bool,
    /// CA certificate (PEM) for verifying a qtalk peer [default: the public CAs].
    #[arg(long, value_name = "FILE")]
    server_ca: Option<PathBuf>,
    /// A file with a bearer token for a qtalk peer at ws:// or wss://.
    #[arg(long, value_name = "FILE")]
    server_token: Option<PathBuf>,
}

/// The timeout of a call for which neither `--timeout` nor the policy sets one.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);

/// The target of a call.
#[derive(Clone, Debug)]
enum CallTarget {
    /// A method of a service in the mesh.
    Method(Method),
    /// A function of a qtalk peer.
    Function(qmesh_qtalk::Target),
}

/// Makes the call, and prints the response.
///
/// # Errors
/// A [`Problem`] whose exit code reflects the outcome of the call.
pub(crate) async fn run(args: Args, telemetry: Telemetry, output: OutputFormat) -> anyhow::Result<ExitCode> {
    match &args.called {
        CallTarget::Method(method) => Box::pin(call_service(method.clone(), &args, telemetry, output)).await,
        CallTarget::Function(target) => {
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
    if args.peer_format.is_given() || args.raw || args.server_ca.is_some() || args.server_token.is_some() {
        let what = "--codec, --dialect, --raw, --server-ca and --server-token apply only to a qtalk peer";
        return Err(Problem::usage(what).hint("name the peer: tcp://HOST:PORT/SELECTOR").into());
    }
    let given_arguments = Arguments::new(args.arguments.as_deref())?;
    let mut client = args.target.connect().await?;
    client.set_telemetry(telemetry);
    client.set_key(args.by_key.clone());
    client.set_idempotency_key(args.idempotency_key.clone());
    client.set_version(args.service_version.clone());
    wanted.service = find_service(&mut client, &wanted.service, args, output).await?;
    let started = Instant::now();
    let known = client.methods(&wanted.service, args.timeout()).await?;
    let known = known.map_err(|failure| match failure.reason() {
        // Mention the wait only if the call did wait: an invalid service name also fails with `NoEndpoint`,
        // but immediately.
        Reason::NoEndpoint if started.elapsed() > args.timeout() / 2 => {
            no_endpoint_error(failure, args.timeout())
        }
        _ => failure.into(),
    })?;
    if services::is_http(known.iter().map(|method| &method.signature)) {
        client.close().await;
        return Err(services::http_error(&wanted.service).into());
    }
    // An unknown method is left for the service to reject.
    let method = find_method(&mut wanted, known);
    let by_policy = method.as_ref().and_then(|method| method.timeout_ms).filter(|_| args.timeout.is_none());
    let time_limit =
        by_policy.map_or_else(|| args.timeout().saturating_sub(started.elapsed()), Duration::from_millis);
    let arguments = given_arguments.resolve(method.as_ref(), args.timeout()).await?;
    let argument_hint = method.as_ref().and_then(|method| input::explain(&arguments, method));
    let result = match method {
        Some(method) if method.upload || method.download => {
            check_streaming(args)?;
            // `answer` is the timeout for the response.
            let times = StreamTimes { answer: time_limit, idle: args.idle };
            streams::run(&client, &method, &arguments, times, output).await
        }
        known => {
            check_idle(args.idle, known.as_ref())?;
            let Method { service, name } = &wanted;
            let response = client.call_text(service, name, arguments.clone(), time_limit).await;
            print_result(response, &wanted, output)
        }
    };
    let trace = client.last_trace();
    client.close().await;
    result.map(|()| ExitCode::SUCCESS).map_err(|error| explain(error, argument_hint, trace))
}

/// Adds `argument_hint`, which explains invalid arguments, and the trace id to a call's error.
fn explain(error: anyhow::Error, argument_hint: Option<String>, trace: Option<String>) -> anyhow::Error {
    let problem = match error.downcast::<Problem>() {
        Ok(problem) => problem.explain_arguments(argument_hint),
        Err(error) => return error,
    };
    match trace {
        Some(trace) => problem.with_trace(&trace).into(),
        None => problem.into(),
    }
}

/// Rejects the flags that a streaming method does not support.
fn check_streaming(args: &Args) -> anyhow::Result<()> {
    if args.service_version.is_some() {
        let problem = Problem::usage("--service-version does not support streaming methods");
        return Err(problem.hint("call it through a gateway, with the header qmesh-version").into());
    }
    if args.idempotency_key.is_some() {
        return Err(
            Problem::usage("a streaming call cannot be repeated, so it takes no --idempotency-key").into()
        );
    }
    Ok(())
}

/// Rejects `--idle` for a non-streaming method.
fn check_idle(idle: Option<Duration>, method: Option<&MethodInfo>) -> anyhow::Result<()> {
    match (idle, method) {
        (Some(_), Some(method)) => {
            let what = format!("{}/{} has no streams, so --idle does not apply", method.service, method.name);
            Err(Problem::usage(what).hint("use --timeout to limit the wait for the response").into())
        }
        _ => Ok(()),
    }
}

fn print_result(
    response: Result<Result<Json, CallError<ServiceError<Json>>>, ControlError>,
    method: &Method,
    output: OutputFormat,
) -> anyhow::Result<()> {
    let result = response.map_err(|error| {
        Problem::new(Exit::Unknown, error.to_string())
            .hint("the call may have run: retry only if running it twice does no harm")
    })?;
    print_answer(&result.map_err(|error| problem(&method.service, &method.name, error))?, output)
}

fn print_answer(response: &Json, output: OutputFormat) -> anyhow::Result<()> {
    match output {
        OutputFormat::Json => output::json(response)?,
        OutputFormat::Table => output::line(pretty::pretty(response))?,
    }
    Ok(())
}

/// How long to wait for an unknown service to appear if its name is similar to a known service's name. After
/// this time, the name counts as mistyped.
const TYPO_GRACE_PERIOD: Duration = Duration::from_secs(1);

/// Resolves the full name of the service. If it is unknown, prints a notice, because the call will wait for
/// it until the timeout.
///
/// # Errors
/// The service does not exist, but a similarly named one does.
async fn find_service(
    client: &mut ControlClient,
    typed: &str,
    args: &Args,
    output: OutputFormat,
) -> anyhow::Result<String> {
    let UnknownService { known, similar } = match services::find(client, typed).await? {
        Ok(name) => return Ok(name),
        Err(missing) => missing,
    };
    if similar.is_some() {
        sleep(TYPO_GRACE_PERIOD.min(args.timeout())).await;
        return Ok(services::find(client, typed)
            .await?
            .map_err(|missing| missing.typo_error(typed, Exit::Usage))?);
    }
    // Print the notice only in table mode. With JSON output, the final error is the only report.
    if output == OutputFormat::Table {
        let time_limit = HumanDuration(args.timeout());
        let is_only_node = client.nodes().await?.len() == 1;
        let remark =
            if is_only_node { format!("; {} has found no other node", client.node()) } else { String::new() };
        let message = format!(
            "waiting up to {time_limit} for a node that serves {typed}; known services: {known}{remark}"
        );
        output::notice(&message, output);
    }
    Ok(typed.to_owned())
}

/// The error for a service that no node served. The failure says why, if a node has the service.
fn no_endpoint_error(failure: Failure, waited: Duration) -> Problem {
    let what = format!("{}; waited {}", failure.detail(), HumanDuration(waited));
    Problem::from(failure).with_message(what)
}

/// Looks up `method` in `known`. If a known name differs only in spelling style, such as case, `method.name`
/// is replaced by the known name.
fn find_method(method: &mut Method, known: Vec<MethodInfo>) -> Option<MethodInfo> {
    if let Match::Same(name) = names::find(&method.name, known.iter().map(|known| known.name.as_str())) {
        method.name = name.to_owned();
    }
    known.into_iter().find(|known| known.name == method.name)
}

/// Converts the error of a call to the method `name` into an error for the user.
fn problem(service: &str, name: &str, error: CallError<ServiceError<Json>>) -> Problem {
    match error {
        CallError::Failed(failure) => failure.into(),
        CallError::Service(ServiceError(error)) => {
            let what = format!("{service}/{name} answered with its own error: {error}");
            Problem::new(Exit::ServiceError, what).service_error(error)
        }
    }
}

// === impl Args ===

impl Args {
    fn timeout(&self) -> Duration {
        self.timeout.unwrap_or(DEFAULT_TIMEOUT)
    }
}

// === impl CallTarget ===

impl FromStr for CallTarget {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        if text.contains("://") {
            return Ok(Self::Function(qmesh_qtalk::Address::parse_with_selector(text)?));
        }
        text.parse().map(Self::Method).map_err(anyhow::Error::msg)
    }
}
