//! Uploads that block a service's other calls.

use std::time::Duration;

use bytes::Bytes;
use http::{Request, StatusCode};
use http_body::Frame;
use http_body_util::StreamBody;
use qmesh::prelude::*;
use qmesh_gateway::Limits;
use tokio::time::sleep;

use crate::fixture::{Fixture, FullResponse, open_gateway, post};

const SHORT: Duration = Duration::from_millis(300);

#[qmesh::service(name = "tests.Tally")]
pub(crate) trait Tally {
    async fn add(&mut self, numbers: Receiver<u32>) -> u32;
    async fn peek(&self, numbers: Receiver<u32>) -> u32;
    async fn echo(&mut self, numbers: Receiver<u32>) -> Receiver<u32>;
    async fn touch(&mut self);
}

#[qmesh::service(name = "tests.Adder")]
pub(crate) trait Adder {
    async fn add(&self, numbers: Receiver<u32>) -> u32;
}

struct Sums;

async fn sum(mut numbers: Receiver<u32>) -> u32 {
    let mut sum = 0;
    while let Ok(Some(number)) = numbers.recv().await {
        sum += number;
    }
    sum
}

impl Tally for Sums {
    async fn add(&mut self, numbers: Receiver<u32>) -> u32 {
        sum(numbers).await
    }

    async fn peek(&self, numbers: Receiver<u32>) -> u32 {
        sum(numbers).await
    }

    async fn echo(&mut self, numbers: Receiver<u32>) -> Receiver<u32> {
        numbers
    }

    async fn touch(&mut self) {}
}

impl Adder for Sums {
    async fn add(&self, numbers: Receiver<u32>) -> u32 {
        sum(numbers).await
    }
}

async fn start(change: impl FnOnce(&mut Limits)) -> Fixture {
    let mut limits = Limits::default();
    change(&mut limits);
    let serve =
        |node: qmesh::NodeBuilder| node.serve(TallyServer::new(|| Sums)).serve(AdderServer::new(|| Sums));
    Fixture::start(open_gateway().limits(limits), serve).await
}

fn upload(path: &str, lines: Receiver<Frame<Bytes>>) -> Request<StreamBody<Receiver<Frame<Bytes>>>> {
    post(path, &[("content-type", "application/jsonl")], StreamBody::new(lines))
}

/// Asserts that an endless upload fails for `reason` and unblocks the service.
async fn assert_upload_fails(mesh: &Fixture, reason: &str) {
    for path in ["/tests.Tally/Add", "/tests.Tally/Peek"] {
        let (sender, lines) = qmesh::stream(1);
        sender.send(Frame::data(Bytes::from("1\n"))).await.unwrap();
        let problem = FullResponse::read(mesh.http2(upload(path, lines)).await).await.json();
        assert_eq!([&problem["reason"], &problem["outcome"]], [reason, "unknown"], "{path}");
        assert_eq!(mesh.post("/tests.Tally/Touch", "{}").await.status, StatusCode::OK);
    }
}

#[tokio::test]
async fn an_idle_upload_is_aborted() {
    assert_upload_fails(&start(|limits| limits.idle_time = SHORT).await, "idle").await;
}

#[tokio::test]
async fn an_upload_is_aborted_at_the_call_time_limit() {
    assert_upload_fails(&start(|limits| limits.call_time = SHORT).await, "deadline_exceeded").await;
}

#[tokio::test]
async fn an_upload_to_the_gateways_own_node_also_times_out() {
    let mut limits = Limits::default();
    limits.call_time = SHORT;
    let front = |node: qmesh::NodeBuilder| node.serve(TallyServer::new(|| Sums));
    let mesh = Fixture::start_with(open_gateway().limits(limits), front, |back| back).await;
    assert_upload_fails(&mesh, "deadline_exceeded").await;
}

#[tokio::test]
async fn an_upload_that_blocks_no_other_call_may_be_idle() {
    let mesh = start(|limits| limits.idle_time = 3 * SHORT).await;
    let upload_after_delay = async |path| {
        let (sender, lines) = qmesh::stream(1);
        let send = async move {
            sleep(8 * SHORT).await;
            sender.send(Frame::data(Bytes::from("7\n"))).await.unwrap();
            sender.finish();
        };
        let read = async { FullResponse::read(mesh.http2(upload(path, lines)).await).await };
        tokio::join!(read, send).0
    };
    let (added, echoed) = tokio::join!(
        Box::pin(upload_after_delay("/tests.Adder/Add")),
        Box::pin(upload_after_delay("/tests.Tally/Echo"))
    );
    assert_eq!([added.text(), echoed.text()], ["7", "{\"item\":7}\n{\"end\":true}\n"]);
}
