//! Callers and services whose parameters are in a different order, or differ by an `Option`.

use std::collections::BTreeMap;

use qmesh::{Outcome, Reason, prelude::*, testing::Mesh};

/// A nested type with values that only the exact form of MessagePack can encode.
type Tags = BTreeMap<String, Vec<(u128, Vec<u8>)>>;

#[qmesh::service(name = "a.Bank")]
trait Before {
    async fn pay(&self, from: String, to: String, tags: Tags) -> String;
    #[oneway]
    async fn note(&mut self, from: String, to: String);
    async fn notes(&self) -> Vec<String>;
    async fn sum(&self, start: u32, parts: Receiver<u32>, factor: u32) -> u32;
    async fn greet(&self) -> String;
}

#[qmesh::service(name = "a.Bank")]
trait After {
    async fn pay(&self, tags: Tags, to: String, from: String) -> String;
    #[oneway]
    async fn note(&mut self, to: String, from: String);
    async fn notes(&self) -> Vec<String>;
    async fn sum(&self, parts: Receiver<u32>, factor: u32, start: u32) -> u32;
    async fn greet(&self, name: Option<String>) -> String;
}

#[derive(Default)]
struct Bank(Vec<String>);

impl Before for Bank {
    async fn pay(&self, from: String, to: String, tags: Tags) -> String {
        format!("{from} to {to}: {tags:?}")
    }

    async fn note(&mut self, from: String, to: String) {
        self.0.push(format!("{from} to {to}"));
    }

    async fn notes(&self) -> Vec<String> {
        self.0.clone()
    }

    async fn sum(&self, start: u32, parts: Receiver<u32>, factor: u32) -> u32 {
        start + factor * parts.collect().await.unwrap().iter().sum::<u32>()
    }

    async fn greet(&self) -> String {
        "hello".to_owned()
    }
}

impl After for Bank {
    async fn pay(&self, tags: Tags, to: String, from: String) -> String {
        Before::pay(self, from, to, tags).await
    }

    async fn note(&mut self, to: String, from: String) {
        Before::note(self, from, to).await;
    }

    async fn notes(&self) -> Vec<String> {
        self.0.clone()
    }

    async fn sum(&self, parts: Receiver<u32>, factor: u32, start: u32) -> u32 {
        Before::sum(self, start, parts, factor).await
    }

    async fn greet(&self, name: Option<String>) -> String {
        format!("hello {name:?}")
    }
}

fn tags() -> Tags {
    Tags::from([("a".to_owned(), vec![(u128::MAX, vec![1, 200]), (0, Vec::new())])])
}

/// Builds a mesh whose `node-1` serves `After` if `after` is set, and `Before` otherwise.
async fn serving(after: bool) -> Mesh {
    // `furnish` configures each node's builder, and `site` identifies the node.
    let mesh = Mesh::builder().nodes(2).furnish(move |site, node| match (site.number(), after) {
        (0, _) => node,
        (_, false) => node.serve(BeforeServer::new(Bank::default)),
        (_, true) => node.serve(AfterServer::new(Bank::default)),
    });
    mesh.build().await
}

#[tokio::test(start_paused = true)]
async fn an_older_caller_works_with_reordered_parameters_and_a_new_option_is_none() {
    let mesh = serving(true).await;
    let bank = mesh.client::<BeforeClient>(0);
    let paid = bank.pay("ada", "bob", tags()).await;
    assert_eq!(paid, Ok(format!("ada to bob: {:?}", tags())));
    assert_eq!(bank.greet().await.unwrap(), "hello None");
    assert_eq!(bank.sum(1, Receiver::of([2, 3]), 10).await, Ok(51));
    for _ in 0..3 {
        bank.note("ada", "bob").await.unwrap();
    }
    assert_eq!(bank.notes().await.unwrap(), ["ada to bob"; 3]);
}

#[tokio::test(start_paused = true)]
async fn a_newer_caller_works_with_reordered_parameters_but_its_extra_option_is_rejected() {
    let mesh = serving(false).await;
    let bank = mesh.client::<AfterClient>(0);
    let paid = bank.pay(tags(), "bob", "ada").await;
    assert_eq!(paid, Ok(format!("ada to bob: {:?}", tags())));
    assert_eq!(bank.sum(Receiver::of([2, 3]), 10, 1).await, Ok(51));
    for _ in 0..3 {
        bank.note("bob", "ada").await.unwrap();
    }
    assert_eq!(bank.notes().await.unwrap(), ["ada to bob"; 3]);
    let refused = bank.greet(Some("ada".to_owned())).await.unwrap_err();
    assert_eq!((refused.outcome(), refused.reason()), (Outcome::NotExecuted, Reason::Incompatible));
}

#[tokio::test(start_paused = true)]
async fn a_local_caller_must_use_the_same_trait() {
    let mesh = serving(true).await;
    let bank = mesh.client::<BeforeClient>(1);
    for refused in [
        bank.pay("ada", "bob", tags()).await.unwrap_err(),
        bank.note("ada", "bob").await.unwrap_err(),
        bank.sum(1, Receiver::of([2, 3]), 10).await.unwrap_err(),
    ] {
        assert_eq!((refused.outcome(), refused.reason()), (Outcome::NotSent, Reason::Incompatible));
        assert!(refused.detail().contains("the trait that the node serves"), "{refused}");
    }
}
