//! Values and names that a run cannot store. They block the run or fail the request, and say why.

use std::future::ready;

use qmesh::{Code, Codec, raw::RawRequest};
use qmesh_workflows::{Flow, RunStatus, Stop, Workflow, testing::replay};
use serde::{Deserialize, Serialize, Serializer, ser::Error as _};
use serde_json::{Value, json};

use crate::fixture::{MAIN, Site, blocked, code, end, ledger, refused, simulate, until};

/// More than any value of a run may have.
const TOO_MANY_BYTES: usize = 600 << 10;

#[derive(Deserialize)]
struct Unencodable;

impl Serialize for Unencodable {
    fn serialize<S: Serializer>(&self, _: S) -> Result<S::Ok, S::Error> {
        Err(S::Error::custom("it has no encoding"))
    }
}

/// Reserves something, and then makes the mistake that its id names.
async fn mistaken(flow: &mut Flow, _: u32) -> Result<String, Stop> {
    flow.call("reserve", ledger(flow).add("reserve")).await?;
    flow.undo("release", ledger(flow).add("release"));
    let large = || "x".repeat(TOO_MANY_BYTES);
    let succeed = |_| ready(Ok::<_, Stop>(()));
    match flow.id().as_str() {
        "progress" => flow.set_progress(&large()),
        "nesting" => flow.set_progress(&(0..200).fold(Value::Null, |inner, _| json!([inner]))),
        "restart" => return flow.restart(&Unencodable),
        "name" => flow.step("", succeed).await?,
        "arguments" => flow.step("send", succeed).arguments(&Unencodable).await?,
        "result" => drop(flow.step("fetch", |_| ready(Ok::<_, Stop>(large()))).await?),
        "call" => drop(flow.call("send", ledger(flow).add(large())).await?),
        "item" => drop(flow.each("items", [Unencodable], async |_, _| Ok(())).await?),
        "child" => {
            let child = Workflow::<Unencodable, ()>::new("test.Child");
            flow.child("part", child, &Unencodable).await?;
        }
        _ => {}
    }
    flow.signal("go").await
}

#[test]
fn what_cannot_be_stored_blocks_its_run_which_can_still_be_cancelled() {
    simulate(async || {
        let site = Site::of(|| MAIN.server(mistaken)).await;
        for (id, message) in [
            ("progress", "the progress cannot be stored"),
            ("nesting", "levels deep"),
            ("restart", "the input of the restart cannot be stored"),
            ("name", "a name must have 1 to"),
            ("arguments", "the arguments of step `send` cannot be encoded"),
            ("result", "its result cannot be stored"),
            ("call", "store it elsewhere, and pass its key"),
            ("item", "an item of `items` cannot be encoded"),
            ("child", "child `part` cannot be stored"),
        ] {
            let run = site.start(id, 0).await;
            blocked(&run, message).await;
            run.cancel().await.unwrap();
            assert_eq!(end(&run).await, "error: the run was cancelled", "{id}");
            assert_eq!(site.lines(id).await, ["reserve", "release"], "{id}");
        }
    });
}

#[test]
fn an_invalid_request_leaves_the_run_as_it_is() {
    simulate(async || {
        let site = Site::of(|| MAIN.server(mistaken)).await;
        let run = site.start("a", 0).await;
        until(&run, RunStatus::Waiting).await;
        refused(run.signal("", &()).await, "the name of the signal");
        refused(run.signal("go", &"x".repeat(TOO_MANY_BYTES)).await, "store it elsewhere");
        for id in ["@limit/a", "@schedule/a"] {
            assert_eq!(code(MAIN.start(site.caller(), id, &0).await), Some(Code::InvalidArgument), "{id}");
        }
        run.signal("go", &"done".to_owned()).await.unwrap();
        assert_eq!(end(&run).await, "done");
    });
}

/// The companion would make the call with the rights of its own node.
#[test]
fn a_node_cannot_act_on_a_run_through_the_operators_service() {
    simulate(async || {
        let site = Site::of(|| MAIN.server(mistaken)).await;
        let run = site.start("a", 0).await;
        until(&run, RunStatus::Waiting).await;
        for (method, arguments) in [
            ("signal", r#"{"id":"a","name":"go","value":"forged"}"#),
            ("cancel", r#"{"id":"a"}"#),
            ("terminate", r#"{"id":"a"}"#),
            ("skip", r#"{"id":"a"}"#),
            ("retry", r#"{"id":"a"}"#),
            ("resume", r#"{"id":"a"}"#),
        ] {
            let request =
                RawRequest { method: method.into(), arguments: arguments.into(), ..RawRequest::default() };
            let answer = site.caller().raw_client("workflow.test.Main", Codec::Json).call(request).await;
            let error = format!("{:?}", answer.unwrap_err());
            assert!(error.contains("a node calls test.Main itself"), "{method}: {error}");
        }
        assert_eq!(run.status().await.unwrap().status, RunStatus::Waiting);
    });
}

#[test]
fn an_export_of_a_later_format_is_not_replayed() {
    simulate(async || {
        let site = Site::of(|| MAIN.server(mistaken)).await;
        until(&site.start("a", 0).await, RunStatus::Waiting).await;
        let mut export: Value = serde_json::from_str(&site.export("a").await).unwrap();
        export["format"] = 99.into();
        let error = replay(MAIN.server(mistaken), &export.to_string()).await.unwrap_err().to_string();
        assert!(error.contains("a later version of qmesh"), "{error}");
    });
}
