//! A deferred reply reaches an external client like any other.

use qmesh::{Later, ReplyTo};
use serde_json::json;

use crate::fixture::{Fixture, open_gateway};

#[qmesh::service(name = "test.Lobby")]
trait Lobby {
    /// Waits for another player, and returns that player's name.
    async fn pair(&mut self, player: String) -> Later<String>;
}

#[derive(Default)]
struct Matchmaker(Option<(String, ReplyTo<String>)>);

impl Lobby for Matchmaker {
    async fn pair(&mut self, player: String) -> Later<String> {
        if let Some((opponent, reply)) = self.0.take() {
            reply.send(player).unwrap();
            return Later::ready(opponent);
        }
        let (reply, later) = qmesh::later();
        self.0 = Some((player, reply));
        later
    }
}

#[tokio::test]
async fn a_request_stays_open_until_another_one_answers_it() {
    let fixture =
        Fixture::start(open_gateway(), |node| node.serve(LobbyServer::new(Matchmaker::default))).await;
    let query = json!({"query": r#"mutation { testLobby_pair(player: "bob") }"#}).to_string();
    let (json, graphql) = tokio::join!(
        fixture.post("/test.Lobby/Pair", r#"{"player":"ada"}"#),
        fixture.post("/graphql", &query)
    );
    assert!(json.status.is_success() && json.text().contains(r#""bob""#), "{json:?}");
    assert_eq!(graphql.json(), json!({"data": {"testLobby_pair": "ada"}}));
}
