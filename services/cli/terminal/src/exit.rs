//! Error reporting: an exit code, a message, and a hint on what to try next.

use std::{
    backtrace::{Backtrace, BacktraceStatus},
    collections::BTreeMap,
    error::Error,
    fmt, panic,
    process::ExitCode,
};

use qmesh::{
    __cli::{logs::LogFormat, with_causes},
    Failure, Json, Outcome, ProgramError, Reason, StartError,
};
use serde::Serialize;
use serde_json::{Value, json};

use crate::{
    output::{self, OutputFormat, alarm, error_width, sanitize, wrap},
    text,
};

/// The end of `qmesh --help`.
pub const HELP: &str = "\
Exit codes:
  0    success
  1    failure
  2    usage error, or an invalid call that was not executed:
       unknown method, invalid or oversized arguments, missing --by-key
  3    no node is reachable
  4    the service returned an application error
  5    the call was not sent: a retry is safe
  6    the call was not executed: a retry is safe
  7    the outcome of the call is unknown: it may have run
  8    the canary was aborted
  9    the canary or the drain has not ended within --timeout
  130  interrupted by Ctrl-C; 143 by SIGTERM

A command looks for a node in this order:
  --node, or QMESH_NODE
  the nodes of this host, in --data-dir or QMESH_DATA_DIR
  the nodes of the local network, by multicast DNS

Times are in the time zone of TZ or of the system, and show their offset from UTC. RUST_LOG=qmesh=debug logs more to \
standard error; NO_COLOR=1 turns colours off.";

/// The exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// Any failure without a code of its own.
    Failed = 1,
    /// A usage error.
    Usage = 2,
    /// No node is reachable.
    NoNode = 3,
    /// The service returned an application error.
    ServiceError = 4,
    /// The call never left the connected node.
    NotSent = 5,
    /// The call was rejected before its handler started.
    NotExecuted = 6,
    /// The handler may have run.
    Unknown = 7,
    /// A canary was worse than the stable version.
    Aborted = 8,
    /// A canary or a drain is still in progress.
    InProgress = 9,
}

/// The exit code of a command that was terminated by SIGTERM, as shells report it.
pub const TERMINATED: u8 = 143;

/// An error with an exit code and a hint.
#[derive(Debug)]
pub struct Problem {
    exit: Exit,
    /// The error message.
    what: String,
    hint: Option<String>,
    /// Extra fields for the error's JSON output.
    facts: Value,
    /// The application error, exactly as the service returned it.
    service_error: Option<Json>,
}

/// An error as JSON.
#[derive(Serialize)]
struct ErrorJson<'a> {
    #[serde(flatten)]
    facts: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    service_error: Option<&'a Json>,
}

/// Makes each panic one line of JSON, if that is the format of the log.
pub fn report_panics(format: LogFormat) {
    if format == LogFormat::Json {
        panic::set_hook(Box::new(|panic| {
            let backtrace = Backtrace::capture();
            let backtrace = (backtrace.status() == BacktraceStatus::Captured).then(|| backtrace.to_string());
            output::error_line(json!({ "panic": { "message": panic.to_string(), "backtrace": backtrace } }));
        }));
    }
}

/// Writes an error in the arguments to standard error as JSON, and returns its exit code.
pub fn report_usage_as_json(error: &clap::Error) -> ExitCode {
    let text = error.render().to_string();
    let (message, hint) = text.split_once("\n\n").unwrap_or((&text, ""));
    let message = message.trim_start_matches("error: ").trim();
    report(&Problem::usage(message).hint(hint.trim()).into(), OutputFormat::Json)
}

/// Writes the error to standard error in the requested format, and returns its exit code.
pub fn report(error: &anyhow::Error, output: OutputFormat) -> ExitCode {
    let from_program = error.downcast_ref::<ProgramError>().map(Problem::from);
    let problem = from_program.as_ref().or_else(|| error.downcast_ref::<Problem>());
    let exit = problem.map_or(Exit::Failed, |problem| problem.exit);
    let hint = problem.and_then(|problem| problem.hint.as_deref());
    let message = from_program.as_ref().map_or_else(|| with_causes(error.as_ref()), ToString::to_string);
    match output {
        OutputFormat::Table => {
            let width = error_width();
            let message = format!("{} {}", alarm("error:"), sanitize(&message));
            output::error_line(wrap(&message, "error: ".len(), width));
            for line in text::with_program_name(&sanitize(hint.unwrap_or_default())).lines() {
                output::error_line(wrap(&format!("  {line}"), 4, width));
            }
        }
        OutputFormat::Json => {
            let mut json = json!({"exit": exit as u8, "message": message, "hint": hint});
            if let (Some(json), Some(Value::Object(facts))) =
                (json.as_object_mut(), problem.map(|problem| problem.facts.clone()))
            {
                json.extend(facts);
            }
            let service_error = problem.and_then(|problem| problem.service_error.as_ref());
            let error = BTreeMap::from([("error", ErrorJson { facts: json, service_error })]);
            output::error_line(sanitize(&output::json_text(&error).unwrap_or_default()));
        }
    }
    ExitCode::from(exit as u8)
}

// === impl Problem ===

impl Problem {
    pub fn new(exit: Exit, what: impl Into<String>) -> Self {
        Self { exit, what: what.into(), hint: None, facts: Value::Null, service_error: None }
    }

    pub fn usage(what: impl Into<String>) -> Self {
        Self::new(Exit::Usage, what)
    }

    /// Sets the hint, with one suggestion per line.
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Adds a line to the hint.
    pub fn add_hint(mut self, hint: impl Into<String>) -> Self {
        let hint = hint.into();
        self.hint = Some(self.hint.map_or_else(|| hint.clone(), |before| format!("{before}\n{hint}")));
        self
    }

    /// Sets extra fields for the error's JSON output.
    pub fn facts(mut self, facts: Value) -> Self {
        self.facts = facts;
        self
    }

    /// Attaches the application error that the service returned.
    pub fn service_error(mut self, error: Json) -> Self {
        self.service_error = Some(error);
        self
    }

    /// Whether the call may have run.
    pub fn may_have_run(&self) -> bool {
        self.exit == Exit::Unknown
    }

    /// Whether the user has to correct the command.
    pub fn is_usage(&self) -> bool {
        self.exit == Exit::Usage
    }

    /// One of the [facts](Self::facts), or null.
    pub fn fact(&self, name: &str) -> &Value {
        &self.facts[name]
    }

    /// Makes the "no node" hint suggest `command`, for services that `qmesh dev` does not serve.
    pub fn suggest_command(mut self, command: &str) -> Self {
        self.hint = self.hint.map(|hint| hint.replace("qmesh dev", command));
        self
    }

    /// Replaces the message.
    pub fn with_message(mut self, what: String) -> Self {
        self.what = what;
        self
    }

    /// Replaces the message with `explanation` if the service rejected the arguments.
    pub fn explain_arguments(mut self, explanation: Option<String>) -> Self {
        let has_bad_arguments = self.facts["failure"]["reason"] == "BadArguments";
        if let Some(explanation) = explanation.filter(|_| has_bad_arguments) {
            self.what = explanation;
        }
        self
    }

    /// Adds the id of the call's trace, and the command that explains the call.
    pub fn with_trace(mut self, trace: &str) -> Self {
        let explain = format!("explain the call: {} why {trace}", text::program());
        if let Value::Object(facts) = &mut self.facts {
            facts.insert("trace".to_owned(), trace.into());
        } else {
            self.facts = json!({ "trace": trace });
        }
        self.add_hint(explain)
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.what)
    }
}

impl Error for Problem {}

impl From<Failure> for Problem {
    fn from(failure: Failure) -> Self {
        let facts = json!({ "failure": serde_json::to_value(&failure).unwrap_or_default() });
        // No node received the call, so the outcome and the method add nothing to the message.
        if (failure.outcome(), failure.reason()) == (Outcome::NotSent, Reason::NoEndpoint) {
            return Self::new(Exit::NotSent, failure.detail())
                .hint("correct the name, or start a node that serves it; if one runs, `qmesh doctor` says what is wrong")
                .facts(facts);
        }
        // `Incompatible` is not a usage error, since another node may accept the call.
        let is_invalid =
            matches!(failure.reason(), Reason::BadArguments | Reason::UnknownMethod | Reason::TooLarge);
        let exit = match failure.outcome() {
            // A retry would fail in the same way.
            Outcome::NotSent | Outcome::NotExecuted if is_invalid => Exit::Usage,
            Outcome::NotSent => Exit::NotSent,
            Outcome::NotExecuted => Exit::NotExecuted,
            Outcome::Unknown => Exit::Unknown,
        };
        let hint = match failure.outcome() {
            _ if failure.reason() == Reason::Refused => {
                "nothing was executed: the serving node's rules and the mesh's policy decide who may call"
            }
            Outcome::Unknown => "it may have run: retry only if running it twice does no harm",
            _ if is_invalid => "nothing was executed: correct the call, then retry",
            Outcome::NotSent => "it never left the node: a retry is safe",
            Outcome::NotExecuted => "the service did not run it: a retry is safe",
        };
        Self::new(exit, failure.to_string()).hint(hint).facts(facts)
    }
}

impl From<&ProgramError> for Problem {
    fn from(error: &ProgramError) -> Self {
        let exit = if error.is_usage() { Exit::Usage } else { Exit::Failed };
        let problem = Self::new(exit, error.what());
        if let Some(hint) = error.advice() { problem.hint(hint) } else { problem }
    }
}

impl From<StartError> for Problem {
    fn from(error: StartError) -> Self {
        Self::from(&ProgramError::from(error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_permanently_invalid_call_is_a_usage_error() {
        for (outcome, reason, exit, hint) in [
            (Outcome::NotExecuted, Reason::BadArguments, Exit::Usage, "correct the call"),
            // A bad stream item: the service may have processed earlier items.
            (Outcome::Unknown, Reason::BadArguments, Exit::Unknown, "it may have run"),
            // During a rolling upgrade.
            (Outcome::NotSent, Reason::Incompatible, Exit::NotSent, "a retry is safe"),
            (Outcome::NotExecuted, Reason::Incompatible, Exit::NotExecuted, "a retry is safe"),
        ] {
            let problem = Problem::from(Failure::new(outcome, reason, "a test"));
            assert_eq!(problem.exit, exit, "{outcome:?} {reason:?}");
            assert!(problem.hint.as_deref().unwrap().contains(hint), "{problem:?}");
        }
    }
}
