//! Bodies of any length, on one node and between two.

use axum::{Router, body::Body};
use bytes::Bytes;
use http::HeaderMap;
use http_body::Frame;
use http_body_util::BodyExt as _;
use qmesh::{Outcome, Reason};
use tokio::time::{Instant, sleep};

use crate::fixture::*;

#[tokio::test(start_paused = true)]
async fn bodies_arrive_whole_around_the_inline_limit_and_above_the_message_limit() {
    let mesh = serve(1, |_| web(echo())).await;
    for node in [CALLER, SERVER] {
        let client = client(&mesh, node);
        for length in [0, 1, INLINE - 1, INLINE, INLINE + 1, LONG, (4 << 20) + 1] {
            let data = pattern(length);
            let pieces = data.chunks(10_000).map(|piece| Frame::data(data.slice_ref(piece)));
            for body in [Body::from(data.clone()), frames(pieces.collect())] {
                assert!(fetch(&client, post(body)).await.unwrap() == data, "{length} bytes from {node}");
            }
        }
        let body = client.send(post(pattern(LONG))).await.unwrap().into_body();
        assert_eq!(body.bytes(LONG - 1).await.unwrap_err().reason(), Reason::TooLarge);
    }
    finish(mesh).await;
}

#[tokio::test(start_paused = true)]
async fn trailers_pass_both_ways_without_those_of_the_mesh() {
    let mesh = serve(1, |_| web(echo())).await;
    let fields = [("x-sum", "1"), ("x-sum", "2"), ("qmesh-caller", "node/admin")];
    let fields = fields.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
    let expected: HeaderMap = fields[..2].iter().cloned().collect();
    for length in [0, 10, INLINE, LONG] {
        let trailers = Frame::trailers(HeaderMap::from_iter(fields.clone()));
        let body = frames(vec![Frame::data(pattern(length)), Frame::data(Bytes::new()), trailers]);
        let response = client(&mesh, CALLER).send(post(body)).await.unwrap();
        let body = soon(response.into_body().collect()).await.unwrap();
        assert_eq!(body.trailers(), Some(&expected), "{length}");
        assert!(body.to_bytes() == pattern(length), "{length}");
    }
    finish(mesh).await;
}

#[tokio::test(start_paused = true)]
async fn a_stalled_reader_stops_the_writer_and_is_charged_to_the_budget() {
    let mut script = Scripted::start().await;
    for node in [CALLER, SERVER] {
        let (up, down) = Default::default();
        let (request, download) = script.exchange(node, post(endless(&up)), endless(&down)).await;
        for (taken, mut body) in [(up, request.into_body()), (down, Body::new(download))] {
            let mut read = 0;
            while read < LONG {
                read += next_data(&mut body).await.unwrap().len();
            }
            sleep(SECOND).await;
            let stalled_at = taken.get();
            sleep(SECOND).await;
            assert!(taken.get() == stalled_at && stalled_at < 4 << 20, "{stalled_at}, {}", taken.get());
            assert!(budget_used(&script.mesh) > 0);
            while read <= stalled_at {
                read += next_data(&mut body).await.unwrap().len();
            }
        }
    }
    finish(script.mesh).await;
}

#[tokio::test(start_paused = true)]
async fn a_download_outlasts_the_timeout_and_ends_with_its_reader() {
    let mut script = Scripted::start().await;
    for node in [CALLER, SERVER] {
        let (sender, body) = pipe();
        let (_, mut download) = script.exchange(node, get("/"), body).await;
        sleep(15 * SECOND).await;
        sender.send("late".into()).await.unwrap();
        assert_eq!(next_data(&mut download).await.unwrap(), "late");
        drop(download);
        soon(sender.closed()).await;
    }
    finish(script.mesh).await;
}

#[tokio::test(start_paused = true)]
async fn a_download_fails_if_its_source_or_its_node_does() {
    let mut script = Scripted::start().await;
    for (node, crashes) in [(SERVER, false), (CALLER, false), (CALLER, true)] {
        let (sender, body) = pipe();
        let (_, mut download) = script.exchange(node, get("/"), body).await;
        sender.send("start".into()).await.unwrap();
        assert_eq!(next_data(&mut download).await.unwrap(), "start");
        if crashes {
            script.mesh.crash(SERVER)
        } else {
            drop(sender)
        }
        assert_eq!(next_data(&mut download).await.unwrap_err().outcome(), Outcome::Unknown);
    }
    finish(script.mesh).await;
}

#[tokio::test(start_paused = true)]
async fn a_cut_upload_fails_at_both_ends() {
    let mut script = Scripted::start().await;
    for node in [CALLER, SERVER] {
        let client = client(&script.mesh, node);
        let (_, cut_at_once) = pipe();
        assert_eq!(fetch(&client, post(cut_at_once)).await.unwrap_err().outcome(), Outcome::NotSent);

        let (sender, body) = pipe();
        let (response, ()) = tokio::join!(fetch(&client, post(body)), async {
            let (mut request, mut respond) = script.accept().await;
            sender.send("start".into()).await.unwrap();
            assert_eq!(next_data(request.body_mut()).await.unwrap(), "start");
            drop(sender);
            next_data(request.body_mut()).await.unwrap_err();
            soon(respond.closed()).await;
        });
        assert_eq!(response.unwrap_err().outcome(), Outcome::Unknown);
    }
    finish(script.mesh).await;
}

#[tokio::test(start_paused = true)]
async fn an_upload_outlasts_the_timeout_while_the_server_reads_it() {
    let mesh = serve(1, |_| web(Router::new().fallback(async |whole: Bytes| whole))).await;
    for node in [CALLER, SERVER] {
        let ((sender, body), client) = (pipe(), client(&mesh, node));
        let (response, ()) = tokio::join!(fetch(&client, post(body)), async {
            for pause in [4, 4, 4, 15] {
                sleep(pause * SECOND).await;
                sender.send("a".into()).await.unwrap();
            }
            sender.finish();
        });
        assert_eq!(response.unwrap(), "aaaa");
    }
    finish(mesh).await;
}

#[tokio::test(start_paused = true)]
async fn an_upload_times_out_if_the_server_never_reads_it_or_stops() {
    let mut script = Scripted::start().await;
    for (node, reads) in [(CALLER, 0), (CALLER, 8), (SERVER, 0), (SERVER, 8)] {
        let (client, start) = (client(&script.mesh, node), Instant::now());
        let mut request = post(endless(&Counter::default()));
        request.headers_mut().insert("qmesh-timeout-ms", 2000.into());
        let (response, ()) = tokio::join!(fetch(&client, request), async {
            let (mut request, mut respond) = script.accept().await;
            for _ in 0..reads {
                next_data(request.body_mut()).await.unwrap();
            }
            soon(respond.closed()).await;
        });
        let failure = response.unwrap_err();
        assert_eq!((failure.outcome(), failure.reason()), (Outcome::Unknown, Reason::DeadlineExceeded));
        assert_eq!(start.elapsed().as_secs(), 2, "{reads} reads from {node}");
    }
    finish(script.mesh).await;
}
