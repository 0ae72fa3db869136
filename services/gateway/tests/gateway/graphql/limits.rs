//! Request limits apply by default, and are checked before anything runs.

use qmesh_gateway::Limits;
use serde_json::json;

use super::harness::Harness;

const EXHAUSTED: &str = "RESOURCE_EXHAUSTED";

fn repeated(count: usize, part: impl Fn(usize) -> String) -> String {
    (0..count).map(part).collect::<Vec<_>>().join(" ")
}

/// A query whose deepest field has this depth.
fn query_of_depth(depth: usize) -> String {
    let (opened, closed) = ("inner {".repeat(depth - 2), "}".repeat(depth - 2));
    format!("{{ testBoard_tree(texts: [], bytes: 0) {{ {opened} text {closed} }} }}")
}

/// A query with 32 calls, half of them in a fragment, plus the fields in `more`.
fn query_with_32_calls(more: &str) -> String {
    let direct = repeated(16, |number| format!("a{number}: testBoard_total"));
    let spread = repeated(16, |number| format!("b{number}: testOther_total"));
    format!("{{ {direct} ...Others {more} }} fragment Others on Query {{ {spread} }}")
}

#[tokio::test]
async fn a_request_at_the_limits_runs() {
    let harness = Harness::new().await;
    let selections = format!("{{ {} }}", "testBoard_total ".repeat(1000));
    let bytes = format!("{{ testBoard_total }}{}", " ".repeat((64 << 10) - 19));
    for query in
        [query_of_depth(12), query_with_32_calls("__typename a0: testBoard_total"), selections, bytes]
    {
        assert_eq!(harness.ask(&query).await.get("errors"), None);
    }
    assert_eq!(harness.internals.reads(), 1 + 32 + 1 + 1);
}

#[tokio::test]
async fn a_request_past_a_limit_runs_nothing() {
    let harness = Harness::new().await;
    let doubling =
        repeated(40, |number| format!("fragment F{number} on Query {{ ...F{0} ...F{0} }}", number + 1));
    let chain = repeated(1500, |number| format!("fragment F{number} on Query{{...F{}}}", number + 1));
    let nested = repeated(12, |number| {
        format!("fragment F{number} on TestBoard_Tree {{ inner {{ ...F{} }} }}", number + 1)
    });
    let values = format!(
        "fragment F on Query {{ testBoard_tree(bytes: 0, texts: [{}]) {{ text }} }}",
        "\"\" ".repeat(9000)
    );
    for (query, expected_text) in [
        (query_of_depth(13), "more than 12 levels"),
        (query_with_32_calls("testBoard_isLarge"), "more than 32 calls"),
        (query_with_32_calls("testBoard_isLarge @skip(if: true)"), "more than 32 calls"),
        (
            format!("subscription {{ live {}", query_with_32_calls("testBoard_isLarge }")),
            "more than 32 calls",
        ),
        (format!("{{ {} }}", repeated(17, |number| format!("a{number}: testBoard_total"))), "16 aliases"),
        (format!("{{ {} }}", "testBoard_total ".repeat(1001)), "more than 1000 fields"),
        (format!("{{ testBoard_total {} }}", "@a".repeat(1000)), "more than 1000 fields"),
        (
            format!("{{ ...F0 }} {doubling} fragment F40 on Query {{ testBoard_total }}"),
            "more than 1000 fields",
        ),
        (format!("{{ testBoard_total ...F0 }} {chain}"), "more than 48 levels"),
        (format!("{{ testBoard_tree(texts: [], bytes: 0) {{ ...F0 }} }} {nested}"), "more than 12 levels"),
        (format!("{{ {} }} {values}", "...F ".repeat(8)), "65536 values"),
        (
            format!("{{ {} }} fragment F on Query {} {{ services }}", "...F ".repeat(10), "@a".repeat(100)),
            "more than 1000 fields",
        ),
        (format!("{{ {} }}", format!("a({})", "b: 0 ".repeat(2100)).repeat(2)), "repeat fewer fields"),
        (format!("query {} {{ a(b: [{}]) }}", "a".repeat(20_000), "$v".repeat(4000)), "shorten the"),
        (
            format!(
                "query($v: {}) {{ testBoard_tree(bytes: 0, texts: [{}]) {{ text }} }}",
                "A".repeat(20_000),
                "$v".repeat(4000)
            ),
            "shorten the",
        ),
        (format!("{{ ... {{ a: {} {} }} }}", "x".repeat(60_000), "a ".repeat(950)), "repeat fewer fields"),
        (
            format!("{{ {} a {} {} }}", "... {".repeat(40), "a(b: 0)".repeat(900), "}".repeat(40)),
            "repeat fewer fields",
        ),
        (format!("{{ testBoard_total }}{}", " ".repeat(64 << 10)), "the limit is 65536"),
        (
            "{ testBoard_total __schema { types { fields { type { fields { name } } } } } }".to_owned(),
            "2 lists",
        ),
    ] {
        harness.assert_rejected(&query, json!({}), EXHAUSTED, expected_text).await;
    }
    let multiplying = format!(
        "query($t: String!) {{ testBoard_tree(bytes: 0, texts: [{}]) {{ text }} }}",
        "$t ".repeat(1000)
    );
    harness
        .assert_rejected(&multiplying, json!({"t": "x".repeat(10_000)}), EXHAUSTED, "the variables add")
        .await;
    assert_eq!(harness.internals.reads(), 0);
}

#[tokio::test]
async fn aliases_cannot_multiply_an_introspection() {
    let harness = Harness::new().await;
    let with_alias = |bytes| format!("{{ __schema {{ types {{ {}: name }} }} }}", "a".repeat(bytes));
    assert_eq!(harness.ask(&with_alias(128)).await.get("errors"), None);
    harness.assert_rejected(&with_alias(129), json!({}), EXHAUSTED, "more than 128 bytes").await;
    let multiplied = |schemas| {
        let schemas = repeated(schemas, |number| format!("s{number}: __schema {{ ...S }}"));
        let types = repeated(3, |number| format!("t{number}: types {{ name }}"));
        format!("{{ {schemas} }} fragment S on __Schema {{ {types} }}")
    };
    assert_eq!(harness.ask(&multiplied(4)).await.get("errors"), None);
    harness
        .assert_rejected(&multiplied(5), json!({}), EXHAUSTED, "introspection has more than 16 aliases")
        .await;
}

#[tokio::test]
async fn each_small_value_in_a_variable_counts_against_the_size_limit() {
    let harness = Harness::new().await;
    let sum = "mutation($v: [Int!]!) { testBoard_sum(items: $v) }";
    assert_eq!(harness.query_with(sum, json!({"v": vec![1; 1000]})).await["data"]["testBoard_sum"], 1000);
    harness.assert_rejected(sum, json!({"v": vec![0; 1 << 18]}), EXHAUSTED, "the variables add").await;
}

#[tokio::test]
async fn a_live_query_counts_as_a_stream_until_it_ends() {
    let mut limits = Limits::default();
    limits.streams = 1;
    let harness = Harness::with(|gateway| gateway.limits(limits)).await;
    let (mut client, live) = (harness.client().await, "subscription { live { testBoard_total } }");
    client.subscribe("a", live).await;
    client.next("a").await;
    client.subscribe("b", live).await;
    let refusal = client.error("b").await;
    assert_eq!(refusal["extensions"]["code"], "UNAVAILABLE", "{refusal}");
    assert_eq!(harness.internals.reads(), 1);
    client.send(json!({"type": "complete", "id": "a"})).await;
    client.assert_no_message().await;
    client.subscribe("b", live).await;
    client.next("b").await;
}

#[tokio::test]
async fn deep_nesting_does_not_overflow_the_stack() {
    let harness = Harness::new().await;
    for (start, step) in [("", "{a"), ("{a(b:", "["), ("{a(b:", "{c:"), ("query($a:", "["), ("{", "...{")] {
        let query = format!("{start}{}", step.repeat(16_000));
        harness.assert_rejected(&query, json!({}), EXHAUSTED, "more than 48 levels").await;
    }
    let after_unterminated_block = format!(r#"{{a(b:["""a" {}"#, "[".repeat(60_000));
    harness.assert_rejected(&after_unterminated_block, json!({}), "INVALID_ARGUMENT", "block string").await;
    let variables = format!(r#"{{"query":"{{ services }}","variables":{{"a":{}"#, "[".repeat(100_000));
    assert_eq!(harness.post(&[], &variables).await.status.as_u16(), 400);

    let deepest = format!("{}testBoard_total{}", "{ ... ".repeat(47) + "{", "}".repeat(48));
    assert_eq!(harness.ask(&deepest).await, json!({"data": {"testBoard_total": 0}}));
    let brackets = "[".repeat(100);
    let in_texts = format!(
        "# {brackets}\n{{ testBoard_tree(bytes: 0, texts: [\"\\\"{brackets}\", \"\"\"\"{brackets}\"\"\"]) {{ text }} }}"
    );
    assert_eq!(harness.ask(&in_texts).await.get("errors"), None);
}

#[tokio::test]
async fn aliases_cannot_multiply_a_result_past_the_response_size_limit() {
    let harness = Harness::new().await;
    let texts = repeated(16, |number| format!("t{number}: text"));
    let response = harness
        .ask(&format!("{{ testBoard_tree(texts: [], bytes: 1200000) {{ {texts} }} testBoard_total }}"))
        .await;
    assert_eq!(response["data"], json!({"testBoard_tree": null, "testBoard_total": 0}));
    assert_eq!(response["errors"][0]["extensions"], json!({"code": EXHAUSTED}));
}

#[tokio::test]
async fn the_limits_are_configurable_and_introspection_is_exempt_from_the_depth_limit() {
    let mut limits = Limits::default();
    (limits.graphql_depth, limits.graphql_calls) = (2, 1);
    let harness = Harness::with(|gateway| gateway.limits(limits)).await;
    harness.assert_rejected(&query_of_depth(3), json!({}), EXHAUSTED, "more than 2 levels").await;
    harness
        .assert_rejected("{ testBoard_total testOther_total }", json!({}), EXHAUSTED, "more than 1 calls")
        .await;
    let response =
        harness.ask("{ __schema { types { fields { args { type { ofType { name } } } } } } }").await;
    assert_eq!(response.get("errors"), None);
}

#[tokio::test]
async fn an_operation_may_have_a_long_name() {
    let query = format!("query {} {{ testBoard_total }}", "q".repeat(1000));
    assert_eq!(Harness::new().await.ask(&query).await.get("errors"), None);
}
