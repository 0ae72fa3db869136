//! The workflow scenarios of `test_workflows.py` in Rust. `scenarios.py` and `scenarios.ts` have the same ones.

use std::{
    env,
    fs::{self, File},
    future::ready,
    io::{self, Write as _},
    path::PathBuf,
    process::{self, Command},
    sync::atomic::{AtomicU32, Ordering::Relaxed},
    time::Duration,
};

use qmesh::{Backoff, NodeBuilder, prelude::*};
use qmesh_store::Configured;
use qmesh_workflows::{Attempt, Flow, Stop, Workflow};

const SCENARIO: Workflow<String, String> = Workflow::new("rust_worker.Scenario");
const DAY: Duration = Duration::from_hours(24);
const PAUSE: Duration = Duration::from_millis(50);

#[qmesh::service(name = "rust_worker.Ledger")]
trait Ledger {
    async fn add(&mut self, cx: &Context, line: String) -> usize;
    async fn lines(&self) -> Vec<String>;
}

impl Ledger for Vec<String> {
    async fn add(&mut self, cx: &Context, line: String) -> usize {
        reach(cx.key(), &format!("turn {line}"));
        self.push(line);
        self.len()
    }

    async fn lines(&self) -> Self {
        self.clone()
    }
}

pub(crate) fn serve(node: NodeBuilder) -> NodeBuilder {
    let ledger = LedgerServer::per_key(|_| Vec::<String>::new()).durable(Configured);
    node.serve(ledger).serve(SCENARIO.server(scenario).version(2).durable(Configured))
}

fn file(name: &str) -> PathBuf {
    PathBuf::from(env::var_os("SCENARIOS_FOLDER").expect("the test sets it")).join(name)
}

/// Kills this process, if no process has come to this point before, and it is the turn of this point.
fn reach(run: &str, point: &str) {
    let reach = || {
        let every = env::var("KILL_EVERY").ok().and_then(|it| it.parse().ok()).expect("the test sets it");
        let is_new =
            File::create_new(file("points").join(format!("{run} {point}").replace('/', "_"))).is_ok();
        if is_new && fs::read_dir(file("points"))?.count().is_multiple_of(every) {
            Command::new("sh").args(["-c", &format!("kill -KILL {}", process::id())]).status()?;
        }
        io::Result::Ok(())
    };
    reach().expect("the test has made the folder");
}

fn event<T>(flow: &Flow, point: &str, outcome: T) -> T {
    reach(&flow.id(), point);
    outcome
}

fn effect(run: &str, what: &str, attempt: &Attempt) -> Result<String, Stop> {
    let mut effects = File::options().append(true).create(true).open(file("effects"))?;
    effects.write_all(format!("{run}\t{what}\t{attempt}\n").as_bytes())?;
    reach(run, &format!("effect {what}"));
    match what {
        "decline" if !file(&format!("{run} repaired").replace('/', "_")).exists() => {
            Err(Stop::permanent("declined"))
        }
        "flaky" if attempt.number < 3 => Err("not yet".into()),
        _ => Ok(what.to_owned()),
    }
}

async fn step(flow: &mut Flow, what: &str) -> Result<String, Stop> {
    let run = flow.id();
    let step = flow.step("effect", |attempt| ready(effect(&run, what, &attempt))).arguments(what);
    let outcome = step.backoff(Backoff::constant(Duration::from_millis(10))).await;
    event(flow, what, outcome)
}

async fn book(flow: &mut Flow, line: &str, undone_by: Option<&str>) -> Result<usize, Stop> {
    let ledger = flow.client::<LedgerClient>().by_key(flow.id().split('/').next().unwrap_or_default());
    let outcome = flow.call("book", ledger.add(line)).await;
    let count = event(flow, line, outcome)?;
    if let Some(line) = undone_by {
        flow.undo("unbook", ledger.add(line));
    }
    Ok(count)
}

async fn approval(flow: &mut Flow, within: Duration) -> Result<String, Stop> {
    let outcome = flow.signal("approval").within(within).await;
    event(flow, "approval", outcome)
}

async fn child(flow: &mut Flow, name: &str, scenario: &str) -> Result<String, Stop> {
    let outcome = flow.child(name, SCENARIO, &scenario.to_owned()).await;
    event(flow, name, outcome)
}

async fn sequence(flow: &mut Flow) -> Result<String, Stop> {
    let first = step(flow, "a").await?;
    let count = book(flow, "booked", None).await?;
    let began = flow.now("began").await;
    reach(&flow.id(), "began");
    flow.sleep("pause", PAUSE).await?;
    reach(&flow.id(), "pause");
    let ended = flow.now("ended").await;
    reach(&flow.id(), "ended");
    assert!(ended.duration_since(began)? >= PAUSE);
    Ok(format!("{first} {count} {}", step(flow, "b").await?))
}

async fn shared(flow: &mut Flow) -> Result<String, Stop> {
    async fn take(flow: &mut Flow, name: &str, ms: u64, seats: &AtomicU32) -> Result<String, Stop> {
        flow.sleep(name, Duration::from_millis(ms)).await?;
        reach(&flow.id(), name);
        step(flow, &format!("{name} {}", seats.fetch_add(1, Relaxed) + 1)).await
    }
    let seats = &AtomicU32::new(0);
    let slow = async |flow: &mut Flow| take(flow, "slow", 500, seats).await;
    let fast = async |flow: &mut Flow| take(flow, "fast", 10, seats).await;
    let (slow, fast) = flow.join("both", slow, fast).await?;
    step(flow, "confirm").await?;
    Ok(format!("{slow}, {fast}"))
}

async fn race(flow: &mut Flow) -> Result<String, Stop> {
    let approved = async |flow: &mut Flow| approval(flow, 2 * DAY).await;
    let deadline = async |flow: &mut Flow| flow.sleep("deadline", DAY).await.map(|()| "late".to_owned());
    let winner = flow.race("decision", approved, deadline).await?;
    step(flow, &winner).await
}

async fn saga(flow: &mut Flow) -> Result<String, Stop> {
    book(flow, "reserve", Some("release")).await?;
    let run = flow.id();
    flow.undo_step("refund", move |attempt| ready(effect(&run, "refund", &attempt).map(drop)));
    step(flow, "decline").await
}

async fn children(flow: &mut Flow) -> Result<String, Stop> {
    let left = async |flow: &mut Flow| child(flow, "left", "leaf").await;
    let right = async |flow: &mut Flow| child(flow, "right", "leaf").await;
    flow.join("both", left, right).await.map(|(left, right)| format!("{left} {right}"))
}

async fn scenario(flow: &mut Flow, name: String) -> Result<String, Stop> {
    reach(&flow.id(), &format!("start {name}"));
    match &*name {
        "sequence" => sequence(flow).await,
        "shared" => shared(flow).await,
        "race" => race(flow).await,
        "timeout" => match approval(flow, PAUSE).await {
            Err(stop) if stop.is_timeout() => step(flow, "late").await,
            outcome => outcome,
        },
        "saga" => saga(flow).await,
        "children" => children(flow).await,
        "leaf" => {
            book(flow, "leaf", None).await?;
            step(flow, "leaf done").await
        }
        "cancelled" => {
            book(flow, "reserve", Some("release")).await?;
            approval(flow, DAY).await
        }
        "retries" => step(flow, "flaky").await,
        "versions" => {
            let what =
                if flow.patched("change") { format!("new {}", flow.version()) } else { "old".to_owned() };
            step(flow, &what).await?;
            flow.restart(&"leaf".to_owned())
        }
        "resumed" => {
            book(flow, "parent", None).await?;
            child(flow, "child", "fragile").await
        }
        "fragile" => {
            book(flow, "child", None).await?;
            step(flow, "decline").await
        }
        _ => Err(Stop::permanent(format_args!("there is no scenario {name:?}"))),
    }
}
