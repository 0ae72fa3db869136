//! Makes a streaming call: sends the values on standard input, and prints the items received.

use std::{cell::Cell, time::Duration};

use qmesh::{
    CallError, ControlClient, Failure, Json, MethodInfo, Reason, Receiver, StreamAnswer, StreamTimes, stream,
};
use tokio::time::timeout;

use super::{input, print_answer, problem};
use crate::{
    exit::Problem,
    output::{OutputFormat, Printer},
};

/// Time for the service to reply after standard input failed. After it, the call is cancelled.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// Hint for items that were passed as one array.
const ARRAY_HINT: &str = "an array is a single item; `jq -c '.[]'` turns each element into an item";

/// Calls the method, and prints its response or its items.
///
/// # Errors
/// A [`Problem`] with the exit code for the outcome of the call. Items that came before it are
/// printed.
pub(super) async fn run(
    client: &ControlClient,
    method: &MethodInfo,
    arguments: &Json,
    times: StreamTimes,
    output: OutputFormat,
) -> anyhow::Result<()> {
    // A capacity of one applies backpressure to standard input.
    let (items, upload) = stream(1);
    let is_list = Cell::new(false);
    let reading = async {
        if method.upload {
            return input::send(items, &is_list).await;
        }
        items.finish();
        Ok(())
    };
    let calling = async {
        let called = client.call_text_with_streams(method, arguments, Some(upload), times).await;
        match called {
            Ok(StreamAnswer::Value(value)) => print_answer(&value, output),
            Ok(StreamAnswer::Items(items)) => print(items, &is_list).await,
            Err(CallError::Failed(failure)) => Err(failed(failure, &is_list).into()),
            Err(error) => Err(problem(&method.service, &method.name, error).into()),
        }
    };
    tokio::pin!(reading, calling);
    tokio::select! {
        ended = &mut calling => ended,
        read = &mut reading => match read {
            Ok(()) => calling.await,
            Err(broken) => {
                // Print the response if it arrives in time, but return the input error.
                drop(timeout(ANSWER_MAX, calling).await);
                Err(broken)
            }
        }
    }
}

/// Prints one line of JSON per item, in either output format. If standard output is closed, the call is
/// cancelled without an error.
async fn print(mut items: Receiver<Json>, is_list: &Cell<bool>) -> anyhow::Result<()> {
    let (mut printer, mut count) = (Printer::new(), 0_u64);
    while let Some(item) = items.recv().await.map_err(|failure| {
        let items = if count == 1 { "item" } else { "items" };
        failed(failure, is_list).more(format!("the stream is not complete: it broke after {count} {items}"))
    })? {
        if !printer.json(&item).await? {
            break;
        }
        count += 1;
    }
    Ok(())
}

/// The failure of the call, with a hint if the input was an array instead of its elements.
fn failed(failure: Failure, is_list: &Cell<bool>) -> Problem {
    let is_wrong = failure.reason() == Reason::BadArguments;
    let problem = Problem::from(failure);
    if is_wrong && is_list.get() { problem.more(ARRAY_HINT) } else { problem }
}
