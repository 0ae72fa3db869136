//! Another type with the name `Result` is not taken for one.

#[derive(serde::Serialize, serde::Deserialize)]
enum Result<T, E> {
    Won(T),
    Lost(E),
}

#[qmesh::service(name = "games.Game")]
trait Game {
    async fn play(&self) -> Result<u64, String>;
}

fn main() {}
