//! Concurrent sends are batched into shared calls, and each send still gets its own result.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::{FutureExt as _, future::join_all};
use qmesh::{
    Node, NodeRef, Outcome, Receiver, ServiceClient as _,
    layer::{Next, Request},
    limit::Limit,
    server::Decision,
};
use qmesh_services::mailbox::{Durability, MailboxClient, MailboxError, Mailboxes, Message, Receipt};
use tokio::time::{sleep, timeout};
use tower::ServiceExt as _;

// `Scene` is the test fixture: an in-memory mesh. Its `instance` method starts a node that serves mailboxes,
// and `user` starts a node with a mailbox client.
use crate::scene::{Scene, User, secs, text};

/// Sends messages with these numbers as ids and payloads, all at once.
async fn send_all(user: &User, numbers: impl IntoIterator<Item = u32>) -> Vec<Result<Receipt, MailboxError>> {
    let message = |number: u32| Message::to("bob", number.to_string()).id(number.to_string());
    join_all(numbers.into_iter().map(|number| user.mail.send(message(number)))).await
}

async fn numbers(bob: &User) -> Vec<u32> {
    bob.peek("bob").await.iter().map(|envelope| text(envelope).parse().unwrap()).collect()
}

/// Starts an instance whose policy denies `ada` one method.
async fn instance_denying(scene: &Scene, denied: &'static str) -> Node {
    let server = scene.service("post").server().authorize(move |caller, _, method| {
        if caller.name() == "ada" && method == denied { Decision::Deny } else { Decision::Allow }
    });
    scene.builder("post").serve(server).start().await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn each_send_in_a_batch_gets_its_own_result() {
    let scene = Scene::new();
    let calls = Arc::new(AtomicU32::new(0));
    let counted = Arc::clone(&calls);
    let count = tower::layer::layer_fn(move |next: Next| {
        let calls = Arc::clone(&counted);
        next.map_request(move |request: Request| {
            calls.fetch_add(1, Relaxed);
            request
        })
    });
    let server = scene.service("post").limits(|limits| limits.rows = 200).server().layer(count);
    let _post = scene.builder("post").serve(server).start().await.unwrap();
    let (ada, bob) = (scene.user("ada").await, scene.user("bob").await);
    send_all(&ada, [0]).await.remove(0).unwrap();
    calls.store(0, Relaxed);
    let sent = [1, 2, 2, 0].into_iter().chain(3..205);
    let results = send_all(&ada, sent.clone()).await;
    assert_eq!(calls.load(Relaxed), 5, "expected one unbatched send, and 205 in batches of 64");
    for (at, (number, result)) in sent.zip(results).enumerate() {
        if number >= 200 {
            assert!(matches!(result, Err(MailboxError::Full(_))), "{number}: {result:?}");
            continue;
        }
        let Receipt { id, durability, node, is_repeat, .. } = result.unwrap();
        assert_eq!(
            (id, durability, &*node, is_repeat),
            (number.to_string(), Durability::Synced, "post", at == 2 || at == 3)
        );
    }
    assert_eq!(numbers(&bob).await, Vec::from_iter(0..200));
}

#[tokio::test(start_paused = true)]
async fn sends_are_retried_unbatched_if_send_many_is_denied() {
    let scene = Scene::new();
    let (_post, ada, bob) =
        (instance_denying(&scene, "send_many").await, scene.user("ada").await, scene.user("bob").await);
    send_all(&ada, [0]).await;
    assert!(send_all(&ada, 1..10).await.iter().all(Result::is_ok));
    assert_eq!(numbers(&bob).await, Vec::from_iter(0..10));
}

#[tokio::test(start_paused = true)]
async fn denying_send_also_denies_send_many_and_send_large() {
    let scene = Scene::new();
    let (_post, ada, bob) =
        (instance_denying(&scene, "send").await, scene.user("ada").await, scene.user("bob").await);
    let (client, message) = (ada.node.client::<MailboxClient>(), Message::to("bob", "1"));
    let many = client.send_many(Arc::new(vec![message.clone()])).await.map(drop);
    let large = client.send_large(message, None, Receiver::of([])).await.map(drop);
    for result in [many, large] {
        assert!(matches!(result.map_err(MailboxError::from), Err(MailboxError::Refused(_))));
    }
    assert_eq!(numbers(&bob).await, [0; 0]);
}

#[tokio::test(start_paused = true)]
async fn send_many_rejects_mixed_mailboxes_and_oversized_batches() {
    let scene = Scene::new();
    let (_post, ada) = (scene.instance("post", |_| {}).await, scene.user("ada").await);
    for messages in [vec![Message::to("ada", ""), Message::to("bob", "")], vec![Message::to("ada", ""); 257]]
    {
        let result = ada.node.client::<MailboxClient>().send_many(Arc::new(messages)).await;
        assert!(matches!(result.map_err(MailboxError::from), Err(MailboxError::Invalid(_))));
    }
}

#[tokio::test(start_paused = true)]
async fn when_the_instance_crashes_before_its_reply_arrives_each_outcome_is_unknown() {
    let scene = Scene::new();
    let (post, ada, bob) =
        (scene.instance("post", |_| {}).await, scene.user("ada").await, scene.user("bob").await);
    send_all(&ada, [0]).await;
    scene.network.cut_one_way("post", "ada");
    let crash = async {
        sleep(Duration::from_millis(100)).await;
        scene.crash(post).await;
    };
    let (results, ()) = tokio::join!(send_all(&ada, 1..100), crash);
    // The retries were not executed, because the instance is down. The outcome stays unknown, because the
    // first attempt may have run.
    assert!(
        results.iter().all(|result| result.as_ref().is_err_and(|error| error.outcome() == Outcome::Unknown))
    );
    scene.network.heal_all();
    let _post = scene.instance("post", |_| {}).await;
    sleep(secs(5)).await;
    assert!(send_all(&ada, 1..100).await.into_iter().all(|result| result.unwrap().is_repeat));
    assert_eq!(numbers(&bob).await, Vec::from_iter(0..100));
}

#[tokio::test(start_paused = true)]
async fn sends_fail_after_the_sending_node_has_shut_down() {
    let scene = Scene::new();
    let (_post, ada) = (scene.instance("post", |_| {}).await, scene.user("ada").await);
    send_all(&ada, [0]).await;
    ada.node.shutdown().await;
    let results = timeout(secs(30), send_all(&ada, 1..10)).await.unwrap();
    assert!(results.iter().all(Result::is_err));
}

#[qmesh::service(name = "tests.Notifier")]
trait Notifier {
    /// Sends three messages at once, and returns how many of the sends have failed.
    async fn notify(&self) -> u32;
}

struct MailNotifier(Mailboxes);

impl Notifier for MailNotifier {
    async fn notify(&self) -> u32 {
        let results = join_all((0..3).map(|_| self.0.send(Message::to("bob", "")))).await;
        results.iter().map(|result| u32::from(result.is_err())).sum()
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_sends_of_a_handler_inherit_its_deadline() {
    let scene = Scene::new();
    let (_post, ada) = (scene.instance("post", |_| {}).await, scene.user("ada").await);
    send_all(&ada, [0]).await;
    let mail = ada.mail.clone();
    let notifier =
        NotifierClient::local(NotifierServer::new(move || MailNotifier(mail.clone()))).await.unwrap();
    scene.network.cut("post", "ada");
    assert_eq!(notifier.notify().timeout(Duration::from_millis(200)).await, Ok(3));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stalled_runtime_does_not_block_sends_from_another_runtime() {
    let scene = Scene::new();
    let (_post, ada) = (scene.instance("post", |_| {}).await, scene.user("ada").await);
    send_all(&ada, [0]).await;
    let other = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let mut stalled_sends = Box::pin(send_all(&ada, 1..4));
    {
        let _entered = other.enter();
        assert!((&mut stalled_sends).now_or_never().is_none());
    }
    let results = timeout(secs(5), send_all(&ada, 4..8)).await;
    drop(stalled_sends);
    other.shutdown_background();
    assert!(results.unwrap().iter().all(Result::is_ok));
}

#[tokio::test(start_paused = true)]
async fn a_set_limit_on_uploads_refuses_large_sends_and_lets_small_ones_pass() {
    let scene = Scene::new();
    let post = scene.builder("post").configure(|config| config.set_limit(Limit::MailboxUploads, 1));
    let post = post.serve(scene.service("post").server()).start().await.unwrap();
    let ada = scene.user("ada").await;
    ada.send(&["1"]).await;
    let client = ada.node.client::<MailboxClient>();
    let (pieces, payload) = qmesh::stream(1);
    let stalled = async { client.send_large(Message::to("bob", ""), None, payload).await.unwrap() };
    let others = async {
        sleep(secs(1)).await;
        let large = client.send_large(Message::to("bob", ""), None, Receiver::of([]));
        let refused = timeout(secs(2), large).await.unwrap();
        assert!(matches!(refused.map_err(MailboxError::from), Err(MailboxError::Full(_))));
        ada.send(&["2"]).await;
        pieces.finish();
    };
    tokio::join!(stalled, others);
    assert_eq!(NodeRef::from(&post).limiter(Limit::MailboxUploads).times_reached(), 1);
}
