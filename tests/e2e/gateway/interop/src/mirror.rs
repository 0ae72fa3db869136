//! `tests.Mirror`: accepts and returns each kind of value, for the Go program in `tests/e2e/gateway/go`.

use std::collections::{BTreeMap, BTreeSet};

use qmesh::{Context, Describe};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Every method with a `value` parameter echoes that value.
#[qmesh::service(name = "tests.Mirror")]
pub(crate) trait Mirror {
    async fn flag(&self, value: bool) -> bool;
    async fn signed(&self, value: i64) -> i64;
    async fn unsigned(&self, value: u64) -> u64;
    async fn huge(&self, value: i128) -> i128;
    async fn single(&self, value: f32) -> f32;
    async fn double(&self, value: f64) -> f64;
    async fn text(&self, value: String) -> String;
    async fn blob(&self, value: Vec<u8>) -> Vec<u8>;
    async fn byte_set(&self, value: BTreeSet<u8>) -> BTreeSet<u8>;
    async fn rows(&self, value: Vec<Vec<i64>>) -> Vec<Vec<i64>>;
    async fn corners(&self, value: [Point; 2]) -> [Point; 2];
    async fn index(&self, value: BTreeMap<i64, Vec<String>>) -> BTreeMap<i64, Vec<String>>;
    async fn pair(&self, value: (String, i32)) -> (String, i32);
    async fn account(&self, value: Account) -> Account;
    async fn tree(&self, value: Tree) -> Tree;
    async fn settings(&self, value: Settings) -> Settings;
    async fn maybe(&self, value: Option<i32>) -> Option<i32>;
    async fn gaps(&self, value: Vec<Option<String>>) -> Vec<Option<String>>;
    async fn size(&self, value: Size) -> Size;
    async fn delivery(&self, value: Delivery) -> Delivery;
    async fn event(&self, value: Event) -> Event;
    async fn label(&self, value: Label) -> Label;
    async fn json(&self, value: Value) -> Value;
    async fn divide(&self, dividend: f64, divisor: f64) -> f64;
    /// Returns the arguments in `Debug` format.
    async fn greet(&self, user_name: String, times: u8, title: Option<String>) -> String;
    async fn who_am_i(&self, cx: &Context) -> String;
    async fn nothing(&self);
    #[oneway]
    async fn forget(&self, text: String);
    async fn fail(&self, reason: String) -> Result<(), Refusal>;
}

#[derive(Serialize, Deserialize, Describe)]
pub(crate) struct Account {
    id: u64,
    user_name: String,
    balance: i64,
    ratio: f64,
    active: bool,
    avatar: Vec<u8>,
    tags: Vec<String>,
    scores: BTreeMap<String, i32>,
    home: Point,
    digest: [u8; 4],
}

#[derive(Serialize, Deserialize, Describe)]
pub(crate) struct Point {
    x: i32,
    y: i32,
}

#[derive(Serialize, Deserialize, Describe)]
pub(crate) struct Tree {
    label: String,
    children: Vec<Self>,
    next: Option<Box<Self>>,
}

#[derive(Serialize, Deserialize, Describe)]
pub(crate) struct Settings {
    #[serde(default = "usual_retries")]
    retries: u8,
    note: Option<String>,
    limit: Option<i64>,
    origin: Option<Point>,
}

#[derive(Serialize, Deserialize, Describe)]
pub(crate) enum Size {
    Small,
    Large,
}

#[derive(Serialize, Deserialize, Describe)]
pub(crate) enum Delivery {
    Pickup,
    Post { address: String },
    Locker(u32),
}

#[derive(Serialize, Deserialize, Describe)]
#[serde(tag = "type", rename_all = "snake_case")]
pub(crate) enum Event {
    Born,
    Fed { grams: u32 },
}

#[derive(Serialize, Deserialize, Describe)]
#[serde(untagged)]
pub(crate) enum Label {
    Number(u32),
    Text(String),
}

#[derive(Debug, thiserror::Error, Serialize, Deserialize, Describe)]
#[error("refused: {0}")]
pub(crate) struct Refusal(String);

/// The service has no state.
pub(crate) struct MirrorService;

const fn usual_retries() -> u8 {
    3
}

macro_rules! echo_methods {
    ($($method:ident: $ty:ty),* $(,)?) => {
        $(async fn $method(&self, value: $ty) -> $ty {
            value
        })*
    };
}

// === impl MirrorService ===

impl Mirror for MirrorService {
    echo_methods! {
        flag: bool, signed: i64, unsigned: u64, huge: i128, single: f32, double: f64, text: String, blob: Vec<u8>,
        byte_set: BTreeSet<u8>, rows: Vec<Vec<i64>>, corners: [Point; 2], index: BTreeMap<i64, Vec<String>>,
        pair: (String, i32), account: Account, tree: Tree, settings: Settings, maybe: Option<i32>,
        gaps: Vec<Option<String>>, size: Size, delivery: Delivery, event: Event, label: Label, json: Value,
    }

    async fn divide(&self, dividend: f64, divisor: f64) -> f64 {
        dividend / divisor
    }

    async fn greet(&self, user_name: String, times: u8, title: Option<String>) -> String {
        format!("{user_name:?} {times} {title:?}")
    }

    async fn who_am_i(&self, cx: &Context) -> String {
        cx.caller().to_string()
    }

    async fn nothing(&self) {}

    async fn forget(&self, _text: String) {}

    async fn fail(&self, reason: String) -> Result<(), Refusal> {
        Err(Refusal(reason))
    }
}
