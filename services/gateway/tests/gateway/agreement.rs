//! All protocols agree on which values they accept, what those values mean, and which mistakes they reject.

pub(crate) mod clients;
mod gob;
mod values;

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;
use proptest::{
    strategy::{Strategy, ValueTree as _},
    test_runner::{Config, RngAlgorithm, TestRng, TestRunner},
};
use prost_reflect::DynamicMessage;
use qmesh::{description::Description, prelude::*};
use qmesh_schema::{Contract, Lock};
use serde_json::json;

use self::{
    clients::{Clients, Protocol},
    values::{MISTAKES, Mistake, Value, fold},
};
use crate::{
    fixture::{Fixture, open_gateway},
    protos::Echo,
};

/// The number of random values. Each goes through every protocol to both contracts.
const CASES: usize = 24;

/// The counterpart of `protos/mirror.proto`.
#[qmesh::service(name = "rust.Mirror")]
trait Mirror {
    async fn echo(&mut self, sample: Sample) -> Envelope;
}

#[derive(Serialize, Deserialize, Describe)]
struct Envelope {
    sample: Sample,
}

#[derive(Serialize, Deserialize, Describe)]
struct Sample {
    full_name: String,
    small: i32,
    signed: i64,
    unsigned: u64,
    ratio: f64,
    flag: bool,
    colours: Vec<Colour>,
    stock: BTreeMap<String, i32>,
    main_part: Part,
    parts: Vec<Part>,
}

#[derive(Serialize, Deserialize, Describe)]
struct Part {
    owner_id: Option<String>,
    colour: Colour,
    blob: Bytes,
    count: i32,
}

#[derive(Serialize, Deserialize, Describe)]
enum Colour {
    Green,
    DarkRed,
}

/// Records the requests, as JSON.
#[derive(Clone, Default)]
struct Recorder(Arc<Mutex<Vec<serde_json::Value>>>);

struct Harness {
    clients: Clients,
    contracts: [Contract; 2],
    rust: Recorder,
    proto: Echo,
}

impl Mirror for Recorder {
    async fn echo(&mut self, sample: Sample) -> Envelope {
        self.0.lock().push(json!({ "sample": sample }));
        Envelope { sample }
    }
}

impl Harness {
    async fn start() -> Self {
        let (rust, proto) = (Recorder::default(), Echo::new("mirror.proto", "proto.Mirror"));
        let recorder = rust.clone();
        let serve = |node| proto.serve(node).serve(MirrorServer::new(move || recorder.clone()));
        let clients =
            Box::pin(Clients::connect(Fixture::start(open_gateway(), serve).await, open_gateway())).await;
        let contracts = [Description::of::<MirrorContract>(), proto.description.clone()]
            .map(|description| Contract::new(description, &Lock::default()).unwrap());
        Self { clients, contracts, rust, proto }
    }

    /// Each protocol with the index of each contract that it can call.
    fn pairs() -> impl Iterator<Item = (Protocol, usize)> {
        let pairs = Protocol::ALL.into_iter().flat_map(|protocol| [(protocol, 0), (protocol, 1)]);
        pairs.filter(|pair| *pair != (Protocol::Route, 0))
    }

    /// Takes the requests that the services have received.
    fn received(&self) -> Vec<serde_json::Value> {
        let message = self.proto.descriptor.methods().next().unwrap().input();
        let decode = |bytes: Bytes| json!(DynamicMessage::decode(message.clone(), bytes).unwrap());
        self.rust.0.lock().drain(..).chain(self.proto.requests.lock().drain(..).map(decode)).collect()
    }

    /// Describes how a protocol deviates from echoing `sent` as `meant`, if it does.
    async fn check_echo(&mut self, pair: (Protocol, usize), sent: &Value, meant: &Value) -> Option<String> {
        let response = self.clients.echo(pair.0, &self.contracts[pair.1], sent).await;
        let (received, meant) = (self.received(), Value::Record(vec![("sample", meant.clone())]));
        let agrees = response.as_ref().is_ok_and(|response| meant.is_in(response))
            && matches!(&received[..], [only] if meant.is_in(only));
        (!agrees)
            .then(|| format!("{pair:?}\n  sent {sent:?}\n  received {received:?}\n  returned {response:?}"))
    }

    /// Describes how a protocol deviates from rejecting a mistake, if it does.
    async fn check_rejection(
        &mut self,
        pair: (Protocol, usize),
        sent: &Value,
        mistake: &Mistake,
    ) -> Option<String> {
        let response = self.clients.echo(pair.0, &self.contracts[pair.1], sent).await;
        let names_it = |text: &String| mistake.words().all(|word| fold(text).contains(&fold(word)));
        let agrees = self.received().is_empty() && response.as_ref().is_err_and(names_it);
        (!agrees).then(|| format!("{pair:?} with {mistake:?}: {:.300}", json!(response).to_string()))
    }
}

fn seeded<S: Strategy>(strategy: S, count: usize) -> Vec<S::Value> {
    let rng = TestRng::from_seed(RngAlgorithm::ChaCha, &[7; 32]);
    let mut runner = TestRunner::new_with_rng(Config::default(), rng);
    (0..count).map(|_| strategy.new_tree(&mut runner).unwrap().current()).collect()
}

#[tokio::test]
async fn every_protocol_delivers_and_returns_the_same_values() {
    let mut harness = Box::pin(Harness::start()).await;
    for sample in seeded(values::sample(0), CASES) {
        let mut deviations = Vec::new();
        for pair in Harness::pairs() {
            deviations.extend(Box::pin(harness.check_echo(pair, &sample, &sample)).await);
        }
        assert!(deviations.is_empty(), "{}", deviations.join("\n"));
    }
}

#[tokio::test]
async fn every_protocol_rejects_the_same_mistakes() {
    let (mut harness, mut deviations) = (Box::pin(Harness::start()).await, Vec::new());
    for (mistake, sample) in MISTAKES.iter().zip(seeded(values::sample(1), MISTAKES.len())) {
        let wrong = mistake.apply(&sample);
        // Binary Protobuf has neither names nor a choice of types, so it cannot express these mistakes.
        for pair in Harness::pairs().filter(|(protocol, _)| *protocol != Protocol::Grpc) {
            deviations.extend(match (pair.0, mistake) {
                // Go's field names cannot follow the contract's spelling, so they match without case and `_`.
                (Protocol::GopherPipe, Mistake::Key(_, key)) if !key.contains('-') => {
                    Box::pin(harness.check_echo(pair, &wrong, &sample)).await
                }
                // A Go field cannot have a dash.
                (Protocol::GopherPipe, Mistake::Key(..)) => None,
                _ => Box::pin(harness.check_rejection(pair, &wrong, mistake)).await,
            });
        }
    }
    assert!(deviations.is_empty(), "{}", deviations.join("\n"));
}
