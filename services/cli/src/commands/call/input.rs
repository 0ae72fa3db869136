//! The input of a call: its arguments, and the stream that it sends.

use std::{
    cell::Cell,
    collections::BTreeMap,
    io::{self, IsTerminal as _, stdin},
    path::Path,
    thread,
    time::Duration,
};

use qmesh::{Failure, Json, Outcome, Reason, Sender, diagnostics::MethodInfo, files};
use qmesh_terminal::{exit::Problem, text};
use serde::de::IgnoredAny;
use tokio::{sync::mpsc, task::spawn_blocking, time::timeout};

use super::signature::parameters;
use crate::parse::json::{NotJson, Values, shorten};

/// The arguments as they were typed.
#[derive(Debug, PartialEq)]
pub(super) enum Arguments {
    Missing,
    /// `-`: the arguments come from standard input.
    Piped,
    Object(Json),
}

/// The source of the arguments.
#[derive(Clone, Copy, Debug)]
enum Origin {
    CommandLine,
    /// A file or a pipe. It may hold secrets, so messages do not quote it.
    FileOrPipe,
}

/// Hint for arguments given on the command line.
const QUOTES_HINT: &str =
    r#"put the JSON in single quotes, with a field for each parameter: '{"text":"hello"}'"#;
/// Hint for JSON that a shell has mangled.
const FILE_HINT: &str =
    "to avoid shell quoting, put the JSON in a file and write @FILE, or pipe it in and write -";
/// Hint for arguments given in a file or a pipe.
const OBJECT_HINT: &str = r#"write an object with a field for each parameter: {"text":"hello"}"#;
// === impl Origin ===

impl Origin {
    /// Returns `prefix` followed by `text` if the text came from the command line. Otherwise returns an empty
    /// string, since the text may hold secrets.
    fn quote(self, prefix: &str, text: &str) -> String {
        match self {
            Self::CommandLine => format!("{prefix}{}", shorten(text)),
            Self::FileOrPipe => String::new(),
        }
    }

    /// Returns a hint on how to write the arguments.
    fn hint(self) -> String {
        match self {
            Self::CommandLine => format!("{QUOTES_HINT}\n{FILE_HINT}"),
            Self::FileOrPipe => OBJECT_HINT.to_owned(),
        }
    }
}

// === impl Arguments ===

impl Arguments {
    /// # Errors
    /// The text is not a JSON object, or the file cannot be read.
    pub(super) fn new(text: Option<&str>) -> Result<Self, Problem> {
        match text.map(str::trim) {
            None => Ok(Self::Missing),
            // An empty argument comes from an unset shell variable, and means no arguments.
            Some("") => parse_object("{}", Origin::CommandLine).map(Self::Object),
            Some("-" | "@-") => Ok(Self::Piped),
            Some(text) => match text.strip_prefix('@') {
                None => parse_object(text, Origin::CommandLine).map(Self::Object),
                Some(file) => parse_object(&read_file(file)?, Origin::FileOrPipe).map(Self::Object),
            },
        }
    }

    /// Returns the arguments for a call of `method`. Reads them from standard input if `-` was given, or if
    /// none were given and the method needs some.
    ///
    /// # Errors
    /// The arguments are not a JSON object, or include a stream parameter, whose items must come from
    /// standard input.
    pub(super) async fn resolve(
        self,
        method: Option<&MethodInfo>,
        time_limit: Duration,
    ) -> Result<Json, Problem> {
        let arguments = match self {
            Self::Object(arguments) => arguments,
            Self::Piped => read_piped(method).await?,
            Self::Missing => {
                let needs_arguments = method.is_some_and(|method| {
                    !method.upload
                        && parameters(&method.signature).iter().any(|parameter| parameter.is_required())
                });
                if !needs_arguments || stdin().is_terminal() {
                    return parse_object("{}", Origin::CommandLine);
                }
                let piped = timeout(time_limit, read_piped(method)).await;
                piped.map_err(|_late| {
                    let what = "no arguments came from standard input";
                    Problem::usage(what).hint(Origin::CommandLine.hint())
                })??
            }
        };
        method.map_or(Ok(()), |method| reject_stream_arguments(&arguments, method))?;
        Ok(arguments)
    }
}

/// The arguments for a function of a qtalk peer: any one JSON value, and usually an array.
///
/// # Errors
/// The text is not one JSON value, or cannot be read.
pub(super) async fn qtalk_arguments(typed: Option<&str>) -> Result<Json, Problem> {
    let (text, origin) = match typed.unwrap_or_default().trim() {
        "-" | "@-" => (read_input().await?, Origin::FileOrPipe),
        text => match text.strip_prefix('@') {
            Some(file) => (read_file(file)?, Origin::FileOrPipe),
            None => (text.to_owned(), Origin::CommandLine),
        },
    };
    let invalid = |what: &dyn std::fmt::Display| {
        Problem::usage(format!("the arguments are {what}{}", origin.quote("; what arrived is ", &text)))
            .hint(r#"write one JSON array, on a command line in single quotes: '["hi", 2]'"#)
    };
    let mut values = Values::new(text.as_bytes());
    let first = values.next().transpose().map_err(|error| invalid(&error))?;
    if values.next().is_some() {
        return Err(invalid(&"a JSON value, but more text follows it"));
    }
    first.as_deref().unwrap_or("[]").parse().map_err(|error| invalid(&format!("not JSON: {error}")))
}

fn read_file(file: &str) -> Result<String, Problem> {
    files::read_text(Path::new(file), files::BYTES_MAX)
        .map_err(|error| Problem::usage(format!("cannot read the arguments in {file}: {error}")))
}

/// Reads the arguments from standard input.
async fn read_piped(method: Option<&MethodInfo>) -> Result<Json, Problem> {
    if let Some(method) = method.filter(|method| method.upload) {
        let what = format!("standard input is the stream for {}/{}", method.service, method.name);
        return Err(Problem::usage(what).hint("write the arguments on the command line, or in a file: @FILE"));
    }
    let text = read_input().await?;
    parse_object(if text.trim().is_empty() { "{}" } else { &text }, Origin::FileOrPipe)
}

/// Reads standard input to the end.
async fn read_input() -> Result<String, Problem> {
    let reading = spawn_blocking(|| files::decode(&files::read_from(&mut stdin(), files::BYTES_MAX)?));
    let text = reading.await.unwrap_or_else(|panic| Err(io::Error::other(panic)));
    text.map_err(|error| Problem::usage(format!("cannot read the arguments from standard input: {error}")))
}

/// Parses a text with exactly one JSON object.
fn parse_object(text: &str, origin: Origin) -> Result<Json, Problem> {
    let mut values = Values::new(text.as_bytes());
    let Some(first) = values.next() else {
        return Err(Problem::usage("the arguments are empty, which is not JSON").hint(origin.hint()));
    };
    let not_json = |error| not_json(&error, text, origin);
    let (first, more) = (first.map_err(not_json)?, values.next().transpose());
    if more.map_err(not_json)?.is_some() {
        let first = origin.quote(": ", &first);
        let what = format!("the arguments are a JSON object, but more text follows it{first}");
        return Err(Problem::usage(what).hint(origin.hint()));
    }
    match first.parse::<Json>() {
        Ok(arguments) if arguments.as_str().starts_with('{') => Ok(arguments),
        _ => {
            let what = format!("the arguments are not a JSON object{}", origin.quote(": ", &first));
            Err(Problem::usage(what).hint(origin.hint()))
        }
    }
}

/// The error for invalid JSON, with a guess at what mangled it.
fn not_json(error: &NotJson, text: &str, origin: Origin) -> Problem {
    let hint = if text.contains(['“', '”', '„', '‘', '’']) || text.starts_with("{'") {
        format!("JSON uses \" as quotes, not “, ” or '\n{}", origin.hint())
    } else if text.starts_with('\'') {
        let instead = r#""{\"text\":\"hello\"}""#;
        format!("this shell does not use ' as quotes, but passes it on: write {instead}\n{FILE_HINT}")
    } else if text.len() > 2 && text.starts_with('{') && !text.contains('"') {
        let reason = "no \" arrived: the shell may have removed them";
        format!("{reason}\n{}\nin Windows PowerShell, also write \\\" for each \"", origin.hint())
    } else {
        origin.hint()
    };
    let what = format!("the arguments are {error}{}", origin.quote("; what arrived is ", text));
    Problem::usage(what).hint(hint)
}

/// The names of the arguments.
fn names(arguments: &Json) -> BTreeMap<String, IgnoredAny> {
    serde_json::from_str(arguments.as_str()).unwrap_or_default()
}

/// Returns a hint if required arguments are missing, or if arguments were given to a method that takes none.
/// Returns `None` if any given argument is unknown to a method that has parameters, because the service's own
/// error is then more helpful.
pub(super) fn explain(arguments: &Json, method: &MethodInfo) -> Option<String> {
    let given = names(arguments);
    let mut all = parameters(&method.signature);
    all.retain(|parameter| !parameter.is_stream());
    if all.is_empty() {
        return (!given.is_empty()).then(|| format!("`{}` takes no arguments", method.name));
    }
    let is_known = |name: &String| all.iter().any(|parameter| parameter.name == name);
    let needed = || all.iter().filter(|parameter| parameter.is_required());
    let missing: Vec<_> = needed()
        .filter(|parameter| !given.contains_key(parameter.name))
        .map(|parameter| format!("`{}` ({})", parameter.name, parameter.kind))
        .collect();
    if missing.is_empty() || !given.keys().all(is_known) {
        return None;
    }
    let fields: Vec<_> =
        needed().map(|parameter| format!("\"{}\":{}", parameter.name, parameter.example())).collect();
    let MethodInfo { service, name, .. } = method;
    let (missing, fields, qmesh) = (missing.join(", "), fields.join(","), text::program());
    Some(format!("{name} needs {missing}: `{qmesh} call {service}/{name} '{{{fields}}}'`"))
}

/// Rejects arguments that include a stream parameter.
fn reject_stream_arguments(arguments: &Json, method: &MethodInfo) -> Result<(), Problem> {
    let given = names(arguments);
    let streams = parameters(&method.signature).into_iter().filter(|parameter| parameter.is_stream());
    let Some(stream) = streams.into_iter().find(|stream| given.contains_key(stream.name)) else {
        return Ok(());
    };
    let what = format!("`{}` is a stream: write its items to standard input, as JSON values", stream.name);
    let hint = format!(r#"for example: echo '"one" "two"' | qmesh call {}/{}"#, method.service, method.name);
    Err(Problem::usage(what).hint(hint))
}

/// Reads values from standard input one at a time, with backpressure.
fn read_values() -> mpsc::Receiver<Result<String, NotJson>> {
    let (sender, receiver) = mpsc::channel(1);
    // Read on a detached thread, since a blocking read cannot be cancelled. The thread exits with the process
    // at the latest.
    thread::spawn(move || {
        for value in Values::new(stdin().lock()) {
            if sender.blocking_send(value).is_err() {
                return;
            }
        }
    });
    receiver
}

/// Sends each value on standard input as an item, then ends the stream. Sets `first_is_array` if the first
/// value is an array.
///
/// # Errors
/// The input is not JSON or cannot be read. The stream is then aborted, and the service receives the reason.
pub(super) async fn send(items: Sender<Json>, first_is_array: &Cell<bool>) -> anyhow::Result<()> {
    let (mut values, mut is_first) = (read_values(), true);
    while let Some(value) = values.recv().await {
        match value.and_then(|text| text.parse::<Json>().map_err(|error| NotJson::new(&error))) {
            Ok(item) => {
                if std::mem::take(&mut is_first) {
                    first_is_array.set(item.as_str().starts_with('['));
                }
                if items.send(item).await.is_err() {
                    // The service has stopped accepting items. Its response gives the reason.
                    return Ok(());
                }
            }
            Err(invalid) => {
                let what = format!("line {} of standard input is {invalid}", invalid.line);
                items.fail(Failure::new(Outcome::Unknown, Reason::BadArguments, what.clone()));
                let hint = "write JSON values, with strings in quotes: \"hello\"; `jq -R .` converts lines of text\n\
                            the stream was aborted; the service may have processed the earlier values";
                return Err(Problem::usage(what).hint(hint).into());
            }
        }
    }
    items.finish();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_message(text: &str) -> String {
        format!("{:?}", Arguments::new(Some(text)).unwrap_err())
    }

    #[test]
    fn arguments_are_one_object() {
        let object = |text: &str| Arguments::Object(text.parse().unwrap());
        assert_eq!(Arguments::new(Some("{} ")).unwrap(), object("{}"));
        assert_eq!(Arguments::new(Some("\u{feff}{\"a\":1.50}\r\n")).unwrap(), object("{\"a\":1.50}"));
        assert_eq!(Arguments::new(Some("-")).unwrap(), Arguments::Piped);
        assert_eq!(Arguments::new(Some("")).unwrap(), object("{}"));
        for invalid in ["hello", "[1]", "\"text\"", "{\"text\":}", "{} {}", "@/no/such/file"] {
            assert!(Arguments::new(Some(invalid)).is_err(), "{invalid}");
        }
    }

    #[test]
    fn missing_and_unexpected_arguments_are_reported() {
        let explanation = |signature: &str, arguments: &str| {
            let name = signature.split('(').next();
            let method = serde_json::json!({
                "service": "a.B", "name": name, "signature": signature, "one_way": false, "idempotent": false,
                "upload": false, "download": false,
            });
            explain(&arguments.parse().unwrap(), &serde_json::from_value(method).unwrap())
        };
        let put = "put(key: String, times: u64, at: Place, note: Option<String>) -> bool";
        let message = explanation(put, r#"{"key":"x"}"#).unwrap();
        assert!(message.starts_with("put needs `times` (u64), `at` (Place): "), "{message}");
        assert!(message.ends_with(r#" call a.B/put '{"key":"…","times":1,"at":…}'`"#), "{message}");
        assert_eq!(explanation("now() -> Reading", "{\"a\":1}").unwrap(), "`now` takes no arguments");
        assert_eq!(explanation("now() -> Reading", "{}"), None);
        // Unknown fields and wrong types are left to the service, whose error is more helpful.
        assert_eq!(explanation(put, r#"{"kee":"x"}"#), None);
        assert_eq!(explanation(put, r#"{"key":1,"times":"x","at":0}"#), None);
    }

    #[test]
    fn errors_do_not_quote_the_contents_of_a_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for secret in ["DB_PASSWORD=hunter2", "\"hunter2\"", "{\"a\":\"hunter2\"} {}", "{hunter2}"] {
            std::fs::write(file.path(), secret).unwrap();
            let message = error_message(&format!("@{}", file.path().display()));
            assert!(message.contains("the arguments are ") && !message.contains("hunter2"), "{message}");
        }
    }

    #[test]
    fn json_mangled_by_a_shell_or_an_editor_is_diagnosed() {
        for (mangled, expected) in [
            ("'{text:hello}'", "passes it on"),
            ("{text:hello}", "removed them"),
            ("{“text”:“hello”}", "as quotes"),
            ("{'text':'hello'}", "as quotes"),
            ("{\"text\":\"a\",\"text\":\"b\"}", "`text` appears twice"),
        ] {
            let message = error_message(mangled);
            assert!(message.contains(expected) && message.contains("@FILE"), "{message}");
            assert!(message.contains(&format!("{mangled:?}")[1..8]), "{message}");
        }
    }
}
