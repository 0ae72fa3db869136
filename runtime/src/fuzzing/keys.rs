//! Fuzzes the check of the keys that serde buffers.

use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock},
};

use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::codec::{Codec, FieldNames};

/// Only one variant may recurse into an array. With two, serde's backtracking takes exponential time.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Tree {
    Pair(Box<Self>, u8),
    List(Vec<Item>),
    Branch {
        #[serde(alias = "leftId")]
        left_id: u8,
        by_name: Option<BTreeMap<String, Self>>,
        #[serde(flatten)]
        kind: Kind,
    },
}

#[derive(Serialize, Deserialize)]
struct Item {
    left_id: u8,
    max_age: Option<u8>,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "type")]
enum Kind {
    Leaf { max_age: Option<u8> },
    Inner { next_tree: Option<Box<Tree>> },
}

static NAMES: LazyLock<Arc<FieldNames>> = LazyLock::new(|| {
    let fields = json!({ "left_id": true, "by_name": true, "max_age": true, "next_tree": true });
    Arc::new(FieldNames::of([&json!({ "properties": fields })]))
});

/// Checks arbitrary bytes. The check only adds errors, and accepts what serde writes.
pub(super) fn check(bytes: &[u8]) {
    let _checked = NAMES.apply();
    let checked = Codec::Json.arguments::<Tree>(bytes);
    let Ok(tree) = Codec::Json.decode::<Tree>(bytes) else { return assert!(checked.is_err()) };
    let written = Codec::Json.encode(&tree).expect("a tree encodes");
    Codec::Json.arguments::<Tree>(&written).map(drop).expect("serde's keys are valid");
}
