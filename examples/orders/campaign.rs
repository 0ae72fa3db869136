//! A weekly mail campaign, with a schedule, an attribute, a long step and limits.

use std::{sync::Arc, time::Duration};

use anyhow::Result;
use qmesh::{
    Backoff,
    durable::Find as _,
    prelude::*,
    testing::{MemoryStore, Mesh},
};
use qmesh_store::Cron;
use qmesh_workflows::{Attempt, Flow, Limit, Overlap, RunsClient, Stop, Workflow, WorkflowServer};
use tokio::time::sleep;

use crate::{order::DAY, partners::Mailer};

const CAMPAIGN: Workflow<Campaign, usize> = Workflow::new("orders.Campaign");
const SECOND: Duration = Duration::from_secs(1);
const PAGES: u32 = 3;

#[derive(Serialize, Deserialize)]
struct Campaign {
    shop: String,
    readers: Vec<String>,
}

/// Returns the number of mails.
async fn campaign(flow: &mut Flow, Campaign { shop, readers }: Campaign) -> Result<usize, Stop> {
    flow.set_attribute("shop", &shop);

    let api = flow.dependency::<Mailer>();
    flow.undo_step_with("discard", Arc::clone(&api), async |api, attempt| {
        api.post("/discard", &attempt.id).await
    });
    flow.step("render", render).heartbeat_timeout(30 * SECOND).await?;

    let mails = Vec::from_iter(readers.into_iter().map(|reader| (shop.clone(), reader)));
    let sent = flow.each("readers", mails, mail).limit(20).await?;

    if flow.patched("report") {
        flow.step("report", async |attempt| api.post("/report", &attempt.id).await).await?;
    }
    Ok(sent.len())
}

async fn render(attempt: Attempt) -> Result<(), Stop> {
    let done: u32 = attempt.checkpoint()?.unwrap_or(0);
    for page in done + 1..=PAGES {
        sleep(SECOND).await; // Stands in for the work.
        attempt.heartbeat(&page)?;
    }
    Ok(())
}

async fn mail(flow: &mut Flow, (shop, reader): (String, String)) -> Result<(), Stop> {
    let api = flow.dependency::<Mailer>();
    let path = format!("/mail/{reader}");
    flow.step("mail", async |attempt| api.post(&path, &attempt.id).await)
        .backoff(Backoff::new(SECOND, 600 * SECOND))
        .limit(Limit::new("mail").rate(100, SECOND))
        .limit(Limit::new("mail").per(&shop).concurrency(2))
        .await
}

fn server(mondays: Cron) -> WorkflowServer {
    let newsletter = |_time| Campaign { shop: "acme".into(), readers: vec!["ada".into(), "bob".into()] };
    let server = CAMPAIGN.server(campaign).version(2).dependency(Mailer);
    server.schedule("weekly", mondays, Overlap::Skip, newsletter)
}

pub(crate) async fn mail_for_a_week() -> Result<()> {
    let mondays = Cron::new("0 9 * * MON", "UTC")?;
    let store = MemoryStore::new();
    let shared = store.clone();
    let mesh =
        Mesh::builder().furnish(move |_, node| node.serve(server(mondays.clone()).durable(shared.clone())));
    let mesh = mesh.build().await;
    let node = mesh.node(0);
    // `fast_forward` stops only at stored times, so let the schedule store its first.
    sleep(10 * SECOND).await;
    mesh.fast_forward(&store, 7 * DAY).await;

    let runs = node.client_named::<RunsClient>(CAMPAIGN.name());
    let ids = runs.find("attribute", "shop=acme").page(100).await?;
    assert_eq!(ids.len(), 1);
    assert_eq!(CAMPAIGN.run(&node, &ids[0]).result().await?, 2);
    println!("the weekly campaign has mailed both readers");
    Ok(())
}
