//! Call rates beside Durable Objects, the mailbox, and one PostgreSQL transaction per call.

use anyhow::Result;
use qmesh::prelude::*;
use qmesh_durable_tests::services::{Count, CounterClient, CounterServer};
use qmesh_gateway::{Callers, Gateway};
use qmesh_services::{
    mailbox::{MailboxService, Mailboxes, Message},
    store::{Configured, Embedded},
};
use tokio_postgres::{Client, NoTls, Statement};

use crate::{
    http::{Http, start_workerd},
    load::{Caller, rate},
};

/// A connection that commits one prepared statement per call.
struct Transaction(Client, Statement);

/// Sends small messages, and keeps each mailbox below its capacity.
struct Sends(Mailboxes, usize);

impl Caller for CounterClient {
    async fn call(&mut self, key: usize) -> Result<()> {
        self.by_key(&key.to_string()).add().await?;
        Ok(())
    }
}

impl Caller for Sends {
    async fn call(&mut self, _: usize) -> Result<()> {
        self.1 += 1;
        self.0.send(Message::to(format!("caller/{}", self.1 / 100), "12345678")).await?;
        Ok(())
    }
}

impl Caller for Transaction {
    async fn call(&mut self, key: usize) -> Result<()> {
        self.0.query_one(&self.1, &[&key.to_string()]).await?;
        Ok(())
    }
}

impl Transaction {
    async fn connect(url: &str) -> Result<Self> {
        let (client, connection) = tokio_postgres::connect(url, NoTls).await?;
        #[expect(clippy::disallowed_methods, reason = "the task ends with its client")]
        tokio::spawn(connection);
        client
            .batch_execute("CREATE TABLE IF NOT EXISTS counters (key text PRIMARY KEY, count bigint)")
            .await?;
        let add = "INSERT INTO counters VALUES ($1, 1) ON CONFLICT (key) DO UPDATE SET count = counters.count + 1 \
                   RETURNING count";
        let statement = client.prepare(add).await?;
        Ok(Self(client, statement))
    }
}

pub(crate) async fn compare(workerd: &str, postgres: &str) -> Result<()> {
    println!("| Callers | Keys | HTTP | workerd | native | mailbox | on PostgreSQL | transaction per call |");
    println!("|---|---|---|---|---|---|---|---|");
    // All rows share the database, which belongs to one mesh.
    let authority = tempfile::tempdir()?;
    let identity = Identity::dev(authority.path())?;
    for (callers, keys) in [(1, 1), (1, 10_000), (64, 1), (64, 10_000)] {
        let directory = tempfile::tempdir()?;
        let node = |name| Node::builder(name).identity(identity.clone()).data_dir(directory.path());
        let counters = || CounterServer::per_key(|_| Count::default()).durable(Configured);
        let mailboxes = MailboxService::new(Embedded::in_data_dir()).server();
        let file = node("file").serve(counters()).serve(mailboxes).start().await?;
        let shared =
            node("shared").state_store(postgres).serve(counters().named("test.Shared")).start().await?;
        let caller = node("caller").start().await?;
        let gateway =
            Gateway::new(Callers::new()).trust_loopback().listen(&file, "127.0.0.1:0".parse()?).await?;
        let (mut objects, address) = start_workerd(workerd, &directory.path().join("workerd")).await?;
        caller.client::<CounterClient>().call(0).await?;

        let by_http = rate(callers, keys, async || Http::connect(gateway.address()).await).await?;
        let on_workerd = rate(callers, keys, async || Http::connect(address).await).await?;
        objects.kill().await?;
        let rates = [
            by_http,
            on_workerd,
            rate(callers, keys, async || Ok(caller.client::<CounterClient>())).await?,
            rate(callers, keys, async || Ok(Sends(Mailboxes::new(&caller), 0))).await?,
            rate(callers, keys, async || Ok(caller.client_named::<CounterClient>("test.Shared"))).await?,
            rate(callers, keys, async || Transaction::connect(postgres).await).await?,
        ];
        println!("| {callers} | {keys} | {} |", rates.map(|rate| format!("{rate:.0}")).join(" | "));
        for node in [caller, shared, file] {
            node.shutdown().await;
        }
    }
    Ok(())
}
