//! `qmesh contract`.

use std::{fs, os::unix::fs::PermissionsExt as _};

use qmesh::{Identity, Node};
use qmesh_test_support::files::move_file;
use serde_json::{Value, json};

use crate::host::Host;

/// A type without `Describe`, so only Rust callers can call a method that takes it.
#[derive(serde::Serialize, serde::Deserialize)]
struct Key;

/// Counts.
#[qmesh::service(name = "tests.Tally")]
trait Tally {
    /// Adds a number.
    async fn add(&mut self, number: u64) -> u64;
    async fn unlock(&self, key: Key);
}

struct StubTally;

impl Tally for StubTally {
    async fn add(&mut self, number: u64) -> u64 {
        number
    }

    async fn unlock(&self, _key: Key) {}
}

async fn start_tally_node(host: &Host) -> Node {
    let data_dir = host.path().join(".qmesh");
    let builder = Node::builder("tally").identity(Identity::dev(&data_dir).unwrap()).data_dir(&data_dir);
    builder.serve(TallyServer::new(|| StubTally)).start().await.unwrap()
}

/// Runs a command line, splitting it at spaces.
async fn run(host: &Host, line: &str) -> crate::host::ProcessOutput {
    host.run(&line.split(' ').collect::<Vec<_>>()).await
}

fn edit_lock_file(host: &Host, change: impl FnOnce(&mut Value)) {
    let path = host.path().join("contracts.lock");
    let mut file = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    change(&mut file);
    fs::write(path, file.to_string()).unwrap();
}

#[derive(serde::Serialize, serde::Deserialize, qmesh::Describe)]
struct Filter {
    #[serde(alias = "ownerId")]
    owner_id: Option<String>,
}

#[derive(serde::Serialize, serde::Deserialize, qmesh::Describe)]
struct Page {
    #[serde(flatten)]
    filter: Filter,
}

#[qmesh::service(name = "tests.Search")]
trait Search {
    async fn find(&self, filter: Filter) -> Option<String>;
    async fn find_all(&self, pages: qmesh::Receiver<Page>) -> String;
    async fn list(&self, page: Page) -> Option<String>;
}

struct Owners;

impl Search for Owners {
    async fn find(&self, filter: Filter) -> Option<String> {
        filter.owner_id
    }

    async fn find_all(&self, mut pages: qmesh::Receiver<Page>) -> String {
        format!("{:?}", pages.recv().await.map(drop))
    }

    async fn list(&self, page: Page) -> Option<String> {
        page.filter.owner_id
    }
}

#[tokio::test]
async fn a_misspelled_inner_key_is_rejected() {
    let host = Host::new();
    let data_dir = host.path().join(".qmesh");
    let builder = Node::builder("search").identity(Identity::dev(&data_dir).unwrap()).data_dir(&data_dir);
    let _node = builder.serve(SearchServer::new(|| Owners)).start().await.unwrap();
    let unknown_key = r#"{"filter":{"owner_id":"ann","newer":1}}"#;
    assert_eq!(host.json(&["call", "tests.Search/find", unknown_key]).await, "ann");
    assert_eq!(host.json(&["call", "tests.Search/find", r#"{"filter":{"ownerId":"ann"}}"#]).await, "ann");
    let argument = host.run(&["call", "tests.Search/find", r#"{"filter":{"ownerID":"ann"}}"#]).await;
    let item = host.run_with_input(&["call", "tests.Search/find_all"], r#"{"ownerID":"ann"}"#).await;
    let error = "filter.ownerID: unknown field; the fields are: ownerId, owner_id (";
    assert!(argument.code != 0 && argument.stderr.contains(error), "{argument:?}");
    let error = "ownerID: unknown field; the fields are: owner_id (";
    assert!(item.stdout.contains(error) || item.stderr.contains(error), "{item:?}");
    let flattened = host.run(&["call", "tests.Search/list", r#"{"page":{"ownerID":"ann"}}"#]).await;
    assert!(flattened.code != 0 && flattened.stderr.contains(&format!("page.{error}")), "{flattened:?}");
    assert_eq!(host.json(&["call", "tests.Search/list", r#"{"page":{"ownerId":"ann"}}"#]).await, "ann");
}

#[tokio::test]
async fn a_contract_is_shown_in_each_language_from_a_node_and_from_a_file() {
    let host = Host::new();
    let node = start_tally_node(&host).await;
    assert_eq!(run(&host, "contract export --lock saved.lock").await.code, 0);
    for (language, wanted) in [
        ("", "  /// Adds a number.\n  add(number: u64) -> u64  [&mut self]"),
        (" --as proto", "rpc Add(TallyTypes.AddRequest) returns (TallyTypes.AddResponse);"),
        (" --as openapi", "\"/tests.Tally/Add\""),
        (" --as graphql", "type Mutation"),
        (" --as ts", "bigint"),
        (" --as json-schema", "\"Add.arguments\""),
    ] {
        let shown = run(&host, &format!("contract show tests.Tally{language}")).await;
        assert!(shown.code == 0 && shown.stdout.contains(wanted), "{shown:?}");
        assert!(
            format!("{}{}", shown.stdout, shown.stderr).contains("derive `Describe` for Key"),
            "{shown:?}"
        );
        assert_eq!(
            run(&host, &format!("contract show --from saved.lock{language}")).await.stdout,
            shown.stdout
        );
    }
    assert_eq!(host.json(&["contract", "show"]).await[0]["methods"][0]["name"], "add");
    let written = host.json(&["contract", "show", "--as", "proto", "--out-dir", "proto"]).await;
    assert!(
        written == json!(["proto/tests/Tally.proto"])
            && host.path().join("proto/tests/Tally.proto").is_file()
    );
    for source in ["", " --from saved.lock"] {
        let mistyped = run(&host, &format!("contract show tests.Taly{source}")).await;
        assert!(mistyped.code != 0 && mistyped.stderr.contains("did you mean"), "{mistyped:?}");
    }
    node.shutdown().await;
}

#[tokio::test]
async fn an_export_preserves_field_numbers_other_contracts_symlinks_and_permissions() {
    let host = Host::new();
    let node = start_tally_node(&host).await;
    let exported = host.json(&["contract", "export"]).await;
    assert_eq!(exported, json!([{ "service": "tests.Tally", "state": "new", "rust_only": ["unlock"] }]));
    edit_lock_file(&host, |file| {
        file["numbers"]["tests.Tally"]["add()"]["used"] = json!({ "number": 1, "gone": 2 });
        file["contracts"]["tests.Asleep"] = file["contracts"]["tests.Tally"].clone();
    });
    let (link, real) = (host.path().join("contracts.lock"), host.path().join("real.lock"));
    move_file(&link, &real);
    fs::set_permissions(&real, fs::Permissions::from_mode(0o640)).unwrap();
    std::os::unix::fs::symlink(&real, &link).unwrap();

    assert_eq!(host.json(&["contract", "export"]).await[0]["state"], "kept");
    assert!(link.is_symlink() && fs::metadata(&real).unwrap().permissions().mode() & 0o777 == 0o640);
    let shown = run(&host, "contract show tests.Tally --as proto").await.stdout;
    assert!(shown.contains("uint64 number = 1;\n    reserved 2;"), "{shown}");
    assert_eq!(host.json(&["contract", "export", "--prune"]).await[1]["state"], "removed");

    fs::write(&real, "<<<<<<< HEAD").unwrap();
    let refused = run(&host, "contract export").await;
    assert!(refused.code == 1 && refused.stderr.contains("merge conflict"), "{refused:?}");
    assert_eq!(fs::read_to_string(&real).unwrap(), "<<<<<<< HEAD");
    node.shutdown().await;
}

#[tokio::test]
async fn a_check_fails_if_old_callers_break() {
    let host = Host::new();
    let node = start_tally_node(&host).await;
    let missing = run(&host, "contract check").await;
    assert!(missing.code == 1 && missing.stderr.contains("contract export"), "{missing:?}");
    host.json(&["contract", "export"]).await;
    fs::copy(host.path().join("contracts.lock"), host.path().join("running.lock")).unwrap();
    assert_eq!(host.json(&["contract", "check", "--both-ways"]).await, json!([]));

    edit_lock_file(&host, |file| {
        drop(file["contracts"]["tests.Tally"]["methods"].as_array_mut().unwrap().remove(0))
    });
    let added = json!([{
        "service": "tests.Tally", "place": "add", "change": "is new",
        "old_callers": [], "new_callers": ["rust", "grpc", "json", "graphql", "typescript"],
    }]);
    assert_eq!(host.json(&["contract", "check"]).await, added);
    assert_eq!(run(&host, "contract check --both-ways").await.code, 1);
    let removed = run(&host, "contract check running.lock contracts.lock").await;
    assert!(removed.code == 1 && removed.stdout.contains("is removed"), "{removed:?}");

    edit_lock_file(&host, |file| {
        file["contracts"]["tests.Asleep"] = file["contracts"]["tests.Tally"].clone()
    });
    let unserved = run(&host, "contract check").await;
    assert!(unserved.code == 1 && unserved.stdout.contains("is served by no node"), "{unserved:?}");
    assert_eq!(run(&host, "contract check --service tests.Tally").await.code, 0);
    node.shutdown().await;
}
