//! Drains, rules, limits and injected faults, for requests whose bodies are streamed.

use axum::{Router, response::Response};
use qmesh::{Outcome, Reason};
use qmesh_http::problem;
use tokio::time::{Instant, sleep, timeout};

use crate::fixture::*;

#[tokio::test(start_paused = true)]
async fn a_drain_waits_for_a_download() {
    let (mut script, (sender, body)) = (Scripted::start().await, pipe());
    let (_, download) = script.exchange(CALLER, get("/"), body).await;
    let start = Instant::now();
    let ((), whole, ()) = tokio::join!(script.mesh.stop(SERVER), soon(download.bytes(LONG)), async {
        sleep(12 * SECOND).await;
        sender.send(pattern(LONG)).await.unwrap();
        sender.finish();
    });
    assert!(whole.unwrap() == pattern(LONG));
    assert!(start.elapsed() < 20 * SECOND, "the drain ends with the download");
    finish(script.mesh).await;
}

#[tokio::test(start_paused = true)]
async fn a_drain_cuts_a_download_at_its_time_limit() {
    let (mut script, (_sender, body)) = (Scripted::start().await, pipe());
    let (_, download) = script.exchange(CALLER, get("/"), body).await;
    let ((), whole) = tokio::join!(script.mesh.stop(SERVER), soon(download.bytes(LONG)));
    assert_eq!(whole.unwrap_err().reason(), Reason::Unavailable);
    finish(script.mesh).await;
}

#[tokio::test(start_paused = true)]
async fn long_bodies_that_start_during_a_drain_arrive() {
    let late_echo = async |body: axum::body::Body| {
        sleep(5 * SECOND).await;
        body
    };
    let mesh = serve(1, move |_| web(Router::new().fallback(late_echo))).await;
    let client = client(&mesh, CALLER);
    let (whole, ()) = tokio::join!(fetch(&client, post(pattern(LONG))), async {
        sleep(SECOND).await;
        mesh.stop(SERVER).await;
    });
    assert!(whole.unwrap() == pattern(LONG));
    finish(mesh).await;
}

#[tokio::test(start_paused = true)]
async fn a_new_rule_cuts_both_bodies_of_its_verb_only() {
    for node in [CALLER, SERVER] {
        let mut script = Scripted::start().await;
        let ((up, upload), (_down, download), (other, allowed)) = (pipe(), pipe(), pipe());
        let (mut request, download) = script.exchange(node, post(upload), download).await;
        let (_, allowed) = script.exchange(node, get("/"), allowed).await;
        up.send("start".into()).await.unwrap();
        assert_eq!(next_data(request.body_mut()).await.unwrap(), "start");

        apply(&script.mesh, r#"deny = [{ callers = "node/*", calls = "web/post" }]"#).await;
        next_data(&mut request.into_body()).await.unwrap_err();
        assert_eq!(soon(download.bytes(LONG)).await.unwrap_err().reason(), Reason::Refused);
        let refusal = fetch(&client(&script.mesh, node), post("")).await.unwrap_err();
        assert_eq!(problem(&refusal).status(), 403);
        let mut disguised = get("/");
        disguised.headers_mut().insert("x_http_method_override", "post".parse().unwrap());
        assert_eq!(
            fetch(&client(&script.mesh, node), disguised).await.unwrap_err().reason(),
            Reason::Refused
        );

        other.send("end".into()).await.unwrap();
        other.finish();
        assert_eq!(soon(allowed.bytes(LONG)).await.unwrap(), "end");
        finish(script.mesh).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_limit_counts_a_request_with_long_bodies_once() {
    let mesh = serve(1, |_| web(echo())).await;
    apply(&mesh, r#"limit = [{ callers = "node/*", calls = "web/*", per_instance = "1/s", burst = 3 }]"#)
        .await;
    let client = client(&mesh, CALLER);
    for _ in 0..3 {
        assert!(fetch(&client, post(pattern(LONG))).await.unwrap() == pattern(LONG));
    }
    let response = problem(&fetch(&client, post(pattern(LONG))).await.unwrap_err());
    assert_eq!(response.status(), 429);
    assert_eq!(response.headers()["qmesh-outcome"], "not_executed");
    assert_eq!(response.headers()["retry-after"], "1");
    finish(mesh).await;
}

#[tokio::test(start_paused = true)]
async fn the_body_of_a_lost_response_expires() {
    let (mut script, (sender, body)) = (Scripted::start().await, pipe());
    let fault =
        r#"callers = "node/node-0", calls = "web/get", percent = 100, outcome = "unknown", for = "1h""#;
    apply(&script.mesh, &format!("fault = [{{ {fault} }}]")).await;
    let client = client(&script.mesh, CALLER);
    let (response, ()) = tokio::join!(fetch(&client, get("/")), async {
        script.accept().await.1.send(Response::new(body)).unwrap();
    });
    assert_eq!(response.unwrap_err().outcome(), Outcome::Unknown);
    timeout(11 * SECOND, sender.closed()).await.unwrap();
    finish(script.mesh).await;
}
