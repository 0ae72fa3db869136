//! Members last as long as their holders.

use futures_util::FutureExt as _;
use qmesh::testing::{Fault, MemoryStore, each_seed, simulate};
use qmesh_replicas::{Event, Presence, ReplicaService, Right};
use qmesh_test_support::size;
use serde_json::json;
use tokio::time::sleep;

use crate::scene::{at, mesh, secs, small_mesh, within};

fn members(room: &Presence<u32>) -> Vec<(String, u32)> {
    let mut members =
        Vec::from_iter(room.members().iter().map(|it| it.value().unwrap()).map(|it| (it.key, it.value)));
    members.sort();
    members
}

#[test]
fn a_member_leaves_with_its_holder() {
    simulate(async {
        let mesh = small_mesh().await;
        let (room, far) =
            (at(&mesh, 1).presence("r").await.unwrap(), at(&mesh, 2).presence("r").await.unwrap());
        let (ada, _bob) = (room.join("ada", &1).await.unwrap(), far.join("bob", &2).await.unwrap());
        ada.update(&3).unwrap();
        within(1, "both are there", || members(&far) == [("ada".to_owned(), 3), ("bob".to_owned(), 2)]).await;
        drop(ada);
        within(1, "ada has left", || members(&far).len() == 1).await;
        // The last user of a replica leaves too.
        drop(at(&mesh, 0).presence("r").await.unwrap().join("eve", &1).await.unwrap());
        sleep(secs(1)).await;
        assert_eq!(members(&room).len(), 1);

        mesh.pause(2);
        within(8, "a paused holder is gone", || members(&room).is_empty()).await;
        mesh.resume(2);
        within(10, "it is back", || members(&room).len() == 1).await;
        mesh.crash(2);
        within(8, "a killed holder is gone", || members(&room).is_empty()).await;
    });
}

#[test]
fn replicas_keep_nothing_of_a_stopped_node() {
    simulate(async {
        let mesh = small_mesh().await;
        let replicas = at(&mesh, 1);
        let member = replicas.presence("r").await.unwrap().join("ada", &1).await.unwrap();
        let open = (replicas.map::<u32>("m").await.unwrap(), replicas.document("d").await.unwrap());
        mesh.stop(0).await;
        mesh.stop(1).await;
        drop((replicas, member, open));
        let report = mesh.finish().await;
        assert_eq!((report.violations, report.lives_held), (Vec::new(), 0));
    });
}

#[test]
fn refused_members_do_not_hold_up_the_others_of_their_node() {
    simulate(async {
        let mesh = mesh(1, 1, 1, ReplicaService::new(MemoryStore::new()).memory_max(25_000)).await;
        let room = at(&mesh, 1).presence::<String>("r").await.unwrap();
        let mut held = Vec::new();
        for number in 0..100 {
            held.push(room.join(&number.to_string(), &String::new()).await.unwrap());
        }
        held.iter().for_each(|member| member.update(&"x".repeat(16_000)).unwrap());
        sleep(secs(3)).await;
        assert!(room.members().iter().all(|it| it.value().unwrap().value.is_empty()));
        held.truncate(1);
        within(2, "the others have left", || room.members().len() == 1).await;
        within(5, "the refused change is made", || room.members()[0].value().unwrap().value.len() > 1).await;
    });
}

#[test]
fn nobody_flickers_when_the_owner_moves() {
    each_seed(size::cases(0..3), |seed| async move {
        let mesh = mesh(seed, 2, 2, ReplicaService::new(MemoryStore::new())).await;
        let (room, far) =
            (at(&mesh, 2).presence("r").await.unwrap(), at(&mesh, 3).presence("r").await.unwrap());
        let _members = (far.join("bob", &2).await.unwrap(), room.join("ada", &1).await.unwrap());
        let mut watch = room.watch();
        watch.next().await;
        for fault in [Fault::Stop, Fault::Crash, Fault::Pause] {
            for owner in 0..2 {
                mesh.inject(fault(owner)).await;
                sleep(secs(20)).await;
                mesh.mend().await;
                sleep(secs(10)).await;
            }
        }
        let events = Vec::from_iter(std::iter::from_fn(|| watch.next().now_or_never().flatten()));
        assert!(
            events.len() >= 6 && events.iter().all(|it| matches!(it, Event::Stale | Event::Current)),
            "{events:?}"
        );

        // A member whose node dies together with the owner is not announced again.
        [0, 1, 3].into_iter().for_each(|number| mesh.crash(number));
        mesh.restart(0).await;
        within(30, "the ghost is gone", || members(&room) == [("ada".to_owned(), 1)]).await;
    });
}

size::also_in_full!(nobody_flickers_when_the_owner_moves);

#[test]
fn a_member_stays_while_its_announcer_restarts() {
    simulate(async {
        let mesh = small_mesh().await;
        let far = at(&mesh, 2).presence("r").await.unwrap();
        let ada = at(&mesh, 1).presence("r").await.unwrap().join("ada", &1).await.unwrap();
        assert!(mesh.node(1).inject_panic("node/replicas/announcers"));
        for _ in 0..20 {
            sleep(secs(1)).await;
            assert_eq!(members(&far), [("ada".to_owned(), 1)]);
        }
        drop(ada);
        within(1, "ada has left", || members(&far).is_empty()).await;
    });
}

#[test]
fn a_reader_joins_only_as_itself() {
    simulate(async {
        let right = |caller: &str, _: &str| if caller == "node/node-2" { Right::Read } else { Right::Write };
        let mesh = mesh(1, 1, 2, ReplicaService::new(MemoryStore::new()).access(right)).await;
        let room = at(&mesh, 1).presence("r").await.unwrap();
        let _ada = room.join("ada", &1).await.unwrap();
        let ada = room.members()[0].key().to_owned();
        let member = |caller| json!({ "key": "eve", "caller": caller, "value": 2 }).to_string();
        let members = json!([
            ["forged", member("node/node-1")],
            [ada, member("node/node-2")],
            ["own", member("node/node-2")]
        ]);
        let announcement = json!({ "announcement": { "session": 7, "sequence": 1, "members": members } });
        let owner = mesh.node(2).dynamic("replica.PresenceOwner").by_key("presence/r");
        assert_eq!(owner.call("announce", &announcement).await.unwrap()[1], json!(["forged", ada]));
        within(1, "both are there", || {
            self::members(&room) == [("ada".to_owned(), 1), ("eve".to_owned(), 2)]
        })
        .await;
    });
}
