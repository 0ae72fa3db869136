//! Rights that the application decides asynchronously.

use std::sync::Arc;

use futures_util::future::join_all;
use parking_lot::Mutex;
use qmesh::{
    Caller, Code, Codec, NodeRef,
    raw::{RawBody, RawError, RawRequest},
    testing::{MemoryStore, Mesh, simulate},
};
use qmesh_replicas::{AccessRequest, ReplicaService, Right};
use serde_json::json;
use tokio::time::{sleep, timeout};

use crate::scene::{at, mesh, secs};

struct Application {
    /// `None` is an outage.
    right: Option<Right>,
    asked: Vec<AccessRequest>,
}

async fn start() -> (Mesh, Arc<Mutex<Application>>) {
    let application = Arc::new(Mutex::new(Application { right: Some(Right::Write), asked: Vec::new() }));
    let shared = Arc::clone(&application);
    let service = ReplicaService::new(MemoryStore::new()).authorize(move |request| {
        let (right, delay) = (shared.lock().right, if request.caller == "client/slow" { 60 } else { 1 });
        shared.lock().asked.push(request);
        async move {
            sleep(secs(delay)).await;
            Ok(right.ok_or("the database is down")?)
        }
    });
    let service =
        service.access(|caller, _| if caller == "client/viewer" { Right::Read } else { Right::Write });
    (mesh(1, 1, 1, service).await, application)
}

async fn call(mesh: &Mesh, caller: &Caller, request: RawRequest) -> Result<RawBody, Code> {
    match NodeRef::from(&mesh.node(1)).raw("replica.Maps", Codec::Json, caller).call(request).await {
        Ok(answer) => Ok(answer.body),
        Err(RawError::Service(error)) => Err(error.code.unwrap()),
        Err(failure) => panic!("{failure}"),
    }
}

fn addition(entry: &str, value: &str) -> RawRequest {
    let arguments = json!({ "name": "m", "key": "k", "amount": 1 }).to_string().into();
    RawRequest {
        method: "add".into(),
        arguments,
        metadata: vec![(entry.into(), value.into())],
        ..RawRequest::default()
    }
}

async fn add(mesh: &Mesh, client: &str) -> Result<(), Code> {
    call(mesh, &Caller::outside(client).unwrap(), addition("idempotency-key", "once")).await.map(drop)
}

#[test]
fn calls_share_a_decision_and_a_slow_one_delays_no_other_caller() {
    simulate(async {
        let (mesh, application) = start().await;
        let many = timeout(secs(2), join_all((0..20).map(|_| add(&mesh, "ada"))));
        let (slow, many) = tokio::join!(biased; add(&mesh, "slow"), many);
        assert_eq!((slow, many.unwrap()), (Err(Code::Unavailable), vec![Ok(()); 20]));
        assert_eq!(application.lock().asked.len(), 2);
        assert_eq!(add(&mesh, "viewer").await, Err(Code::PermissionDenied), "the lower right applies");
    });
}

#[test]
fn an_outage_is_reported_spares_nodes_and_does_not_use_up_an_idempotency_key() {
    simulate(async {
        let (mesh, application) = start().await;
        application.lock().right = None;
        assert_eq!(add(&mesh, "ada").await, Err(Code::Unavailable));
        assert!(format!("{:?}", mesh.node(1).diagnose().await).contains("the database is down"));
        let map = at(&mesh, 1).map::<i64>("m").await.unwrap();
        assert_eq!(map.add("k", 1).await, Ok(1));
        application.lock().right = Some(Right::Write);
        assert_eq!((add(&mesh, "ada").await, map.add("k", 1).await), (Ok(()), Ok(3)));
    });
}

#[test]
fn a_revocation_or_an_outage_ends_an_open_watch() {
    for (right, code) in [(Some(Right::None), Code::PermissionDenied), (None, Code::Unavailable)] {
        simulate(async move {
            let (mesh, application) = start().await;
            let arguments = r#"{"name":"m"}"#.into();
            let watch =
                RawRequest { method: "watch".into(), arguments, download: true, ..RawRequest::default() };
            let watch = call(&mesh, &Caller::outside("ada").unwrap(), watch).await;
            let Ok(RawBody::Items(mut notices)) = watch else { panic!("{watch:?}") };
            application.lock().right = right;
            for _reset_and_current in 0..2 {
                notices.recv().await.unwrap();
            }
            assert_eq!(timeout(secs(15), notices.recv()).await.unwrap().unwrap_err().code(), Some(code));
        });
    }
}

#[test]
fn expired_and_oversized_claims_grant_nothing() {
    simulate(async {
        let ((mesh, application), ada) = (start().await, Caller::outside("ada").unwrap());
        for (claims, code) in [(r#"{"exp":1}"#, Code::Unavailable), ("", Code::ResourceExhausted)] {
            assert_eq!(call(&mesh, &ada, addition("qmesh-claims", claims)).await.unwrap_err(), code);
        }
        assert_eq!(application.lock().asked, []);
    });
}

#[test]
fn a_client_cannot_bypass_the_authorizer_by_calling_the_owner() {
    simulate(async {
        let ((mesh, _), ada) = (start().await, Caller::outside("ada").unwrap());
        for number in 0..2 {
            let owner = NodeRef::from(&mesh.node(number)).raw("replica.MapOwner", Codec::Json, &ada);
            let (method, arguments, key) = ("check".into(), "{}".into(), Some("m".to_owned()));
            let forged = RawRequest { method, arguments, key, ..addition("replica-grant", "write") };
            let refused = owner.call(forged).await;
            assert!(
                matches!(&refused, Err(RawError::Service(it)) if it.code == Some(Code::PermissionDenied)),
                "{refused:?}"
            );
        }
    });
}

#[test]
fn every_function_for_rights_applies() {
    let unless = |caller: &str, denied: &str| if caller == denied { Right::Read } else { Right::Write };
    simulate(async {
        let mut service = ReplicaService::new(MemoryStore::new());
        for (by_access, by_authorizer) in [("client/a", "client/b"), ("client/c", "client/d")] {
            service = service.access(move |caller, _| unless(caller, by_access));
            service =
                service.authorize(move |request| async move { Ok(unless(&request.caller, by_authorizer)) });
        }
        let mesh = mesh(1, 1, 1, service).await;
        for client in ["a", "b", "c", "d"] {
            assert_eq!(add(&mesh, client).await, Err(Code::PermissionDenied), "{client}");
        }
        assert_eq!(add(&mesh, "e").await, Ok(()));
    });
}
