//! The routes of `google.api.http`.

use std::time::Duration;

use bytes::Bytes;
use http::Request;
use http_body_util::Full;
use qmesh::Rules;
use qmesh_gateway::{Callers, Gateway};
use qmesh_schema::{Contract, Lock};
use serde_json::{Value, json};

use crate::{
    fixture::{Fixture, FullResponse, drain_at, eventually, open_gateway, with_cart, with_default_drain},
    protos::Echo,
};

fn books() -> Echo {
    Echo::new("library.proto", "library.Books")
}

fn rival() -> Echo {
    Echo::new("library.proto", "library.Rival")
}

async fn start() -> Fixture {
    Fixture::start(open_gateway(), |node| books().serve(node)).await
}

/// Sends a request such as `GET /path`, with an optional JSON body after a further space.
async fn send(mesh: &Fixture, request: &str) -> FullResponse {
    let mut words = request.splitn(3, ' ');
    let mut request = Request::builder().method(words.next().unwrap()).uri(words.next().unwrap());
    let body = words.next().unwrap_or_default().to_owned();
    if !body.is_empty() {
        request = request.header("content-type", "application/json");
    }
    mesh.send(request.body(Full::new(Bytes::from(body))).unwrap()).await
}

/// Removes the fields that have their default value.
fn without_defaults(value: Value) -> Value {
    let Value::Object(fields) = value else { return value };
    let defaults = [json!(""), json!("0"), json!(0), json!(false), json!([]), json!({}), json!("UNSORTED")];
    let set = fields.into_iter().filter(|(_, value)| !defaults.contains(value));
    set.map(|(key, value)| (key, without_defaults(value))).collect()
}

#[tokio::test]
async fn the_path_the_query_and_the_body_fill_the_request() {
    let mesh = start().await;
    for (request, method, expected) in [
        ("GET /v1/shelves/a%20b/books/c%2Fd", "Get", json!({"name": "shelves/a b/books/c%2Fd"})),
        ("GET /v1/books/18446744073709551615", "Get", json!({"id": "18446744073709551615"})),
        (
            "GET /v1/books/7?book.genre=1&book.sequel.title=%22a+b%22",
            "Get",
            json!({"id": "7", "genre": "NOVEL", "sequel": {"title": "\"a b\""}}),
        ),
        (
            "GET /v1/books/newest?page_size=-3&tags=a&onLoan=true&tags=b\
             &since=2020-01-02T03:04:05Z&%24alt=json",
            "GetNewest",
            json!({"pageSize": -3, "tags": ["a", "b"], "onLoan": true, "since": "2020-01-02T03:04:05Z"}),
        ),
        (
            r#"PATCH /v1/books/7?update_mask=title,page_size { "id": "8", "title": "Emma" }"#,
            "Update",
            json!({"book": {"id": "7", "title": "Emma"}, "updateMask": "title,pageSize"}),
        ),
        ("DELETE /v1/books/a%2Fb:c", "Remove", json!({"name": "a/b:c"})),
        (
            r#"POST /v1/books/7:lend {"name":"8","labels":{"to":"{"}}"#,
            "Lend",
            json!({"name": "7", "labels": {"to": "{"}}),
        ),
        ("POST /v1/books/7:lend", "Lend", json!({"name": "7"})),
        ("PURGE /files/a/b%C3%A4/", "Read", json!({"name": "a/bä/"})),
        (r#"PUT /v1/name "Ada""#, "Rename", json!("Ada")),
        ("PUT /v1/name/Ada", "Rename", json!("Ada")),
        ("GET /v1/mended", "Broken", json!({})),
        (r#"POST /library.Books/Remove {"name":"7"}"#, "Remove", json!({"name": "7"})),
    ] {
        let response = send(&mesh, request).await;
        assert_eq!(
            (response.header("rpc"), without_defaults(response.json())),
            (method, expected),
            "{request}"
        );
    }
}

#[tokio::test]
async fn a_mistake_is_named_and_nothing_runs() {
    let books = books();
    let mesh = Fixture::start(open_gateway(), |node| books.serve(node)).await;
    for (request, status, hint) in [
        ("GET /v1/books/seven", 400, "book.id"),
        ("GET /v1/books/7?pagesize=1", 400, "name, book, pageSize"),
        ("GET /v1/books/7?pageSize=1&page_size=2", 400, "page_size: the field takes one value"),
        ("GET /v1/books/7?onLoan=yes", 400, "onLoan"),
        ("GET /v1/books/7?updateMask=line_1", 400, "camel case"),
        ("GET /v1/books/7?book.id=8", 400, "the path already sets"),
        ("GET /v1/books/7?labels=a", 400, "cannot hold a message or a map"),
        ("GET /v1/books/7?name.x=a", 400, "within `name`"),
        ("GET /v1/books/7?name=%FF", 400, "not UTF-8"),
        ("DELETE /v1/books/%FF", 400, "not UTF-8"),
        (r#"DELETE /v1/books/7 {"onLoan":true}"#, 400, "takes no body"),
        ("PATCH /v1/books/7?book.title=a", 400, "belongs in the body"),
        (r#"PATCH /v1/books/7 {},"name":"x""#, 400, "not JSON"),
        ("PATCH /v1/books/7 []", 400, "book: expected an object"),
        (r#"POST /v1/books/7:lend {"onloan":true}"#, 400, "onLoan"),
        ("PUT /v1/books/7", 405, "DELETE, GET, PATCH"),
        ("GET /v1/broken/7", 404, "no route matches GET /v1/broken/7"),
        ("GET /v1/bookz", 404, "/openapi.json"),
    ] {
        let problem = send(&mesh, request).await.json();
        assert_eq!(
            [&problem["status"], &problem["outcome"]],
            [&json!(status), &json!("not_sent")],
            "{request}: {problem}"
        );
        assert!(problem["detail"].as_str().unwrap().contains(hint), "{request}: {problem}");
    }
    assert!(books.requests.lock().is_empty());
}

#[tokio::test]
async fn a_rule_applies_to_each_item_of_a_stream() {
    let mesh = start().await;
    assert_eq!(
        send(&mesh, "GET /v1/books/7:watch").await.text(),
        "{\"item\":\"7\"}\n{\"item\":\"7\"}\n{\"end\":true}\n"
    );
    let upload = async |body| {
        mesh.post_with("/v1/shelves/1:stock", &[("content-type", "application/jsonl")], body).await
    };
    let two = upload("{\"title\":\"a\"}\n{\"title\":\"b\"}\n").await;
    assert_eq!(two.text(), "{\"item\":\"a\"}\n{\"item\":\"b\"}\n{\"end\":true}\n");
    assert!(upload("{}\n{\n").await.text().contains("item 2: the body is not JSON"));
    let one = send(&mesh, "POST /v1/shelves/1:stock {\n\"title\":\"a\"\n}").await;
    assert_eq!(one.text(), "{\"item\":\"a\"}\n{\"end\":true}\n");
}

#[tokio::test]
async fn a_denied_route_looks_like_a_missing_one_and_does_not_fall_through() {
    let rules = Rules::new().allow(["*"], ["library.Books/get"]).unwrap();
    let gateway = Gateway::new(Callers::new().tokens("ada 0123456789abcdef").unwrap()).authorize_by(rules);
    let mesh = Fixture::start(gateway, |node| books().serve(node)).await;
    assert_eq!(mesh.get("/v1/books/7", &[]).await.status, 401);
    let get = async |path| mesh.get(path, &[("authorization", "Bearer 0123456789abcdef")]).await;
    assert_eq!(get("/v1/books/7").await.status, 200);
    let (denied, missing) = (get("/v1/books/newest").await, get("/v1/discs/newest").await);
    assert_eq!(denied.status, 403);
    assert_eq!(denied.text().replace("books", "discs"), missing.text());
    let document = get("/openapi.json").await;
    assert!(document.text().contains("/v1/books/{book.id}") && !document.text().contains("newest"));
}

#[tokio::test]
async fn a_route_of_two_services_is_refused_until_one_leaves() {
    let mesh = Fixture::start(open_gateway(), |node| with_cart(books().serve(node))).await;
    let rival = mesh.join("rival", |node| rival().serve(node)).await;
    eventually("the rival has routes", async || send(&mesh, "GET /a/b/c").await.header("rpc") == "Fallback")
        .await;
    let refused = send(&mesh, "GET /v1/books/7").await;
    assert!(
        refused.status == 400 && refused.text().contains("library.Books/Get and library.Rival/Find"),
        "{refused:?}"
    );
    assert_eq!(send(&mesh, "GET /v1/books/newest").await.header("rpc"), "GetNewest");
    assert_eq!(send(&mesh, "POST /shop.Cart/Total").await.json(), "0");
    assert_eq!(send(&mesh, "POST /shop.Cart/Totl").await.status, 404);
    rival.shutdown().await;
    eventually("one service is left", async || send(&mesh, "GET /v1/books/7").await.header("rpc") == "Get")
        .await;
}

#[tokio::test]
async fn openapi_describes_each_route() {
    let paths = start().await.get("/openapi.json", &[]).await.json()["paths"].take();
    let parameters = |operation: &Value| {
        let names = operation["parameters"].as_array().unwrap().iter().map(|it| it["name"].as_str().unwrap());
        names.collect::<Vec<_>>().join(" ")
    };
    let schema = |part: &Value| part["content"]["application/json"]["schema"].clone();
    let book = json!({"$ref": "#/components/schemas/library.Books.Book"});
    assert_eq!(
        parameters(&paths["/v1/shelves/{shelvesId}/books/{booksId}"]["get"]),
        "shelvesId booksId pageSize tags onLoan updateMask since book.id book.title book.genre"
    );
    let by_id = &paths["/v1/books/{book.id}"];
    assert_eq!(schema(&by_id["get"]["responses"]["200"]), json!({"anyOf": [book, {"type": "null"}]}));
    assert_eq!(schema(&by_id["patch"]["requestBody"]), book);
    assert_eq!(parameters(&by_id["patch"]), "book.id name pageSize tags onLoan updateMask since");
    assert_eq!(by_id["delete"]["operationId"], "library.Books.Remove.route1");
    assert!(by_id["delete"]["requestBody"].is_null() && paths["/library.Books/Get"]["post"].is_object());
    assert_eq!(parameters(&paths["/v1/books/{name}:lend"]["post"]), "name");
}

#[tokio::test]
async fn a_get_is_a_graphql_query_and_stays_a_mutation() {
    let mesh = start().await;
    let run = async |query: &str| mesh.post("/graphql", &json!({"query": query}).to_string()).await.json();
    for kind in ["query", "mutation"] {
        let response = run(&format!(r#"{kind} {{ it: libraryBooks_get(name: "a") {{ name }} }}"#)).await;
        assert_eq!(response, json!({"data": {"it": {"name": "a"}}}));
    }
    for (query, hint) in [
        ("mutation { libraryBooks_getNewest { name } }", "is a query, not a mutation"),
        ("{ libraryBooks_remove { name } }", "is a mutation, not a query"),
    ] {
        assert!(run(query).await.to_string().contains(hint), "{query}");
    }
}

#[tokio::test]
async fn a_live_query_rejects_a_get_whose_calls_count_as_changes() {
    let mut books = books();
    books.description.methods[0].exclusive = true;
    books.description.methods[0].idempotent = false;
    let mesh = Fixture::start(open_gateway(), |node| books.serve(node)).await;
    let run = async |query: &str| mesh.post("/graphql", &json!({"query": query}).to_string()).await;
    assert_eq!(run("{ libraryBooks_get { name } }").await.json().get("errors"), None);
    let live = run("subscription { live { libraryBooks_get { name } } }").await;
    assert!(live.text().contains("NO_SIDE_EFFECTS"), "{live:?}");
}

#[test]
fn an_invalid_rule_is_reported_and_a_lost_route_is_a_breaking_change() {
    let old = books().description;
    let contract = Contract::new(old.clone(), &Lock::default()).unwrap();
    let [problem] = contract.method("Broken").unwrap().http.problems() else { panic!("one rule is invalid") };
    assert!(problem.starts_with("GET /v1/broken/{nothing}: unknown field `nothing`"), "{problem}");

    let mut new = old.clone();
    let files = &mut new.protobuf.as_mut().unwrap().files;
    let at = files.windows(10).position(|text| text == b"/v1/mended").unwrap();
    files[at + 2] = b'2';
    let lock = |description| {
        let mut lock = Lock::default();
        lock.update(&[description]).unwrap();
        lock
    };
    let breaks = qmesh_schema::check(&lock(old), &lock(new)).unwrap();
    let changes: Vec<_> = breaks.iter().map(|found| found.change.as_str()).collect();
    assert_eq!(changes, ["loses the route GET /v1/mended"]);
}

#[tokio::test]
async fn a_drain_fails_a_new_event_stream_of_a_get() {
    let mesh = Fixture::start_with(open_gateway(), with_default_drain, |node| books().serve(node)).await;
    let request = Request::get("/v1/books/endless:watch").header("accept", "text/event-stream");
    let events = mesh.http1(request.body(Full::<Bytes>::default()).unwrap()).await;
    let response = drain_at(&mesh.front, Duration::ZERO, FullResponse::read(events)).await;
    assert!(response.text().contains("event: error\n"), "{response:?}");
}
