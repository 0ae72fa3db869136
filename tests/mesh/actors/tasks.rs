//! The handles of a service's tasks, and supervised loops that return errors.

use std::{
    future::{pending, ready},
    sync::Arc,
};

use qmesh::Task;
use qmesh_tests::{millis, secs};
use tokio::time::sleep;

use super::fixture::{KINDS, Kind, Stage};

/// One endless task of each kind.
async fn spawn_all(stage: &Stage) -> [Task; 5] {
    let spawning = stage.run(|_, cx| {
        [
            cx.spawn(pending()),
            cx.spawn_named("poller", pending()),
            cx.spawn_vital(pending::<()>()),
            cx.spawn_vital_named("follower", pending::<()>()),
            cx.supervise("loop", pending::<()>),
        ]
    });
    let tasks = spawning.await;
    sleep(secs(1)).await;
    assert!(!tasks.iter().any(Task::is_finished));
    tasks
}

#[tokio::test(start_paused = true)]
async fn cancelling_a_task_ends_it_and_is_no_failure() {
    for kind in KINDS {
        let stage = Stage::start(kind).await;
        let tasks = spawn_all(&stage).await;
        tasks.iter().for_each(Task::cancel);
        sleep(millis(1)).await;
        assert!(tasks.iter().all(Task::is_finished));
        assert_eq!(stage.state().await, 1, "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn all_tasks_end_with_their_state() {
    for kind in KINDS {
        let stage = Stage::start(kind).await;
        let tasks = spawn_all(&stage).await;
        stage.client.fall().await.unwrap_err();
        sleep(millis(1)).await;
        assert!(tasks.iter().all(Task::is_finished), "{kind:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_supervised_loop_restarts_after_each_error_and_ends_with_its_success() {
    let stage = Stage::start(Kind::Service).await;
    let (journal, mut runs) = (Arc::clone(&stage.journal), 0);
    let start = move || {
        runs += 1;
        journal.note(format!("run {runs}"));
        ready(if runs < 3 { Err("the peer has hung up") } else { Ok(()) })
    };
    let task = stage.run(|_, cx| cx.supervise("loop", start)).await;
    assert_eq!(stage.notes_after(secs(60)).await, ["run 1", "run 2", "run 3"]);
    assert_eq!((task.is_finished(), stage.state().await), (true, 1));
}
