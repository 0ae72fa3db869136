//! Exports services as of one instant. All instances hold back their commits while the snapshots start, so the exports
//! show what a crash of the whole mesh would have left.

use std::{collections::BTreeMap, pin::pin, time::Duration};

use anyhow::Context as _;
use futures_util::future::{join_all, try_join_all};
use qmesh::Receiver;
use qmesh_terminal::exit::{Exit, Problem};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncWrite, AsyncWriteExt as _, BufWriter},
    sync::watch,
    time::{Instant, timeout},
};

use super::{
    connection::{Connection, problem},
    instances::Instances,
};
use crate::stock_calls::open_stream;

/// How often a hold is renewed.
const HOLD_RENEWAL: Duration = Duration::from_millis(500);
/// The default limit of a hold. It is half of a call's default timeout, so that waiting calls still succeed.
pub(crate) const DEFAULT_HOLD_MAX: Duration = Duration::from_secs(5);

/// The result of [`export_at_one_instant`].
#[derive(Default)]
pub(crate) struct Exported {
    /// By service.
    pub(crate) trailers: BTreeMap<String, Value>,
    /// How long the commits have waited.
    pub(crate) held: Duration,
}

/// Writes each service to its output, and runs `while_held` before the commits continue.
pub(crate) async fn export_at_one_instant(
    instances: &mut Instances,
    outputs: Vec<(String, impl AsyncWrite + Unpin)>,
    hold_max: Duration,
    while_held: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<Exported> {
    if outputs.is_empty() {
        return while_held.await.map(|()| Exported::default());
    }
    let (started, mut exports) = (Instant::now(), Vec::new());
    let before = instances.hold(true).await?;
    // Each export has a receiver until its snapshot is fixed.
    let mut unfixed = Vec::new();
    for (service, output) in outputs {
        let lines = match start_export(instances.any(&service)).await {
            Ok(lines) => lines,
            Err(error) => return instances.hold(false).await.and(Err(error)),
        };
        let (sender, receiver) = watch::channel(());
        unfixed.push((service.clone(), sender));
        exports.push(async move {
            let mut last = write_lines(lines, output, receiver).await.context(service.clone())?;
            anyhow::Ok((service, last["end"].take()))
        });
    }
    let holding = async {
        let all_fixed = join_all(unfixed.iter().map(|(_, sender)| sender.closed()));
        let mut held = pin!(timeout(hold_max, async { tokio::join!(all_fixed, while_held).1 }));
        let result = loop {
            match timeout(HOLD_RENEWAL, &mut held).await {
                Ok(result) => break result,
                Err(_is_due) => drop(instances.hold(true).await?),
            }
        };
        let after = instances.hold(false).await?;
        let held = started.elapsed();
        result.map_err(|_late| {
            let hint =
                "`qmesh doctor` names slow stores and nodes; `qmesh backup --hold-max` allows a longer wait";
            let slow = unfixed.iter().find(|(_, sender)| !sender.is_closed());
            let slow = slow.map_or("the mailboxes", |(service, _)| service);
            Problem::new(
                Exit::Failed,
                format!("the backup has delayed durable calls for too long, while it waited for {slow}"),
            )
            .hint(hint)
        })??;
        require_no_commit(instances, &before, &after).await?;
        Ok(held)
    };
    let exported = tokio::try_join!(try_join_all(exports), holding);
    if exported.is_err()
        && let Err(error) = instances.hold(false).await
    {
        tracing::debug!(target: "qmesh::cli", %error, "the hold ends with its lease");
    }
    let (trailers, held) = exported?;
    Ok(Exported { trailers: BTreeMap::from_iter(trailers), held })
}

/// Fails if the snapshots may show different instants. `before` and `after` are results of [`Instances::hold`].
async fn require_no_commit(
    instances: &mut Instances,
    before: &BTreeMap<String, Value>,
    after: &BTreeMap<String, Value>,
) -> anyhow::Result<()> {
    if let Some((instance, _)) = before.iter().find(|(instance, count)| after.get(*instance) != Some(count)) {
        let problem = Problem::new(Exit::Failed, format!("{instance} has committed during the backup"));
        let hint = "try again; a hold expires while a node is slow to answer, which `qmesh doctor` reports";
        return Err(problem.hint(hint).into());
    }
    if let Some(instance) = instances.find_new().await? {
        let problem = Problem::new(Exit::Failed, format!("{instance} has started during the backup"));
        return Err(problem.hint("try again").into());
    }
    Ok(())
}

pub(super) async fn start_export(node: &mut Connection) -> anyhow::Result<Receiver<Value>> {
    Ok(open_stream(&mut node.client, &node.admin, "export", &json!({})).await?.map_err(problem)?)
}

/// Writes an export, and returns its last line. `until_fixed` is dropped at the first line after the header, which
/// shows that the snapshot is fixed.
pub(super) async fn write_lines(
    mut lines: Receiver<Value>,
    writer: impl AsyncWrite + Unpin,
    until_fixed: impl Sized,
) -> anyhow::Result<Value> {
    let (mut writer, mut last, mut until_fixed) = (BufWriter::new(writer), Value::Null, Some(until_fixed));
    while let Some(line) =
        lines.recv().await.map_err(|it| Problem::from(it).hint("the backup is incomplete"))?
    {
        until_fixed.take_if(|_| !last.is_null());
        writer.write_all(format!("{line}\n").as_bytes()).await.context("the backup cannot be written")?;
        last = line;
    }
    writer.flush().await.context("the backup cannot be written")?;
    Ok(last)
}
