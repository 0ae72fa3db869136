//! Calls a function of a qtalk peer, without a node.

use std::{
    cell::Cell,
    io::{IsTerminal as _, stdin},
    pin::pin,
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use qmesh::{HumanDuration, Json, stream};
use qmesh_gateway::qtalk::{frame_of_json, json_of_frame};
use qmesh_qtalk::{CallError, Codec, FrameError, FrameReader, FrameWriter, Peer, Reply, Target};
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::{OutputFormat, Printer},
};
use tokio::{
    io::AsyncReadExt as _,
    time::{Instant, timeout, timeout_at},
};

use super::{Args, input, print_answer};
use crate::peer;

/// Timeout for closing the session, which flushes the data queued for the peer.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Size of each read from standard input, in bytes.
const RAW_CHUNK_BYTES: usize = 32 << 10;

const MAY_HAVE_RUN_HINT: &str = "it may have run: retry only if running it twice does no harm";

/// Calls the function, and prints its values and its stream.
///
/// # Errors
/// A [`Problem`] whose exit code reflects the outcome of the call.
pub(super) async fn run(target: &Target, args: &Args, output: OutputFormat) -> anyhow::Result<()> {
    if args.idempotency_key.is_some() {
        return Err(Problem::usage("--idempotency-key applies only to a durable service in the mesh").into());
    }
    if args.service_version.is_some() {
        return Err(Problem::usage("--service-version applies only to a service in the mesh").into());
    }
    if args.by_key.is_some() {
        return Err(Problem::usage("a qtalk peer has no keys, so --by-key does not apply").into());
    }
    let dialer = peer::dialer(&target.address, args.server_ca.as_deref(), args.server_token.as_deref())?;
    let arguments = input::qtalk_arguments(args.arguments.as_deref()).await?;
    let deadline = Instant::now() + args.timeout();
    let session = timeout_at(deadline, dialer.dial(&target.address))
        .await
        .unwrap_or_else(|timed_out| Err(timed_out.into()));
    let peer = args
        .peer_format
        .peer(session.map_err(|error| peer::unreachable(&target.address, &error, Exit::NotSent))?);
    let call_result = call(&peer, target, &arguments, deadline, args, output).await;
    peer.session().close();
    let _late = timeout(CLOSE_TIMEOUT, peer.closed()).await;
    call_result
}

async fn call(
    peer: &Peer,
    target: &Target,
    arguments: &Json,
    deadline: Instant,
    args: &Args,
    output: OutputFormat,
) -> anyhow::Result<()> {
    let (codec, selector, waited) = (peer.codec(), &target.selector, HumanDuration(args.timeout()));
    let timed_out = |_| {
        unknown_outcome(format!("{selector} has not answered within {waited}"))
            .add_hint(format!("check that the peer speaks {codec}: see --codec"))
    };
    let arguments = frame(codec, arguments)?;
    let opened = timeout_at(deadline, peer.open(selector)).await;
    let opened =
        opened.map_err(|_elapsed| not_sent(format!("the peer did not accept the call within {waited}")))?;
    let replied = async {
        let mut request = opened?;
        request.send(arguments).await?;
        request.reply().await
    };
    let replied = timeout_at(deadline, replied).await.map_err(timed_out)?;
    let Reply { value, continues, mut reader, writer } =
        replied.map_err(|error| call_error(selector, error))?;
    let first = json(codec, &value)?;
    if continues {
        // A `Continue` reply, which starts a stream, always has a value. Skip that value if it is null.
        let first = Some(first).filter(|first| first.as_str() != "null");
        return Box::pin(run_stream(first, reader, writer, codec, args)).await;
    }
    print_answer(&first, output)?;
    while let Some(value) =
        timeout_at(deadline, reader.receive()).await.map_err(timed_out)?.map_err(|why| interrupted(&why))?
    {
        print_answer(&json(codec, &value)?, output)?;
    }
    Ok(())
}

/// Runs the bidirectional stream that follows a `Continue` reply.
async fn run_stream(
    first: Option<Json>,
    reader: FrameReader,
    mut writer: FrameWriter,
    codec: Codec,
    args: &Args,
) -> anyhow::Result<()> {
    let result = Box::pin(exchange(first, reader, &mut writer, codec, args)).await;
    if result.is_err() && !args.raw {
        // Abort the stream, since a plain half-close would make it look complete. If the stream has already
        // finished, the abort fails harmlessly.
        let _complete = timeout(CLOSE_TIMEOUT, writer.fail("the caller abandoned the call")).await;
    }
    result
}

/// Sends standard input, and prints what the peer sends, until both directions have ended or the peer closes
/// the channel. If standard input is a terminal, nothing is sent.
async fn exchange(
    first: Option<Json>,
    reader: FrameReader,
    writer: &mut FrameWriter,
    codec: Codec,
    args: &Args,
) -> anyhow::Result<()> {
    let closed = writer.closed();
    let mut printing = pin!(print(first, reader, codec, args));
    if stdin().is_terminal() {
        return printing.await.map(drop);
    }
    let mut sending =
        pin!(async { if args.raw { send_bytes(writer).await } else { send_values(writer, codec).await } });
    tokio::select! {
        biased;
        sent = &mut sending => {
            sent?;
            printing.await.map(drop)
        }
        reader = &mut printing => {
            // Keep the reader, since dropping it would close the channel.
            let Some(_reader) = reader? else { return Ok(()) };
            tokio::select! {
                sent = sending => sent,
                () = closed => Ok(()),
            }
        }
    }
}

/// Prints one line per frame, or the raw bytes. Returns the reader, unless standard output was closed.
async fn print(
    first: Option<Json>,
    mut reader: FrameReader,
    codec: Codec,
    args: &Args,
) -> anyhow::Result<Option<FrameReader>> {
    let mut printer = Printer::default();
    let mut is_output_open = match first.filter(|_| !args.raw) {
        Some(first) => printer.json(&first).await?,
        None => true,
    };
    while is_output_open {
        let next = async { if args.raw { reader.read_raw().await } else { reader.receive().await } };
        let next = match args.idle {
            Some(idle) => timeout(idle, next).await.map_err(|_elapsed| {
                unknown_outcome(format!("the peer has sent nothing for {}", HumanDuration(idle)))
            })?,
            None => next.await,
        };
        is_output_open = match next
            .map_err(|why| interrupted(&why).add_hint("the stream is not complete; raw bytes need --raw"))?
        {
            Some(bytes) if args.raw => printer.bytes(&bytes).await?,
            Some(frame) => printer.json(&json(codec, &frame)?).await?,
            None => return Ok(Some(reader)),
        };
    }
    Ok(None)
}

/// Sends each JSON value on standard input as a frame, then half-closes.
async fn send_values(writer: &mut FrameWriter, codec: Codec) -> anyhow::Result<()> {
    let ((sender, mut items), first_is_array) = (stream(1), Cell::new(false));
    let forwarding = async move {
        let sent = loop {
            let item = match items.recv().await {
                Ok(Some(item)) => frame(codec, &item),
                Ok(None) => break Ok(()),
                Err(failure) => Err(Problem::usage(failure.detail())),
            };
            let sent = match item {
                Ok(frame) => writer.send(frame).await,
                Err(problem) => {
                    // Ignore a failure here: it means that the peer has already closed the channel.
                    let _closed = writer.fail(&problem.to_string()).await;
                    return Err(problem);
                }
            };
            if sent.is_err() {
                break sent;
            }
        };
        // Ignore send errors: the peer may stop accepting items, and the reader reports a broken session.
        sent.inspect(|()| writer.close_write()).or(Ok(()))
    };
    let (read, forwarded) = tokio::join!(input::send(sender, &first_is_array), forwarding);
    read?;
    Ok(forwarded?)
}

/// Sends standard input unchanged, then half-closes.
async fn send_bytes(writer: &mut FrameWriter) -> anyhow::Result<()> {
    let mut input = tokio::io::stdin();
    loop {
        let mut chunk = BytesMut::with_capacity(RAW_CHUNK_BYTES);
        // Ignore write errors: the peer may stop accepting bytes, and the reader reports a broken session.
        if input.read_buf(&mut chunk).await? == 0 || writer.write_raw(chunk.freeze()).await.is_err() {
            writer.close_write();
            return Ok(());
        }
    }
}

fn frame(codec: Codec, value: &Json) -> Result<Bytes, Problem> {
    frame_of_json(codec, value).map_err(Problem::usage)
}

fn json(codec: Codec, frame: &Bytes) -> Result<Json, Problem> {
    json_of_frame(codec, frame)
        .map_err(|why| unknown_outcome(format!("cannot decode a value from the peer: {why}")))
}

fn call_error(selector: &str, error: CallError) -> Problem {
    match error {
        CallError::NotSent(why) => not_sent(format!("{selector} was not sent: {why}")),
        CallError::Remote(text) => {
            let problem =
                Problem::new(Exit::ServiceError, format!("{selector} answered with an error: {text}"));
            match serde_json::Value::from(text).to_string().parse() {
                Ok(error) => problem.service_error(error),
                Err(_no_json) => problem,
            }
        }
        CallError::Unknown(why) => {
            interrupted(&why).add_hint("this also happens if --codec or --dialect does not match the peer")
        }
    }
}

fn not_sent(what: String) -> Problem {
    Problem::new(Exit::NotSent, what).hint("the peer did not get the call: a retry is safe")
}

fn interrupted(why: &FrameError) -> Problem {
    unknown_outcome(format!("the call was interrupted: {why}"))
}

fn unknown_outcome(what: String) -> Problem {
    Problem::new(Exit::Unknown, what).hint(MAY_HAVE_RUN_HINT)
}
