//! Moves the rows of a backup between a store and a client's stream.

use std::time::Duration;

use tokio::time::timeout;

use super::pause;
use crate::{
    call::{
        Failure, Reason,
        stream::{Receiver, Sender, stream},
    },
    contract::{Code, Status},
    durable::{
        format::backup::{Backup, Line},
        scanner::scrub,
        service::{Service, unavailable},
        store::{Row, StoreError, Table},
    },
};

/// An import or export is aborted if its client stalls for this long, because it holds a transaction.
const BACKUP_STALL_MAX: Duration = Duration::from_secs(30);
/// The rows between a store and a backup's stream.
pub(super) const BUFFERED_ROWS: usize = 16;

pub(super) async fn export(
    table: &dyn Table,
    service: &Service,
    lines: &Sender<Line>,
) -> Result<(), StoreError> {
    let send = async |line| {
        let sent = timeout(BACKUP_STALL_MAX, lines.send(line)).await;
        sent.map_err(|_late| StoreError::new("the client has stalled"))?.map_err(StoreError::new)
    };
    let ((rows, mut receiver), mut backup) = (stream(BUFFERED_ROWS), Backup::default());
    send(Backup::header(&service.name)).await?;
    let reading = async { table.export(&rows).await.map(|()| rows.finish()) };
    let writing = async {
        while let Some(row) = receiver.recv().await.map_err(StoreError::new)? {
            if pause::is_marker(&row) {
                continue;
            }
            if let Err(why) = scrub::check(&row) {
                let (Row::Entity(key, ..) | Row::Reply(key, _) | Row::OfEntity(key, ..)) = &row;
                scrub::report(service, key, &why);
                backup.damaged += 1;
            }
            for line in backup.write(row) {
                send(line).await?;
            }
        }
        Ok(())
    };
    tokio::try_join!(biased; reading, writing)?;
    send(backup.trailer()).await
}

/// Replaces the store's rows, and returns the number of entities. A paused service stays paused.
pub(super) async fn import(
    table: &dyn Table,
    service: &Service,
    lines: Receiver<Line>,
) -> Result<u64, Status> {
    service.follow_pause(table).await.map_err(unavailable)?;
    let (rows, receiver) = stream(BUFFERED_ROWS);
    if let Some(marker) = service.pause.row() {
        rows.send(marker).await.map_err(unavailable)?;
    }
    let reading = async {
        let read = read(lines, &service.name, Some(&rows)).await;
        match &read {
            Ok(_) => rows.finish(),
            Err(why) => rows.fail(Failure::unknown(Reason::BadArguments, why.message.clone())),
        }
        read
    };
    let (read, stored) = tokio::join!(biased; reading, table.import(receiver));
    read.and_then(|backup| stored.map(|()| backup.entities).map_err(unavailable))
}

/// Verifies a backup, and sends its rows to a store, if there is one. It stops early if that store has failed.
pub(super) async fn read(
    mut lines: Receiver<Line>,
    service: &str,
    rows: Option<&Sender<Row>>,
) -> Result<Backup, Status> {
    let invalid = |why: &str| Status::new(Code::InvalidArgument, format!("nothing was imported: {why}"));
    let mut backup = Backup::default();
    loop {
        let line = timeout(BACKUP_STALL_MAX, lines.recv())
            .await
            .map_err(|_late| invalid("the client has stalled"))?;
        let Some(line) = line.map_err(|failure| invalid(failure.detail()))? else {
            return backup.is_complete.then_some(backup).ok_or_else(|| invalid("the backup is truncated"));
        };
        let row = backup.read(line, service).map_err(|why| invalid(&why))?;
        if let Some((row, rows)) = row.filter(|row| !pause::is_marker(row)).zip(rows)
            && rows.send(row).await.is_err()
        {
            return Ok(backup);
        }
    }
}
