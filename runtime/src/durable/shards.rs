//! Runs a loop for each shard of a table.

use std::sync::Arc;

use futures_util::{StreamExt as _, stream::FuturesUnordered};

use super::store::Table;

/// The shards of a table. One without shards is its own.
pub(super) fn of(table: &Arc<dyn Table>) -> Vec<Arc<dyn Table>> {
    let shards = table.shards();
    if shards.is_empty() { vec![Arc::clone(table)] } else { shards }
}

pub(super) async fn run_each<'a, F: Future<Output = !>>(
    shards: &'a [Arc<dyn Table>],
    run: impl Fn(usize, &'a dyn Table) -> F,
) -> ! {
    if let [only] = shards {
        run(0, &**only).await;
    }
    let mut loops = FuturesUnordered::new();
    loops.extend(shards.iter().enumerate().map(|(number, shard)| run(number, &**shard)));
    loops.next().await.expect("a table has a shard")
}
