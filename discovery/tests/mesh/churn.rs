//! Tests in which nodes keep failing.

use std::time::Duration;

use qmesh_discovery::{Config, Rejection};
use tokio::time::sleep;

use crate::network::Mesh;

/// The detections overlap, and the test ends before chitchat's first periodic exchange.
#[tokio::test(start_paused = true)]
async fn a_lost_update_is_repaired_while_nodes_keep_failing() {
    let (mut mesh, mut ids) = Mesh::of(50).await;
    for number in 0..24 {
        let victim = ids.pop().unwrap();
        mesh.kill(victim);
        mesh.map(ids[1]).suspect(victim);
        sleep(Duration::from_millis(250)).await;
        if number == 1 {
            mesh.isolate(&ids[..1]);
            mesh.map(ids[0]).announce(|own| own.zone = Some("cellar".to_owned())).unwrap();
            sleep(Duration::from_millis(5)).await;
            mesh.isolate(&[]);
            assert_eq!(mesh.view(ids[1], ids[0]).unwrap().zone, None, "the update is lost");
        }
    }
    assert!(ids.iter().all(|id| mesh.view(*id, ids[0]).unwrap().zone.is_some()));
}

#[tokio::test(start_paused = true)]
async fn no_join_is_rejected_while_dead_nodes_can_be_evicted() {
    let mut config = Config::local();
    config.nodes_max = 10;
    let (mut mesh, ids) = Mesh::with_config_and_nodes(config, 3).await;
    for number in 0..20 {
        let job = mesh.start(&format!("job-{number}"), 1).await;
        mesh.greet(job, ids[0]);
        let is_listed = |mesh: &Mesh| ids.iter().all(|id| mesh.view(*id, job).is_some());
        mesh.until("all nodes list the job", Duration::from_secs(2), is_listed).await;
        mesh.kill(job);
        sleep(Duration::from_secs(3)).await;
    }
    assert!(ids.iter().all(|id| mesh.map(*id).stats().rejections(Rejection::Full) == 0));
}
