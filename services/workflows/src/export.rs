//! An exported run: one JSON object with its head and its rows. Pure.

use std::collections::BTreeMap;

use bytes::Bytes;
use data_encoding::BASE64;
use serde::{Deserialize, Serialize};

use crate::head::{Head, History};

/// The latest format. An export has that of its run.
const FORMAT: u32 = 2;

#[derive(Serialize, Deserialize)]
pub(crate) struct Export {
    format: u32,
    pub(crate) workflow: String,
    pub(crate) id: String,
    pub(crate) run: Head,
    /// In base64.
    rows: BTreeMap<String, String>,
}

impl Export {
    pub(crate) fn new(workflow: &str, id: &str, run: Head, rows: Vec<(String, Bytes)>) -> Self {
        let rows = rows.into_iter().map(|(id, row)| (id, BASE64.encode(&row))).collect();
        let format = if run.is_format_1() { 1 } else { FORMAT };
        Self { format, workflow: workflow.to_owned(), id: id.to_owned(), run, rows }
    }

    /// Reads the objects that follow each other in a text.
    pub(crate) fn parse(text: &str) -> impl Iterator<Item = Result<Self, String>> {
        let all = serde_json::Deserializer::from_str(text).into_iter();
        all.map(|export| export.map_err(|why| format!("it is not from `qmesh workflow export`: {why}")))
    }

    pub(crate) fn history(&self) -> Result<History, String> {
        if !(1..=FORMAT).contains(&self.format) {
            return Err(format!("it has format {}, which needs a later version of qmesh", self.format));
        }
        let mut rows = BTreeMap::new();
        for (id, row) in &self.rows {
            let row =
                BASE64.decode(row.as_bytes()).map_err(|why| format!("its row {id:?} is damaged: {why}"))?;
            rows.insert(id.clone(), row.into());
        }
        History::read(&self.run, &rows)
    }
}
