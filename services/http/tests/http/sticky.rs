//! Sessions stay at one instance, unless that fails, drains or has no share of the requests.

use std::collections::BTreeSet;

use axum::{Router, extract::Request};
use futures_util::future::join_all;
use http::{HeaderName, StatusCode, header::SET_COOKIE};
use qmesh::testing::Mesh;
use qmesh_http::{Client, Profile, Route};
use tokio::time::sleep;

use crate::fixture::*;

/// Three instances that answer with their number. The third has version 2, and the first fails while `faults` is odd.
async fn start(sticky: &'static str, faults: &Counter) -> Mesh {
    let faults = faults.clone();
    serve(3, move |node| {
        let faults = faults.clone();
        let respond = move |request: Request| async move {
            let (path, is_faulty) = (request.uri().path(), node == SERVER && faults.get() % 2 == 1);
            let fails = is_faulty || path == "/broken" || request.uri().query() == Some("broken");
            (if fails { StatusCode::INTERNAL_SERVER_ERROR } else { StatusCode::OK }, node.to_string())
        };
        let retried = Route::new("login").path("/login").retry_on("500".parse().unwrap());
        let profile = Profile::new().route(retried).sticky(sticky.parse().unwrap());
        let server = web_with(Router::new().fallback(respond), profile);
        server.version(if node == 3 { "2" } else { "1" })
    })
    .await
}

/// A client that keeps the cookie that it is given.
struct Session {
    header: (HeaderName, String),
}

impl Session {
    fn many(count: usize, header: &str, value: &str) -> Vec<Self> {
        let new = |number: usize| Self {
            header: (header.parse().unwrap(), value.replace('#', &number.to_string())),
        };
        (0..count).map(new).collect()
    }

    async fn get(&mut self, client: &Client, path: &str) -> (StatusCode, usize) {
        let mut request = get(path);
        request.headers_mut().insert(&self.header.0, self.header.1.parse().unwrap());
        let (head, body) = soon(client.send(request)).await.unwrap().into_parts();
        if let Some(cookie) = head.headers.get(SET_COOKIE) {
            self.header.1 = format!("a=1; {}", cookie.to_str().unwrap().split(';').next().unwrap());
        }
        (head.status, str::from_utf8(&body.bytes(9).await.unwrap()).unwrap().parse().unwrap())
    }
}

/// The instance of each session, whose request must succeed.
async fn instances(sessions: &mut [Session], client: &Client) -> Vec<usize> {
    let responses = join_all(sessions.iter_mut().map(|it| it.get(client, "/"))).await;
    assert!(responses.iter().all(|(status, _)| status.is_success()), "{responses:?}");
    responses.into_iter().map(|(_, instance)| instance).collect()
}

const KINDS: [(&str, &str, &str); 4] = [
    ("cookie", "cookie", "a=1"),
    ("cookie:sid", "cookie", "xsid=1; sid=#"),
    ("header:x-user", "x-user", "#"),
    ("address", "x-forwarded-for", "192.0.2.1, 2001:db8::#"),
];

#[tokio::test(start_paused = true)]
async fn a_session_keeps_its_instance_at_every_caller_until_that_stops() {
    for (sticky, header, value) in KINDS {
        let mesh = start(sticky, &Counter::default()).await;
        let (client, sessions) = (client(&mesh, CALLER), &mut Session::many(60, header, value));
        let first = instances(sessions, &client).await;
        assert_eq!(BTreeSet::from_iter(&first).len(), 3, "{sticky}");
        // Neither a path that is broken for all, nor one that is broken for one user, is retried or ejects an instance.
        let elsewhere = first.iter().position(|instance| *instance != first[0]).unwrap();
        let neighbour = first.iter().rposition(|instance| *instance == first[0]).unwrap();
        for (user, path) in [(0, "/broken"), (neighbour, "/broken"), (0, "/?broken")].repeat(60) {
            assert_eq!(
                sessions[user].get(&client, path).await,
                (StatusCode::INTERNAL_SERVER_ERROR, first[0]),
                "{sticky}"
            );
            sessions[elsewhere].get(&client, "/").await;
        }
        assert_eq!(instances(sessions, &client).await, first, "{sticky}");
        assert_eq!(instances(sessions, &crate::fixture::client(&mesh, 2)).await, first, "{sticky}");
        mesh.stop(SERVER).await;
        let second = instances(sessions, &client).await;
        assert!(
            first.iter().zip(&second).all(|(before, now)| (before == now) == (*before != SERVER)),
            "{sticky}"
        );
        mesh.restart(SERVER).await;
        sleep(5 * SECOND).await;
        let expected = if sticky == "cookie" { second } else { first };
        assert_eq!(instances(sessions, &client).await, expected, "{sticky}");
        finish(mesh).await;
    }
}

#[tokio::test(start_paused = true)]
async fn sessions_leave_an_instance_that_is_ejected() {
    for (sticky, header, value) in KINDS {
        let faults = Counter::default();
        let mesh = start(sticky, &faults).await;
        let (client, sessions) = (client(&mesh, CALLER), &mut Session::many(30, header, value));
        instances(sessions, &client).await;
        faults.add(1);
        let mut failures = 0;
        for _ in 0..20 {
            for session in &mut *sessions {
                failures += usize::from(session.get(&client, "/").await.0 != 200);
            }
        }
        assert!(failures <= 40, "{sticky}: {failures} of 600");
        assert!(!instances(sessions, &client).await.contains(&SERVER));
        finish(mesh).await;
    }
}

#[tokio::test(start_paused = true)]
async fn sessions_follow_the_shares_of_versions_and_the_weights() {
    for (sticky, header, value) in KINDS {
        let mesh = start(sticky, &Counter::default()).await;
        let (client, sessions) = (client(&mesh, CALLER), &mut Session::many(300, header, value));
        apply(&mesh, "[service.web]\nsplit = { \"1\" = 95, \"2\" = 5 }").await;
        let first = instances(sessions, &client).await;
        assert!((5..30).contains(&first.iter().filter(|it| **it == 3).count()), "{sticky}: {first:?}");
        assert_eq!(instances(sessions, &client).await, first, "{sticky}");
        apply(&mesh, "[service.web]\nsplit = { \"1\" = 100, \"2\" = 0 }\nweights = { node-1 = 0 }").await;
        assert_eq!(instances(sessions, &client).await, [2; 300], "{sticky}");
        finish(mesh).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_session_belongs_to_the_instance_that_has_answered_its_retry() {
    let faults = Counter::default();
    let mesh = start("cookie", &faults).await;
    let (client, sessions) = (client(&mesh, CALLER), &mut Session::many(12, "cookie", "a=1"));
    faults.add(1);
    let logins = join_all(sessions.iter_mut().map(|it| it.get(&client, "/login"))).await;
    let first = Vec::from_iter(logins.into_iter().map(|(_, instance)| instance));
    assert!(mesh.node(CALLER).counts().retries > 0);
    faults.add(1);
    assert_eq!(instances(sessions, &client).await, first);
    finish(mesh).await;
}
