//! Only the whole reply of a call without streams can be deferred.

use qmesh::{Later, Receiver};

#[qmesh::service(name = "chat.Chat")]
trait Chat {
    #[oneway]
    async fn nobody_waits(&mut self) -> Later<()>;
    async fn download(&mut self) -> Later<Receiver<u64>>;
    async fn upload(&mut self, lines: Receiver<String>) -> Later<u64>;
    async fn inside(&mut self) -> Result<Later<u64>, String>;
    async fn as_parameter(&mut self, answer: Later<u64>);
}

fn main() {}
