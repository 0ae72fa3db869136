//! `qmesh state export` and `import`. The node produces and verifies the lines of a backup.

use std::{path::Path, time::Duration};

use anyhow::Context as _;
use qmesh::{Failure, Outcome, Reason, Sender, calls::StreamAnswer, diagnostics::StreamTimes, stream};
use qmesh_terminal::{
    exit::{Exit, Problem},
    output::{self, OutputFormat},
    text,
};
use serde_json::{Value, json};
use tokio::{
    fs::File,
    io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, BufReader},
};

use super::{
    connection::{Connection, Service, problem},
    instances::Instances,
    print::report,
    snapshots::{DEFAULT_HOLD_MAX, export_at_one_instant, start_export, write_lines},
};
use crate::{
    output_file::{commit, create_temporary},
    parse::text_stream::TextStream,
    stock_calls::describe,
};

/// Maximum length of a line. An export writes none that is half as long.
const LINE_BYTES_MAX: u64 = 4 << 20;
/// The time that an import may take.
const IMPORT_TIMEOUT: Duration = Duration::from_hours(24);

pub(super) async fn export(
    node: &mut Connection,
    Service { name, target, .. }: &Service,
    file: &Path,
    force: bool,
    output: OutputFormat,
) -> anyhow::Result<()> {
    let temporary = (file != Path::new("-")).then(|| create_temporary(file, force)).transpose()?;
    let writer = match &temporary {
        Some(temporary) => Box::new(File::from_std(temporary.as_file().try_clone()?)),
        None => Box::new(tokio::io::stdout()) as Box<dyn AsyncWrite + Unpin>,
    };
    let trailer = if node.client.about().await?.has_shards(name) {
        // Each shard has a snapshot of its own.
        let mut instances = Instances::connect(target, Some(std::slice::from_ref(name))).await?;
        let remedy = |node: &str| format!("use `qmesh backup DIRECTORY {name} --without {node}`");
        instances.require_all_nodes(&[], |service| service == node.admin, remedy).await?;
        let outputs = vec![(name.clone(), writer)];
        let exported =
            export_at_one_instant(&mut instances, outputs, DEFAULT_HOLD_MAX, async { Ok(()) }).await;
        instances.close().await;
        exported?.trailers.remove(name).unwrap_or_default()
    } else {
        write_lines(start_export(node).await?, writer, ()).await?["end"].take()
    };
    let entities = &trailer["entities"];
    let summary = format!("exported entities: {entities}");
    let Some(temporary) = temporary else {
        output::notice(&summary, output);
        return check_for_damage(&trailer);
    };
    commit(temporary, force).with_context(|| format!("{} cannot be written", text::path(file)))?;
    report(&json!({ "entities": entities }), &summary, output)?;
    check_for_damage(&trailer)
}

/// Fails if the trailer of an export counts damaged rows.
pub(crate) fn check_for_damage(trailer: &Value) -> anyhow::Result<()> {
    let Some(damaged) = trailer["damaged"].as_u64() else { return Ok(()) };
    let problem =
        Problem::new(Exit::Failed, format!("the backup is written, but has damaged rows: {damaged}"));
    Err(problem.hint("keep your older backups; `qmesh doctor` names the entities").into())
}

pub(super) async fn import(
    node: &mut Connection,
    file: &Path,
    replace: bool,
    output: OutputFormat,
) -> anyhow::Result<()> {
    let entities = upload(node, "import", json!({ "replace": replace }), file).await?;
    report(&json!({ "entities": entities }), &format!("imported entities: {entities}"), output)
}

/// Calls a method with the lines of a backup.
pub(crate) async fn upload(
    node: &mut Connection,
    name: &str,
    arguments: Value,
    file: &Path,
) -> anyhow::Result<Value> {
    let input: Box<dyn AsyncRead + Unpin> = if file == Path::new("-") {
        Box::new(tokio::io::stdin())
    } else {
        let unreadable = |why| Problem::usage(format!("{} cannot be read: {why}", text::path(file)));
        Box::new(File::open(file).await.map_err(unreadable)?)
    };
    let (method, (lines, upload)) = (describe(&mut node.client, &node.admin, name).await?, stream(16));
    let times = StreamTimes { answer: IMPORT_TIMEOUT, idle: None };
    let sending = async {
        let sent = send(input, &lines).await;
        match &sent {
            Ok(()) => lines.finish(),
            Err(why) => lines.fail(Failure::new(Outcome::Unknown, Reason::BadArguments, why.clone())),
        }
        sent.map_err(|why| {
            Problem::usage(why).hint("nothing was imported; decompress a compressed backup first")
        })
    };
    let calling = async {
        node.client.call_with_streams(&method, &arguments, Some(upload), times).await.map_err(problem)
    };
    match tokio::try_join!(sending, calling)? {
        ((), StreamAnswer::Value(value)) => Ok(value),
        ((), StreamAnswer::Items(_)) => anyhow::bail!("{}/{name} returns a stream", node.admin),
    }
}

/// Sends the lines until they end, or until the node refuses them. Its response then has the reason.
async fn send(input: impl AsyncRead + Unpin, lines: &Sender<Value>) -> Result<(), String> {
    let mut input = BufReader::new(TextStream::new(input));
    let mut line = Vec::new();
    for number in 1_u64.. {
        let invalid =
            |why: &dyn std::fmt::Display| format!("line {number} is not from `qmesh state export`: {why}");
        line.clear();
        let read = (&mut input).take(LINE_BYTES_MAX + 1).read_until(b'\n', &mut line).await;
        if read.map_err(|why| invalid(&why))? == 0 {
            break;
        }
        if line.len() as u64 > LINE_BYTES_MAX {
            return Err(invalid(&format!("it has more than {LINE_BYTES_MAX} bytes")));
        }
        let text = line.trim_ascii();
        if !text.is_empty()
            && lines.send(serde_json::from_slice(text).map_err(|why| invalid(&why))?).await.is_err()
        {
            break;
        }
    }
    Ok(())
}
