//! Many children of a workflow call one entity, with all state in PostgreSQL.

use std::time::Duration;

use qmesh::{Identity, Node, identity::Authority, net::MemoryNetwork, prelude::*};
use qmesh_store::Postgres;
use qmesh_test_support::postgres;
use qmesh_workflows::{Flow, Stop, Workflow};
use tokio::time::{Instant, timeout};

const CHILDREN: u32 = 2000;
const PAYROLL: Workflow<u32, Vec<u32>> = Workflow::new("test.Payroll");
const PAYMENT: Workflow<(), u32> = Workflow::new("test.Payment");

#[qmesh::service(name = "test.Payments")]
trait Payments {
    /// Returns the number of payments so far.
    async fn add(&mut self) -> u32;
}

impl Payments for u32 {
    async fn add(&mut self) -> Self {
        *self += 1;
        *self
    }
}

async fn payroll(flow: &mut Flow, count: u32) -> Result<Vec<u32>, Stop> {
    flow.each("payees", 0..count, async |flow, _| flow.child("payment", PAYMENT, &()).await).await
}

/// Fails if its call is refused once.
async fn payment(flow: &mut Flow, (): ()) -> Result<u32, Stop> {
    let account = flow.client::<PaymentsClient>().by_key("employer");
    Ok(flow.call("pay", account.add()).attempts(1).await?)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn thousands_of_children_call_one_entity_on_postgres() {
    let server = postgres::Server::start();
    let store = || Postgres::at(&server.url()).unwrap();
    let node = Node::builder("payroll")
        .identity(Identity::issued_by(&Authority::ephemeral("test").unwrap()))
        .memory(&MemoryNetwork::new(0))
        .serve(PaymentsServer::per_key(|_| 0_u32).durable(store()))
        .serve(PAYROLL.server(payroll).durable(store()))
        .serve(PAYMENT.server(payment).durable(store()));
    let node = Box::pin(node.start()).await.unwrap();

    let started = Instant::now();
    let run = PAYROLL.start(&node, "january", &CHILDREN).await.unwrap();
    let mut numbers = timeout(Duration::from_mins(2), run.result()).await.unwrap().unwrap();
    println!("{CHILDREN} children: {:.1?}", started.elapsed());
    numbers.sort_unstable();
    assert_eq!(numbers, Vec::from_iter(1..=CHILDREN));
    node.shutdown().await;
}
