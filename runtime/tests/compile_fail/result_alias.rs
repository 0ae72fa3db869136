//! A `Result` under another name would be sent as a value.

use std::{result::Result as Outcome, sync::Arc};

type ApiResult<T> = Result<T, String>;

#[qmesh::service(name = "chat.Chat")]
trait Chat {
    async fn alias(&self) -> ApiResult<u64>;
    async fn renamed(&self) -> Outcome<u64, String>;
    async fn boxed(&self) -> Box<Result<u64, String>>;
    async fn shared(&self) -> Arc<ApiResult<u64>>;
    // These results are data.
    async fn each(&self) -> Vec<ApiResult<u64>>;
    async fn inner(&self) -> Result<ApiResult<u64>, String>;
    async fn items(&self) -> qmesh::Receiver<ApiResult<u64>>;
}

fn main() {}
