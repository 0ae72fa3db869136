//! A workflow with every kind of operation. Each `journal-*.jsonl` has two of its runs, so it must not change.

use qmesh::Backoff;
use qmesh_workflows::{Flow, Stop, WorkflowServer};

use crate::fixture::{CHILD, DAY, MAIN, Notes, SECOND, ledger};

pub(crate) const COMPLETES: u32 = 0;
pub(crate) const FAILS: u32 = 1;
pub(crate) const WAITS: u32 = 2;
pub(crate) const RESTARTS: u32 = 3;

pub(crate) fn servers() -> Vec<WorkflowServer> {
    vec![MAIN.server(order), CHILD.server(shipping)]
}

async fn order(flow: &mut Flow, mode: u32) -> Result<String, Stop> {
    let (ledger, notes) = (ledger(flow), flow.dependency::<Notes>());
    if mode == RESTARTS {
        flow.call("first", ledger.add("first")).await?;
        return flow.restart(&COMPLETES);
    }
    flow.now("ordered").await;
    let reserved = flow.call("reserve", ledger.add("reserve")).await?;
    flow.undo("release", ledger.add("release"));
    // Each run of this step has another result, so a call that leaves before the commit would show.
    let charge = flow.step("charge", |attempt| {
        notes.lock().push(attempt.id);
        std::future::ready(if attempt.number == 1 { Err("busy") } else { Ok(notes.lock().len()) })
    });
    let receipt = charge.backoff(Backoff::constant(SECOND / 20)).await?;
    flow.call("book", ledger.add(format!("book {receipt}"))).await?;
    flow.undo("refund", ledger.add("refund"));
    let approver: String = flow
        .race(
            "approval",
            async |flow| flow.signal("approved").await,
            async |flow| {
                flow.undo("unremind", ledger.add("unremind"));
                flow.sleep("deadline", DAY).await.map(|()| "nobody".to_owned())
            },
        )
        .await?;
    let (parcel, ()) = flow
        .join(
            "both",
            async |flow| flow.child("ship", CHILD, &mode).await,
            async |flow| flow.sleep("cool-off", SECOND / 20).await,
        )
        .await?;
    Ok(format!("{reserved} {approver} {parcel}"))
}

async fn shipping(flow: &mut Flow, mode: u32) -> Result<String, Stop> {
    let packed = flow.call("pack", ledger(flow).add("pack")).await?;
    flow.undo("unpack", ledger(flow).add("unpack"));
    match mode {
        FAILS => Err("no carrier".into()),
        WAITS => flow.signal("never").await,
        _ => Ok(format!("parcel {packed}")),
    }
}
