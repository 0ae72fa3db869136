//! An actor that never runs out of private messages.

use qmesh::Context;
use qmesh_tests::{millis, secs};
use tokio::time::Instant;

use super::fixture::{KINDS, Probe, Stage};

fn step(probe: &mut Probe, cx: &Context, (): ()) -> Result<(), qmesh::Failure> {
    let myself = cx.myself(probe);
    myself.tell(Probe::labour, millis(10))?;
    myself.tell(step, ())
}

#[tokio::test(start_paused = true)]
async fn it_answers_calls_and_stops_at_once_however_many_it_has_served() {
    for kind in KINDS {
        let stage = Stage::start(kind).await;
        stage.myself().await.tell(step, ()).unwrap();
        for _ in 0..500 {
            stage.state().await;
        }
        let began = Instant::now();
        stage.node.shutdown().await;
        assert!(began.elapsed() < secs(2), "{kind:?}: {:?}", began.elapsed());
    }
}
