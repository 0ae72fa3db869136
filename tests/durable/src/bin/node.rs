//! Serves lists, accounts, tellers and counters from the store in its settings. `DEFECT` breaks the store of the lists.
//! With `ORDERS`, it also serves the order process, and keeps ended runs for `RETENTION_MINUTES` or a day.

use std::{env, process::ExitCode, time::Duration};

use qmesh::Context;
use qmesh_durable_tests::{
    account,
    broken::{Broken, Defect},
    orders,
    services::{Count, CounterServer, ListServer, Values},
    teller,
};
use qmesh_store::Configured;

fn main() -> ExitCode {
    let name = env::var("DEFECT").unwrap_or_default();
    let defect = [Defect::NoGate, Defect::NoFence].into_iter().find(|defect| format!("{defect:?}") == name);
    let minutes = env::var("RETENTION_MINUTES").ok().and_then(|minutes| minutes.parse().ok());
    let retention = minutes.map_or(Duration::from_hours(24), Duration::from_mins);
    qmesh::run(move |node| {
        let counters = CounterServer::per_key(|_| Count::default()).durable(Configured);
        let node = if env::var_os("ORDERS").is_some() { orders::serve(node, retention) } else { node };
        node.serve(ListServer::per_key(|_| Values::default()).durable(Broken(Configured, defect)))
            .serve(account::server(Configured))
            .serve(teller::server(Configured))
            .serve(counters.reminder("later", async |_: &mut Count, cx: &Context| cx.delete_entity()))
    })
}
