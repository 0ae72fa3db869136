//! Makes a streaming call: sends the values on standard input, and prints the items received.

use std::{
    cell::Cell,
    io::{IsTerminal as _, stdin},
    time::Duration,
};

use qmesh::{
    CallError, Failure, Json, Reason, Receiver,
    calls::StreamAnswer,
    diagnostics::{ControlClient, MethodInfo, StreamTimes},
    stream,
};
use qmesh_terminal::{
    exit::Problem,
    output::{self, OutputFormat, Printer},
};
use tokio::time::timeout;

use super::{input, print_answer, problem};

/// How long to wait for the service's reply after reading standard input has failed. When this time is up,
/// the call is cancelled.
const REPLY_GRACE_PERIOD: Duration = Duration::from_secs(1);

/// Tells a user at a terminal that the command waits for items.
const PROMPT: &str = "Type JSON values, such as \"hello\". Ctrl-D ends the stream, Ctrl-C the call.";

/// Hint for items that were passed as one array.
const ARRAY_HINT: &str = "an array is a single item; `jq -c '.[]'` turns each element into an item";

/// Calls the method, and prints its response or its items.
///
/// # Errors
/// A [`Problem`] with the exit code for the outcome of the call. Items that arrived before the failure are
/// still printed.
pub(super) async fn run(
    client: &ControlClient,
    method: &MethodInfo,
    arguments: &Json,
    times: StreamTimes,
    output: OutputFormat,
) -> anyhow::Result<()> {
    // A capacity of one applies backpressure to standard input.
    let (items, upload) = stream(1);
    let first_is_array = Cell::new(false);
    let reading = async {
        if method.upload {
            if stdin().is_terminal() {
                output::notice(PROMPT, output);
            }
            return input::send(items, &first_is_array).await;
        }
        items.finish();
        Ok(())
    };
    let calling = async {
        let called = client.call_text_with_streams(method, arguments, Some(upload), times).await;
        match called {
            Ok(StreamAnswer::Value(value)) => print_answer(&value, output),
            Ok(StreamAnswer::Items(items)) => print(items, &first_is_array).await,
            Err(CallError::Failed(failure)) => Err(failure_with_hint(failure, &first_is_array).into()),
            Err(error) => Err(problem(&method.service, &method.name, error).into()),
        }
    };
    tokio::pin!(reading, calling);
    tokio::select! {
        result = &mut calling => result,
        read = &mut reading => match read {
            Ok(()) => calling.await,
            Err(input_error) => {
                // Print the response if it arrives in time, but return the input error.
                drop(timeout(REPLY_GRACE_PERIOD, calling).await);
                Err(input_error)
            }
        }
    }
}

/// Prints one line of JSON per item, in either output format. If standard output is closed, the call is
/// cancelled without an error.
async fn print(mut items: Receiver<Json>, first_is_array: &Cell<bool>) -> anyhow::Result<()> {
    let (mut printer, mut count) = (Printer::default(), 0_u64);
    while let Some(item) = items.recv().await.map_err(|failure| {
        let items = if count == 1 { "item" } else { "items" };
        failure_with_hint(failure, first_is_array)
            .add_hint(format!("the stream is not complete: it broke after {count} {items}"))
    })? {
        if !printer.json(&item).await? {
            break;
        }
        count += 1;
    }
    Ok(())
}

/// The failure of the call, with a hint if the input was an array instead of its elements.
fn failure_with_hint(failure: Failure, first_is_array: &Cell<bool>) -> Problem {
    let is_bad_arguments = failure.reason() == Reason::BadArguments;
    let problem = Problem::from(failure);
    if is_bad_arguments && first_is_array.get() { problem.add_hint(ARRAY_HINT) } else { problem }
}
