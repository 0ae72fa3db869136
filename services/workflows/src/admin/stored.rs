//! Reads runs from the store.

use std::{fmt::Display, sync::Arc};

use bytes::Bytes;
use qmesh::{Code, Reason, Status, durable::Catalog};

use crate::{entity::RunState, export::Export, head::Head, settings::Settings};

/// The rows per request to the store.
const EXPORTED_PAGE_ROWS: usize = 2048;
/// How often an export starts over because the run has changed.
const SNAPSHOT_ATTEMPTS_MAX: usize = 8;

#[derive(Clone)]
pub(crate) struct Stored {
    pub(super) workflow: Arc<str>,
    pub(super) catalog: Arc<Catalog<RunState>>,
    pub(super) settings: Arc<Settings>,
}

impl Stored {
    pub(super) async fn head(&self, id: &str) -> Result<Head, Status> {
        let state = self.catalog.state(id).await.map_err(|failure| match failure.reason() {
            Reason::Incompatible => {
                Status::new(Code::DataLoss, format!("the run {id:?} is unreadable: {}", failure.detail()))
            }
            _ => unavailable(failure),
        })?;
        state.and_then(|state| state.run).ok_or_else(|| RunState::not_found(&self.workflow, id))
    }

    pub(super) async fn rows(
        &self,
        id: &str,
        after: &str,
        limit: usize,
    ) -> Result<Vec<(String, Bytes)>, Status> {
        self.catalog.rows(id, after, limit).await.map_err(unavailable)
    }

    pub(super) async fn snapshot(&self, id: &str) -> Result<Export, Status> {
        for _ in 0..SNAPSHOT_ATTEMPTS_MAX {
            let (head, mut rows, mut has_more) = (self.head(id).await?, Vec::<(String, _)>::new(), true);
            while has_more {
                let page = self.rows(id, rows.last().map_or("", |(id, _)| id), EXPORTED_PAGE_ROWS).await?;
                has_more = page.len() == EXPORTED_PAGE_ROWS;
                rows.extend(page);
            }
            if self.head(id).await? == head {
                return Ok(Export::new(&self.workflow, id, head, rows));
            }
        }
        Err(Status::new(
            Code::Aborted,
            format!("the run {id:?} keeps changing; export it when it waits or has ended"),
        ))
    }
}

pub(super) fn unavailable(why: impl Display) -> Status {
    Status::new(Code::Unavailable, why.to_string())
}
