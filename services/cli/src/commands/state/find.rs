//! `qmesh state find`: looks up entities by an index.

use qmesh_terminal::{
    output::{self, OutputFormat},
    text::escaped,
};
use serde_json::json;

use super::connection::Connection;

/// The keys per request.
const PAGE_KEYS: usize = 1000;

#[derive(Debug, clap::Args)]
pub(super) struct Query {
    /// The name of the index.
    index: String,
    /// The exact value.
    #[arg(value_name = "INDEX_VALUE")]
    value: String,
    /// Start after this key.
    #[arg(long, value_name = "KEY")]
    after: Option<String>,
    /// The maximum number of keys.
    #[arg(long, value_name = "NUMBER", default_value = "1000")]
    limit: usize,
}

pub(super) async fn run(node: &mut Connection, query: Query, output: OutputFormat) -> anyhow::Result<()> {
    let (Query { index, value, after, limit }, mut keys, mut has_more) = (query, Vec::new(), true);
    while has_more && keys.len() <= limit {
        let after = keys.last().or(after.as_ref());
        let arguments = json!({ "index": index, "value": value, "after": after, "limit": PAGE_KEYS });
        let page: Vec<String> = node.call("find", arguments).await?;
        has_more = page.len() == PAGE_KEYS;
        keys.extend(page);
    }
    if keys.len() > limit {
        keys.truncate(limit);
        output::notice("there are more entities; use --after or --limit", output);
    } else if keys.is_empty() {
        output::notice_on_terminal("found no entities", output);
    }
    Ok(match output {
        OutputFormat::Json => output::json(&keys),
        OutputFormat::Table => keys.iter().try_for_each(|key| output::line(escaped(key))),
    }?)
}
