//! A database whose rows are modified externally, and instances that are configured with different databases.

use qmesh::{Node, ServiceClient as _};
use qmesh_services::mailbox::{
    MailboxClient, MailboxError, MailboxService, Message, Postgres, Settings, backup::Backups,
};
use qmesh_test_support::postgres::Server;
use tokio::time::sleep;

// `Scene` is the test fixture: an in-memory mesh on which a test starts nodes.
use crate::scene::{Scene, secs, texts};

async fn instance(scene: &Scene, name: &str, database: &Server) -> Node {
    let service = MailboxService::new(Postgres::at(&database.url()).unwrap()).owners("node/bob", "*");
    let folder = scene.file(&format!("data-{name}"));
    scene.builder(name).data_dir(folder).serve(service.server()).start().await.unwrap()
}

async fn execute(database: &Server, statements: &str) {
    let (client, connection) = tokio_postgres::connect(&database.url(), tokio_postgres::NoTls).await.unwrap();
    tokio::select! {
        biased;
        done = client.batch_execute(statements) => done.unwrap(),
        ended = connection => panic!("{ended:?}"),
    }
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn damaged_postgres_rows_are_quarantined_and_access_stays_restricted() {
    let (scene, database) = (Scene::new(), Server::start());
    let post = instance(&scene, "post", &database).await;
    let (ada, bob) = (scene.user("ada").await, scene.user("bob").await);
    bob.mail.configure("bob", Settings::default().sender("node/shop")).await.unwrap();
    bob.send(&["first", "100-EUR", "deleted", "entry", "last"]).await;
    let mut backup = Vec::new();
    Box::pin(Backups::new(&bob.node).export(&mut backup)).await.unwrap();
    post.shutdown().await;
    let flip = |column: &str, at: &str| {
        format!(
            "UPDATE qmesh_rows SET {column} = set_bit({column}, ({at}) * 8, 1 - get_bit({column}, ({at}) * 8))"
        )
    };
    let (body, entry) = (flip("body", "position('100-EUR' IN body)"), flip("entry", "12"));
    let changes = format!(
        "{body} WHERE position('100-EUR' IN body) > 0; {entry} WHERE at = 0 OR position('entry' IN body) > 0"
    );
    execute(&database, &changes).await;
    let _post = instance(&scene, "post", &database).await;
    assert!(matches!(ada.mail.send(Message::to("bob", "")).await, Err(MailboxError::Refused(_))));
    execute(&database, "DELETE FROM qmesh_rows WHERE position('deleted' IN body) > 0").await;
    assert_eq!(texts(&bob.fetch_ready().await), ["first", "last"]);
    assert_eq!(bob.mail.retry("bob", None).await, Ok(0));
    assert_eq!(bob.peek("bob.dead").await.len(), 4);
    assert_eq!(bob.mail.overview().await.unwrap()[0].mailboxes[0].damaged, 4);
    assert!(bob.mail.overview().await.unwrap()[0].mailboxes[0].has_lost_settings);

    let imported = Box::pin(Backups::new(&bob.node).import(&backup[..])).await.unwrap();
    assert_eq!((imported.stored, imported.settings, bob.peek("bob.dead").await.len()), (3, 1, 0));
}

#[tokio::test]
#[ignore = "needs PostgreSQL; .ci/run runs it"]
async fn an_instance_on_a_different_postgres_database_serves_nothing_until_the_loss_is_accepted() {
    let (scene, first, second) = (Scene::new(), Server::start(), Server::start());
    let (post, bob) = (instance(&scene, "post", &first).await, scene.user("bob").await);
    bob.send(&["1"]).await;
    let north = instance(&scene, "north", &second).await;
    let failure = loop {
        match north.tree().into_iter().find_map(|actor| actor.last_failure) {
            Some(failure) => break failure,
            None => sleep(secs(1) / 10).await,
        }
    };
    assert!(failure.contains("post keeps the mailboxes in another database"), "{failure}");
    north.shutdown().await;
    post.shutdown().await;

    let _post = instance(&scene, "post", &second).await;
    sleep(secs(3)).await;
    assert_eq!(bob.mail.send(Message::to("bob", "2")).await, Err(MailboxError::Away("post".to_owned())));
    let south = instance(&scene, "south", &second).await;
    sleep(secs(3)).await;
    assert!(bob.node.client::<MailboxClient>().at("south").report().await.unwrap().has_lost_store);
    south.shutdown().await;
    // With `forget`, the operator accepts the loss of the node's previous store.
    bob.node.client::<MailboxClient>().at("post").forget("post").await.unwrap();
    bob.send(&["2"]).await;
}
