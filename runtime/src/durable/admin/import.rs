//! Imports a backup into the store. Shards commit separately, so a sharded service is paused meanwhile.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tokio::time::sleep;

use super::{pause, pause::MARKER_KEY, streams};
use crate::{
    call::{Caller, Failure, Reason, stream::Receiver},
    contract::{Code, Status},
    durable::{
        format::backup::Line,
        guard::StoreId,
        service::{Service, unavailable},
        store::{Table, Write},
    },
};

/// The time within which the other instances notice a pause.
const PAUSE_SPREAD: Duration = Duration::from_secs(2);

/// Returns the number of entities.
pub(super) async fn run(
    service: &Service,
    table: &Arc<dyn Table>,
    lines: Receiver<Line>,
    caller: &Caller,
) -> Result<u64, Status> {
    let import = Box::pin(async {
        let entities = streams::import(&**table, service, lines).await?;
        service.edits.fetch_add(1, Relaxed);
        service.active.stop_all(&Failure::unknown(Reason::Unavailable, "an operator has imported a backup"));
        service.written.add_all();
        service.status.update(|report| report.unreadable.clear());
        service.guard.advance_after_import(StoreId(table.id()), table).await;
        Ok(entities)
    });
    let entities = while_paused(service, &**table, import).await?;
    if let Err(why) = service.follow_pause(&**table).await {
        service.status.fail(&why);
    }
    let (service, caller) = (&*service.name, caller.name());
    tracing::info!(target: "qmesh::durable", service, entities, caller, "a backup was imported");
    Ok(entities)
}

/// Keeps a sharded service paused during `import`, and after it if only some shards may have committed.
async fn while_paused(
    service: &Service,
    table: &dyn Table,
    import: impl Future<Output = Result<u64, Status>>,
) -> Result<u64, Status> {
    if table.shards().is_empty() {
        return import.await;
    }
    service.follow_pause(table).await.map_err(unavailable)?;
    let (was_paused, earlier) = (service.pause.is_on(), service.pause.after_import());
    service.edit(MARKER_KEY, |_| Ok(pause::set_importing(earlier.on_success.as_deref()))).await?;
    service.follow_pause(table).await.map_err(unavailable)?;
    if !was_paused {
        sleep(PAUSE_SPREAD).await;
    }
    let imported = import.await;
    let marker = match &imported {
        Ok(_) => earlier.on_success,
        // The backup is invalid, so no shard has got to its end.
        Err(Status { code: Code::InvalidArgument, .. }) => earlier.on_refusal,
        Err(Status { code, message }) => {
            let advice = "only some shards may have it, so the service stays paused; repeat the import";
            return Err(Status::new(*code, format!("{message}: {advice}")));
        }
    };
    service.edit(MARKER_KEY, |_| Ok(Write { record: marker, ..Write::default() })).await?;
    service.follow_pause(table).await.map_err(unavailable)?;
    imported
}
