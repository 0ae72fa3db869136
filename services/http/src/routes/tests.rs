//! Which route a request gets, and which it may reach.

use http::HeaderValue;
use serde_json::json;

use super::*;

fn table(routes: &[&str]) -> Table {
    Table::new(routes.iter().map(|it| it.parse().unwrap()).fold(Profile::new(), Profile::route)).unwrap()
}

/// The name of the method that a request calls, and then of the others that it may reach.
fn reach_with(table: &Table, request: &str, headers: &[(&'static str, &'static str)]) -> String {
    let (method, path) = request.split_once(' ').unwrap();
    let method = Method::try_from(method).unwrap();
    let headers =
        headers.iter().map(|(name, value)| (name.parse().unwrap(), HeaderValue::from_static(value)));
    let headers: HeaderMap = headers.collect();
    let Some(reach) = table.reach(contract::called_verb(&method, &headers), &method, path, &headers) else {
        return "refused".to_owned();
    };
    Vec::from_iter(reach.all().map(|it| &*table.methods[it].name)).join(" ")
}

fn reach(table: &Table, request: &str) -> String {
    reach_with(table, request, &[])
}

#[test]
fn the_most_specific_route_names_a_request() {
    let table = table(&[
        "below=/orders/*",
        "order=GET|PUT /orders/{id}",
        "export=GET /orders/export",
        "invoice=GET /orders/{id}.pdf",
        "list=GET /orders/",
        "find=PROPFIND /dav/{*file}",
        "menu=GET /caf%C3%A9",
        "root=/",
    ]);
    for (request, expected) in [
        ("GET /orders/7", "get:order"),
        ("HEAD /orders/7", "head:order"),
        ("put /orders/A7", "put:order"),
        ("DELETE /orders/7", "delete:below"),
        ("GET /orders/export", "get:export"),
        ("GET /orders/7.pdf", "get:invoice"),
        ("GET /orders/7/items", "get:below"),
        ("GET /orders/", "get:list"),
        ("POST /orders", "post:below"),
        ("GET /orders/a%20b", "get:order"),
        ("PROPFIND /dav/a/b", "other:find"),
        ("MKCOL /dav/a", "other"),
        ("GET /caf%c3%a9", "get:menu"),
        ("GET /", "get:root"),
        ("GET /ordersx", "get"),
        ("OPTIONS *", "options"),
    ] {
        assert_eq!(reach(&table, request), expected, "{request}");
    }
}

#[test]
fn another_spelling_of_a_path_reaches_its_route_too() {
    let table = table(&["admin=/admin/*", "public=/public/*", "secret=GET /secret/key"]);
    let reaches = |request: &str, name| reach(&table, request).split(' ').any(|found| found == name);
    for path in [
        "//admin",
        "/./admin/",
        "/public/../admin",
        "/public/%2e%2E/admin",
        "/public/..%2Fadmin",
        "/public/%252e%252e/admin",
        "/public//../admin",
        "/public/..;/admin",
        "/public\\..\\admin",
        "/admin/../public",
        "/%61dmin",
        "/ADMIN/users",
        "/admin;v=1",
        "/admin%00",
        "/../admin",
        "//host/admin/users",
        "/\\host/admin",
    ] {
        assert!(reaches(&format!("GET {path}"), "get:admin"), "{path}");
    }
    for path in ["/secret//key", "/secret/key/", "/secret/key/.", "/secret%2fkey", "/secret/key%3Fa"] {
        assert!(reaches(&format!("GET {path}"), "get:secret"), "{path}");
    }
    assert_eq!(reach(&table, "GET /public/../other"), "get:public get");
    assert_eq!(reach(&table, "GET /public/a%2Fb//.c"), "get:public");
    let endless = format!("GET /public/%{}41", "25".repeat(5000));
    assert_eq!(reach(&table, &endless), "refused");
    assert_eq!(reach(&table, "GET /public/https%3A%2F%2Fa.example%2Fb%3Fc%3D%2520;d//e"), "get:public");
}

#[test]
fn headers_that_override_the_method_or_the_path_reach_their_routes_too() {
    let table = table(&["read=GET|POST /orders/{id}", "remove=DELETE /orders/{id}", "admin=/admin"]);
    let delete = [("x-http-method-override", "DELETE")];
    assert_eq!(reach_with(&table, "POST /orders/7", &delete), "post:read delete:remove");
    assert_eq!(reach_with(&table, "GET /orders/7", &delete), "delete:remove get:read");
    for header in [("x-original-url", "/admin?a"), ("x_rewrite_url", "http://shop/admin")] {
        assert!(reach_with(&table, "GET /orders/7", &[header]).ends_with(" get:admin"), "{header:?}");
    }
}

#[test]
fn a_route_that_cannot_work_is_refused_with_its_name() {
    let post = || Route::new("pay").method("POST").path("/pay");
    let parsed = |texts: &[&str]| Vec::from_iter(texts.iter().map(|it| it.parse::<Route>().unwrap()));
    for (routes, advice) in [
        (parsed(&["Pay=/pay"]), "lowercase"),
        (parsed(&["get=/pay"]), "choose another"),
        (parsed(&["pay=/pay/:id"]), "{name}"),
        (parsed(&["pay=/pay/{id"]), "not closed"),
        (parsed(&["pay=/pay?a=1"]), "query"),
        (parsed(&["pay=/a/../b"]), "`..`"),
        (parsed(&["pay=* /pay"]), "leave the methods out"),
        (parsed(&["a=GET /{x}", "b=GET /{y}"]), "same method and path"),
        (vec![Route::new("pay").idempotent(true)], "needs a path"),
        (vec![post().retry_on("503".parse().unwrap())], "idempotent = true"),
        (vec![post().idempotent(true), post().idempotent(false)], "twice"),
    ] {
        let error = Table::new(routes.into_iter().fold(Profile::new(), Profile::route)).unwrap_err();
        assert!(error.0.starts_with("the route \"") && error.0.contains(advice), "{error}");
    }
}

#[test]
fn the_operations_of_a_document_get_what_written_routes_leave() {
    let document = json!({
        "servers": [{"url": "https://{region}.shop.example/{version}", "variables": {"version": {"default": "v1"}}}],
        "paths": {
            "/": {"get": {}},
            "/orders/{id}": {"parameters": [], "get": {"operationId": "getOrder"}, "delete": {"operationId": "delete"}},
            "/orders/{id}:cancel": {"post": {"operationId": "get-order"}},
            "/admin/users": {"$ref": "#/components/pathItems/users"},
            "x-note": {"get": {}},
        },
        "components": {"pathItems": {"users": {"get": {}}}},
    });
    let profile = Profile::new().route(Route::new("get_order").idempotent(false));
    let with_base = |profile: Profile, base| Table::new(profile.openapi(&document, base).unwrap()).unwrap();
    let table = with_base(profile.route("admin=/v1/admin/*".parse().unwrap()), None);
    for (request, expected) in [
        ("GET /v1/", "get:get_root"),
        ("GET /v1/orders/7", "get:get_order"),
        ("DELETE /v1/orders/7", "delete:delete_orders_id"),
        ("POST /v1/orders/7:cancel", "post:get_order_2"),
        ("GET /v1/admin/users", "get:admin"),
        ("GET /orders/7", "get"),
    ] {
        assert_eq!(reach(&table, request), expected, "{request}");
    }
    assert!(!table.methods[table.select(0, b"GET", "/v1/orders/7")].is_idempotent);
    assert_eq!(reach(&with_base(Profile::new(), Some("/")), "GET /admin/users"), "get:get_admin_users");
    for wrong in [json!([]), json!({"paths": {"/a": {"$ref": "other.json"}}})] {
        assert!(Profile::new().openapi(&wrong, None).is_err(), "{wrong}");
    }
}
