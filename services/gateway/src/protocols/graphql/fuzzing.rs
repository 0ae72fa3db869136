//! Fuzz targets for GraphQL parsing and cost analysis.

use std::{collections::BTreeMap, sync::LazyLock};

use bytes::Bytes;
use futures_util::FutureExt;
use qmesh::{Describe, Receiver, description::Description};
use qmesh_ingress::budget::Budget;
use qmesh_schema::{Contract, Form, Lock, Part, graphql::Schema};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    checker::Checker,
    cost,
    error::Refusal,
    input::Input,
    output,
    parameters::Parameters,
    plan::PlannedField,
    prepared::{self, Prepared},
    protocol::{Event, ProtocolState, Step},
    web::Media,
};
use crate::dispatch::limits::Limits;

#[derive(Serialize, Deserialize, Describe)]
struct Tree {
    id: u64,
    kind: Option<Kind>,
    sizes: BTreeMap<i32, (f64, bool)>,
    children: Vec<Self>,
    any: Value,
}

#[derive(Serialize, Deserialize, Describe)]
enum Kind {
    Leaf,
    Named(Option<String>),
    Branch { count: i32 },
}

/// Each method echoes its argument.
#[qmesh::service(name = "t")]
trait Trees {
    async fn get(&self, tree: Tree) -> Tree;
    async fn put(&mut self, tree: Tree) -> Tree;
    async fn follow(&self, tree: Tree) -> Receiver<Tree>;
}

static TREES: LazyLock<(Contract, Schema, Checker)> = LazyLock::new(|| {
    let contract =
        Contract::new(Description::of::<TreesContract>(), &Lock::default()).expect("the contract is valid");
    let schema = Schema::new(&[&contract], |_, _| true);
    let checker = Checker::new(&schema).expect("the schema is valid");
    (contract, schema, checker)
});

/// The input is a document, a zero byte and variables. Checks that no plan exceeds its counted cost, that the
/// contract accepts all arguments that GraphQL accepts, and that they round-trip without errors.
pub fn gateway_graphql_document(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let (document, variables) = text.split_once('\0').unwrap_or((&text, "{}"));
    let _refused = run_document(document, variables);
}

fn run_document(document: &str, variables: &str) -> Result<(), Refusal> {
    let (contract, schema, checker) = &*TREES;
    let limits = Limits { graphql_calls: 3, graphql_depth: 5, graphql_selections: 100, ..Limits::default() };
    let costed = cost::parse(document, &limits)?;
    let selections = costed.selections;
    let prepared = Prepared::new(costed, None, schema, checker)
        .now_or_never()
        .expect("validation completes without waiting")?;
    let values = prepared.variables.bind(serde_json::from_str(variables).unwrap_or_default(), schema)?;
    let plan = prepared.plan(&values, schema)?;
    // The parts are the top-level fields, which map to calls.
    let parts = prepared::parts(&plan, schema);
    assert!(size(&plan) <= selections && selections <= limits.graphql_selections);
    assert!(depth(parts) <= limits.graphql_depth);

    let calls =
        parts.iter().filter(|part| part.field(schema).is_some_and(|field| !field.arguments.is_empty()));
    assert!(calls.clone().count() <= limits.graphql_calls);
    for call in calls {
        let json = Input { schema, variables: &values }.arguments(call)?.json;
        // Skip arguments that exceed JSON's depth limit, for which the call would be rejected.
        let Ok(arguments) = serde_json::from_slice::<Value>(&json) else { continue };
        contract
            .to_mesh(&contract.methods()[0], Part::Arguments, Form::Json, json)
            .expect("the contract accepts the arguments");
        let result = Ok(Bytes::from(arguments["tree"].to_string()));
        let response = output::response(schema, None, std::slice::from_ref(call), &[result]);
        let response: BTreeMap<String, serde::de::IgnoredAny> =
            serde_json::from_slice(&response).expect("JSON");
        assert!(response.keys().eq(["data"]));
    }
    Ok(())
}

fn size(plan: &[PlannedField]) -> usize {
    plan.iter().map(|selected| 1 + size(&selected.children)).sum()
}

fn depth(plan: &[PlannedField]) -> usize {
    plan.iter().map(|selected| 1 + depth(&selected.children)).max().unwrap_or(0)
}

/// The same input is parsed as an `Accept` header, as a URL query and as a JSON body. Checks that a parsed
/// document is unchanged after a round trip through a URL.
///
/// # Panics
/// The query parsed from a URL differs from the original.
pub fn gateway_graphql_request(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    if Media::accepted([&*text].into_iter()) == Some(Media::GraphQlResponse) {
        assert!(text.to_ascii_lowercase().contains("application/graphql-response+json"));
    }
    let account = Budget::new(1 << 30).account(());
    for parameters in
        [Parameters::from_url(&text, &account), Parameters::from_json(bytes, &account)].into_iter().flatten()
    {
        let url =
            form_urlencoded::Serializer::new(String::new()).append_pair("query", &parameters.query).finish();
        let again = Parameters::from_url(&url, &account).map(|again| again.query).unwrap_or_default();
        assert_eq!(again, parameters.query);
    }
}

/// The input is client messages, one per line. Checks that nothing starts before authentication, that
/// operation ids are unique, and that the server sends only JSON.
///
/// # Panics
/// One of these rules is broken.
pub fn gateway_graphql_socket(bytes: &[u8]) {
    let operations_max = 4;
    let mut protocol_state = ProtocolState::new(move |running| running < operations_max);
    let mut admissions = 0;
    let mut running = BTreeMap::new();
    let check =
        |text: String| assert!(serde_json::from_str::<Value>(&text).expect("JSON")["type"].is_string());
    let account = Budget::new(1 << 30).account(());
    for line in String::from_utf8_lossy(bytes).lines() {
        match protocol_state.receive(line, &account) {
            Err(_close) => return,
            Ok(Step::Nothing) => {}
            Ok(Step::Send(text)) => check(text),
            Ok(Step::Admit { .. }) => admissions += 1,
            Ok(Step::Start { id, stop, .. }) => {
                assert_eq!(admissions, 1);
                check(protocol_state.encode_event(&id, Event::Next(b"{}".to_vec())));
                assert!(running.insert(id, stop.handle()).is_none_or(|earlier| earlier.is_aborted()));
            }
        }
        assert!(running.values().filter(|handle| !handle.is_aborted()).count() <= operations_max);
    }
}
