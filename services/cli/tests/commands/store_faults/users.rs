//! The users of a store, which write at the same time. A failed call fails the test.

use std::{
    env,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering::SeqCst},
    },
    time::Duration,
};

use futures_util::future::join_all;
use qmesh::prelude::*;
use qmesh_replicas::{
    Replicas,
    yrs::{Text as _, Transact as _},
};
use qmesh_services::{
    mailbox::{Mailboxes, Message},
    store::Configured,
};
use qmesh_test_support::{
    process::STEP_TIMEOUT,
    wait::{eventually, within},
};
use tokio::{
    signal::unix::{SignalKind, signal},
    task::JoinSet,
    time::{sleep, timeout},
};

/// The name of the entity, the mailbox, the map and the document.
const NAME: &str = "caller";
const USERS: [&str; 4] = ["entity", "mailbox", "map", "document"];

#[qmesh::service(name = "tests.Counter")]
trait Counter {
    /// Returns the stored sum, and the sum of this activation.
    async fn add(&mut self, cx: &Context, amount: u32) -> (u32, u32);
}

#[derive(Default, Serialize, Deserialize, Describe)]
struct Sums {
    stored: u32,
    #[serde(skip)]
    of_activation: u32,
}

/// The number of writes to the entity, the mailbox, the map and the document.
#[derive(Debug, PartialEq)]
pub(super) struct Confirmed([u32; 4]);

pub(super) struct Users {
    tasks: JoinSet<()>,
    counts: Arc<[AtomicU32; 4]>,
    stops: Arc<AtomicBool>,
    node: Node,
}

impl Counter for Sums {
    async fn add(&mut self, _: &Context, amount: u32) -> (u32, u32) {
        self.stored += amount;
        self.of_activation += amount;
        (self.stored, self.of_activation)
    }
}

#[tokio::test]
#[ignore = "is a node that the tests of store faults start, and checks nothing"]
async fn serve_counters() {
    let node = Node::builder("counters").identity(Identity::dev(".qmesh").unwrap()).data_dir(".qmesh");
    let node = node.state_store(env::var("COUNTERS_STORE").unwrap());
    let accepted = env::var("QMESH_ACCEPT_STORE").unwrap();
    let ids = accepted.split_terminator(',').map(|id| u64::from_str_radix(id, 16).unwrap());
    let node = ids.fold(node, qmesh::NodeBuilder::accept_store);
    let mut terminated = signal(SignalKind::terminate()).unwrap();
    let node =
        node.serve(CounterServer::per_key(|_| Sums::default()).durable(Configured)).start().await.unwrap();
    terminated.recv().await;
    node.shutdown().await;
}

/// Checks that a write of each user fails or keeps waiting, and stops the node.
pub(super) async fn assert_no_write_is_confirmed(node: Node) {
    join_all(USERS.map(async |user| {
        let result = timeout(Duration::from_secs(1), Box::pin(write(&node, user))).await;
        assert!(!matches!(result, Ok(Ok(()))), "the {user} has confirmed a write");
    }))
    .await;
    node.shutdown().await;
}

/// Makes one write as each user, and stops the node.
pub(super) async fn write_each(node: Node) {
    join_all(USERS.map(async |user| Box::pin(write(&node, user)).await.unwrap())).await;
    node.shutdown().await;
}

/// Like [`write_each`], after a rollback, which fences the activations.
pub(super) async fn write_each_until_confirmed(node: Node) {
    for user in USERS {
        eventually(STEP_TIMEOUT, &format!("the {user} confirms a write"), async || {
            Box::pin(write(&node, user)).await.inspect_err(|why| eprintln!("{why}")).is_ok()
        })
        .await;
    }
    node.shutdown().await;
}

async fn write(node: &Node, user: &str) -> anyhow::Result<()> {
    let replicas = Replicas::new(node);
    match user {
        "entity" => node.client::<CounterClient>().by_key(NAME).add(1).await.map(drop)?,
        "mailbox" => Mailboxes::new(node).send(Message::to(NAME, "hello")).await.map(drop)?,
        "map" => replicas.map::<u32>(NAME).await?.set("other", &0).await.map(drop)?,
        _ => {
            let document = replicas.document(NAME).await?;
            document.doc().get_or_insert_text("text").push(&mut document.doc().transact_mut(), "x");
            document.saved().await?;
        }
    }
    Ok(())
}

impl Confirmed {
    /// Waits until all services answer, and counts what they have.
    pub(super) async fn read(node: &Node) -> Self {
        let (mail, replicas) = (Mailboxes::new(node), Replicas::new(node));
        let read = async || {
            let sums = node.client::<CounterClient>().by_key(NAME).add(0).await?;
            let messages = mail.peek(NAME, u32::MAX).await?.len().try_into()?;
            let entries = replicas.map::<u32>(NAME).await?.entries().len().try_into()?;
            let document = replicas.document(NAME).await?;
            let letters = document.doc().get_or_insert_text("text").len(&document.doc().transact());
            anyhow::Ok(Self([sums.0, messages, entries, letters]))
        };
        eventually(STEP_TIMEOUT, "the services answer", async || {
            read().await.inspect_err(|why| eprintln!("{why}")).is_ok()
        })
        .await;
        read().await.unwrap()
    }
}

impl Users {
    /// Starts writing to an empty store.
    pub(super) async fn start(node: Node) -> Self {
        assert_eq!(Confirmed::read(&node).await, Confirmed([0; 4]));
        let (counter, mail) = (node.client::<CounterClient>(), Mailboxes::new(&node));
        let map = Replicas::new(&node).map::<u32>(NAME).await.unwrap();
        let document = Replicas::new(&node).document(NAME).await.unwrap();
        let mut users = Self { tasks: JoinSet::new(), counts: Arc::default(), stops: Arc::default(), node };
        users.spawn(counter, |counter, number| async move {
            assert_eq!(counter.by_key(NAME).add(1).await, Ok((number, number)));
        });
        users.spawn(mail, |mail, _| async move {
            mail.send(Message::to(NAME, "hello")).await.unwrap();
        });
        users.spawn(map, |map, number| async move {
            assert_eq!(map.set(&number.to_string(), &number).await, Ok(number.into()));
        });
        users.spawn(document, |document, _| async move {
            document.doc().get_or_insert_text("text").push(&mut document.doc().transact_mut(), "x");
            document.saved().await.unwrap();
        });
        users.progress().await;
        users
    }

    /// Waits until each user has begun and finished another write.
    pub(super) async fn progress(&mut self) {
        let before = self.confirmed();
        within(STEP_TIMEOUT, "each user writes", || {
            self.tasks.try_join_next().transpose().unwrap();
            self.confirmed().0.into_iter().zip(before.0).all(|(now, before)| now >= before + 2)
        })
        .await;
    }

    /// Stops after some more writes.
    pub(super) async fn stop(mut self) -> Confirmed {
        self.progress().await;
        self.stops.store(true, SeqCst);
        std::mem::take(&mut self.tasks).join_all().await;
        let confirmed = self.confirmed();
        self.node.shutdown().await;
        confirmed
    }

    fn confirmed(&self) -> Confirmed {
        Confirmed(self.counts.each_ref().map(|count| count.load(SeqCst)))
    }

    /// Adds the next user, whose writes are numbered from 1.
    fn spawn<T: Send + Sync + 'static, F: Future<Output = ()> + Send + 'static>(
        &mut self,
        client: T,
        write: fn(Arc<T>, u32) -> F,
    ) {
        let (counts, stops) = (Arc::clone(&self.counts), Arc::clone(&self.stops));
        let (client, user) = (Arc::new(client), self.tasks.len());
        self.tasks.spawn(async move {
            for number in (1..).take_while(|_| !stops.load(SeqCst)) {
                write(Arc::clone(&client), number).await;
                counts[user].store(number, SeqCst);
                sleep(Duration::from_millis(20)).await;
            }
        });
    }
}
