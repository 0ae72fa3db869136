//! A service that returns the values that it gets. Each method first forwards along `route`, a list of services
//! with the same contract.

use std::collections::BTreeMap;

use bytes::Bytes;
use qmesh::{Code, Status, prelude::*};
use tokio::sync::{Mutex, mpsc};

use crate::status;

#[qmesh::service(name = "languages.Rust")]
pub(crate) trait Values {
    async fn echo(&self, cx: &Context, route: Vec<String>, sample: Sample) -> Result<Sample, Status>;

    /// Returns the scalars and keys as text, which shows a mistake that decoding and encoding share.
    async fn spell(&self, cx: &Context, route: Vec<String>, sample: Sample) -> Result<Vec<String>, Status>;

    async fn repeat(
        &self,
        cx: &Context,
        route: Vec<String>,
        samples: Receiver<Sample>,
    ) -> Result<Receiver<Sample>, Status>;

    async fn repeat_reals(
        &self,
        cx: &Context,
        route: Vec<String>,
        reals: Receiver<f64>,
    ) -> Result<Receiver<f64>, Status>;

    #[oneway]
    async fn note(&self, cx: &Context, route: Vec<String>, sample: Sample);

    /// Waits for the next sample whose route has ended here.
    async fn noted(&self) -> Sample;

    async fn fail(&self, cx: &Context, route: Vec<String>, code: u32, message: String) -> Result<(), Status>;
}

#[derive(Serialize, Deserialize, Describe)]
pub(crate) struct Sample {
    int32: i32,
    uint32: u32,
    int64: i64,
    uint64: u64,
    real: f64,
    flag: bool,
    text: String,
    data: Bytes,
    maybe: Option<i64>,
    reals: Vec<Option<f64>>,
    by_name: BTreeMap<String, i64>,
    by_number: BTreeMap<i64, String>,
    pair: (i32, String),
    color: Color,
    shapes: Vec<Shape>,
    tree: Tree,
    #[schemars(extend("format" = "date"))]
    day: String,
    #[schemars(extend("format" = "date-time"))]
    instant: String,
}

#[derive(Serialize, Deserialize, Describe)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Color {
    Red,
    DarkGreen,
}

#[derive(Serialize, Deserialize, Describe)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub(crate) enum Shape {
    Circle { radius: f64 },
    Bitmap { pixels: Bytes, serial: u64 },
    Empty,
}

#[derive(Serialize, Deserialize, Describe)]
pub(crate) struct Tree {
    label: String,
    children: Vec<Self>,
}

pub(crate) struct Mirror {
    tx: mpsc::Sender<Sample>,
    rx: Mutex<mpsc::Receiver<Sample>>,
}

// === impl Mirror ===

impl Mirror {
    pub(crate) fn new() -> Self {
        let (tx, rx) = mpsc::channel(1);
        Self { tx, rx: Mutex::new(rx) }
    }
}

impl Values for Mirror {
    async fn echo(&self, cx: &Context, mut route: Vec<String>, sample: Sample) -> Result<Sample, Status> {
        match next(cx, &mut route) {
            Some(next) => next.echo(route, sample).await.map_err(status),
            None => Ok(sample),
        }
    }

    async fn spell(
        &self,
        cx: &Context,
        mut route: Vec<String>,
        sample: Sample,
    ) -> Result<Vec<String>, Status> {
        if let Some(next) = next(cx, &mut route) {
            return next.spell(route, sample).await.map_err(status);
        }
        let mut words = vec![
            format!("integers {} {} {} {}", sample.int32, sample.uint32, sample.int64, sample.uint64),
            if sample.real.is_nan() {
                "real nan".into()
            } else {
                format!("real {:016x}", sample.real.to_bits())
            },
            format!("text {}", hex(sample.text.as_bytes())),
            format!("data {}", hex(&sample.data)),
        ];
        words.extend(
            sample.by_name.iter().map(|(key, value)| format!("name {} {value}", hex(key.as_bytes()))),
        );
        words.extend(sample.by_number.keys().map(|key| format!("number {key}")));
        Ok(words)
    }

    async fn repeat(
        &self,
        cx: &Context,
        mut route: Vec<String>,
        samples: Receiver<Sample>,
    ) -> Result<Receiver<Sample>, Status> {
        match next(cx, &mut route) {
            Some(next) => next.repeat(route, samples).await.map_err(status),
            None => Ok(samples),
        }
    }

    async fn repeat_reals(
        &self,
        cx: &Context,
        mut route: Vec<String>,
        reals: Receiver<f64>,
    ) -> Result<Receiver<f64>, Status> {
        match next(cx, &mut route) {
            Some(next) => next.repeat_reals(route, reals).await.map_err(status),
            None => Ok(reals),
        }
    }

    async fn note(&self, cx: &Context, mut route: Vec<String>, sample: Sample) {
        match next(cx, &mut route) {
            Some(next) => next.note(route, sample).await.expect("the next service runs"),
            None => assert!(self.tx.send(sample).await.is_ok(), "the mirror owns the receiver"),
        }
    }

    async fn noted(&self) -> Sample {
        self.rx.lock().await.recv().await.expect("the mirror owns the sender")
    }

    async fn fail(
        &self,
        cx: &Context,
        mut route: Vec<String>,
        code: u32,
        message: String,
    ) -> Result<(), Status> {
        match next(cx, &mut route) {
            Some(next) => next.fail(route, code, message).await.map_err(status),
            None => Err(Status::new(Code::from_number(code).unwrap_or(Code::Unknown), message)),
        }
    }
}

fn next(cx: &Context, route: &mut Vec<String>) -> Option<ValuesClient> {
    (!route.is_empty()).then(|| cx.client_named(&route.remove(0)))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
