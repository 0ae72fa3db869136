//! Calls between nodes, as a user writes them.

mod remote;

use std::{sync::Arc, time::Duration};

use qmesh::{Outcome, Reason, RestartPolicy, prelude::*, testing::Mesh};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Line {
    who: String,
    text: String,
}

#[derive(Debug, PartialEq, thiserror::Error, Serialize, Deserialize)]
enum ChatError {
    #[error("no room {0}")]
    NoRoom(String),
    #[error(transparent)]
    Upstream(#[from] Failure),
}

#[qmesh::service(name = "chat.Chat")]
trait Chat {
    /// The last lines of a room.
    #[idempotent]
    async fn history(&self, room: String, limit: u32) -> Result<Vec<Line>, ChatError>;
    async fn say(&mut self, cx: &Context, text: String) -> u64;
    #[oneway]
    async fn nudge(&mut self, who: String);
    async fn nudged(&self) -> Vec<String>;
    async fn slow(&self, millis: u64) -> u64;
    async fn explode(&mut self, shared: bool) -> u64;
}

#[derive(Default)]
struct Rooms {
    lines: Vec<Line>,
    nudged: Vec<String>,
}

impl Chat for Rooms {
    async fn history(&self, room: String, limit: u32) -> Result<Vec<Line>, ChatError> {
        if room != "general" {
            return Err(ChatError::NoRoom(room));
        }
        Ok(self.lines.iter().take(limit as usize).cloned().collect())
    }

    async fn say(&mut self, cx: &Context, text: String) -> u64 {
        self.lines.push(Line { who: cx.caller().name().to_owned(), text });
        self.lines.len() as u64
    }

    async fn nudge(&mut self, who: String) {
        self.nudged.push(who);
    }

    async fn nudged(&self) -> Vec<String> {
        self.nudged.clone()
    }

    async fn slow(&self, millis: u64) -> u64 {
        tokio::time::sleep(Duration::from_millis(millis)).await;
        millis
    }

    async fn explode(&mut self, _shared: bool) -> u64 {
        panic!("intentional panic")
    }
}

/// Builds a mesh in which `node-0` serves the chat and `node-1` serves nothing.
async fn chat_mesh() -> Mesh {
    // `furnish` configures each node's builder, and `site` identifies the node.
    let mesh = Mesh::builder().nodes(2).furnish(|site, node| match site.number() {
        0 => node.serve(ChatServer::new(Rooms::default)),
        _ => node,
    });
    mesh.build().await
}

fn secs(secs: u64) -> Duration {
    Duration::from_secs(secs)
}

#[tokio::test(start_paused = true)]
async fn a_service_is_called_by_name_from_another_node() {
    let mesh = chat_mesh().await;
    let chat = mesh.client::<ChatClient>(1);
    assert_eq!(chat.say("hello").await.unwrap(), 1);
    let lines = chat.history("general", 20).timeout(secs(2)).await.unwrap();
    assert_eq!(lines, [Line { who: "node-1".into(), text: "hello".into() }]);
    assert_eq!(chat.history("attic", 20).await, Err(CallError::Service(ChatError::NoRoom("attic".into()))));
    chat.nudge("bob").await.unwrap();
    assert_eq!(chat.nudged().await.unwrap(), ["bob"]);
}

#[tokio::test(start_paused = true)]
async fn a_service_is_called_from_its_own_node() {
    let mesh = chat_mesh().await;
    let chat = mesh.client::<ChatClient>(0);
    assert_eq!(chat.say("hello").await.unwrap(), 1);
    chat.nudge("bob").await.unwrap();
    assert_eq!(chat.nudged().await.unwrap(), ["bob"]);
}

#[tokio::test(start_paused = true)]
async fn a_call_waits_for_an_endpoint_until_its_deadline() {
    let mesh = chat_mesh().await;
    mesh.stop(0).await;
    let chat = mesh.client::<ChatClient>(1);
    let failure = chat.say("x").timeout(secs(3)).await.unwrap_err();
    assert_eq!((failure.outcome(), failure.reason()), (Outcome::NotSent, Reason::NoEndpoint));
    assert_eq!(
        failure.to_string(),
        "chat.Chat/say: not sent: no node serves chat.Chat; known services: none; this node has found no other node"
    );
    let delayed_restart = async {
        tokio::time::sleep(secs(1)).await;
        mesh.restart(0).await;
    };
    let (said, ()) = tokio::join!(chat.say("x").timeout(secs(20)), delayed_restart);
    assert_eq!(said.unwrap(), 1);
}

#[tokio::test(start_paused = true)]
async fn calls_to_shared_methods_run_concurrently() {
    let mesh = chat_mesh().await;
    let chat = mesh.client::<ChatClient>(1);
    chat.slow(0).await.unwrap();
    let start = tokio::time::Instant::now();
    let calls = (0..16).map(|_| chat.slow(1000));
    for answer in futures_util::future::join_all(calls).await {
        assert_eq!(answer.unwrap(), 1000);
    }
    assert!(start.elapsed() < secs(2), "{:?}", start.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_panic_fails_its_own_call_and_resets_the_state() {
    let policy = RestartPolicy { intensity: 1, ..RestartPolicy::default() };
    let mesh = Mesh::builder().nodes(2).furnish(move |site, node| match site.number() {
        0 => node.serve(ChatServer::new(Rooms::default).restart(policy)),
        _ => node,
    });
    let mesh = mesh.build().await;
    let chat = mesh.client::<ChatClient>(1);
    chat.say("hello").await.unwrap();
    let failure = chat.explode(false).await.unwrap_err();
    assert_eq!((failure.outcome(), failure.reason()), (Outcome::Unknown, Reason::Panicked), "{failure}");
    assert_eq!(chat.say("again").await.unwrap(), 1, "the restart resets the state");
    let tree = mesh.node(0).tree();
    let service = tree.iter().find(|actor| actor.path == "node/service/chat.Chat").unwrap();
    assert_eq!(service.restarts, 1);
    // One more panic exceeds the intensity of the restart policy, so the service leaves the
    // directory.
    chat.explode(false).await.unwrap_err();
    let failure = chat.say("gone").timeout(secs(2)).await.unwrap_err();
    assert_ne!(failure.outcome(), Outcome::Unknown, "{failure}");
    tokio::time::sleep(secs(2)).await;
    assert!(mesh.node(1).directory().snapshot().endpoints("chat.Chat").is_empty());
}

#[tokio::test(start_paused = true)]
async fn call_json_calls_a_method_by_name_and_explains_errors() {
    let mesh = chat_mesh().await;
    for node in [mesh.node(1), mesh.node(0)] {
        let said = serde_json::json!({"text": "hello"});
        let answer = node.call_json("chat.Chat", "say", &said, secs(5)).await.unwrap();
        assert!(answer.is_u64(), "{answer}");
        let error = node.call_json("chat.Chat", "shout", &said, secs(5)).await.unwrap_err().to_string();
        assert!(error.contains("no method `shout`; it has history, say, nudge"), "{error}");
        let error = node.call_json("chat.Chat", "say", &serde_json::json!({}), secs(5)).await.unwrap_err();
        assert!(error.to_string().contains("missing field `text`"), "{error}");
    }
}

#[expect(non_snake_case, reason = "programs that follow the names of another system have such methods")]
mod capitals {
    #[qmesh::service(name = "tests.Users")]
    pub(crate) trait Users {
        async fn getUser(&self) -> u32;
        async fn get_all(&self) -> u32;
    }

    pub(crate) struct FixedUsers;

    impl Users for FixedUsers {
        async fn getUser(&self) -> u32 {
            1
        }

        async fn get_all(&self) -> u32 {
            2
        }
    }
}

#[tokio::test(start_paused = true)]
async fn call_json_accepts_the_declared_method_name_or_camel_case() {
    let mesh = Mesh::builder().nodes(1);
    let mesh =
        mesh.furnish(|_, node| node.serve(capitals::UsersServer::new(|| capitals::FixedUsers))).build().await;
    let node = mesh.node(0);
    for (name, answer) in [("getUser", 1), ("get_all", 2), ("GetAll", 2)] {
        let result = node.call_json("tests.Users", name, &serde_json::json!({}), secs(5)).await.unwrap();
        assert_eq!(result, answer, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_expired_deadline_fails_the_call_and_cancels_its_handler() {
    let mesh = chat_mesh().await;
    let chat = Arc::new(mesh.client::<ChatClient>(1));
    chat.slow(0).await.unwrap();
    let start = tokio::time::Instant::now();
    let failure = chat.slow(60_000).timeout(Duration::from_millis(200)).await.unwrap_err();
    assert_eq!((failure.outcome(), failure.reason()), (Outcome::Unknown, Reason::DeadlineExceeded));
    assert!(start.elapsed() < Duration::from_millis(300));
    // The remote node dropped the shared call, so an exclusive call does not wait for it.
    assert_eq!(chat.say("free").timeout(secs(1)).await.unwrap(), 1);
}
