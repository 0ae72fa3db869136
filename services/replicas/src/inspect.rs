//! `replica.Inspect`: maps, presence and documents, for operators.
//!
//! It runs on the owners' nodes, which have the store. In reading order: `operator` checks rules and rights, `open`
//! lists the open names, `stored` lists the stored ones, and `content` shows one name.

mod content;
mod open;
mod operator;
mod stored;

use std::{sync::Arc, time::Duration};

use qmesh::{
    Context, ErrorCode as _, Server, Status,
    inspect::{Cell, Inspection, Request, Tone, View},
    server::Decision,
};
use tokio::time::timeout;

use self::operator::Operator;
pub(crate) use self::stored::Stores;
use crate::{access::Access, census::Kind, error::Error};

/// How long a view waits for owners, the store and the authorizer.
const VIEW_TIMEOUT: Duration = Duration::from_millis(2800);

/// The replicated data of the mesh, for operators.
#[qmesh::service(name = "replica.Inspect", internal, advice = "use `qmesh inspect`")]
pub(crate) trait Inspect {
    /// Shows the open names. The path `KIND/NAME/KEY` shows a value, and its beginnings show lists.
    #[idempotent]
    async fn inspect(&self, cx: &Context, request: Request) -> Result<View, Status>;
}

#[derive(Clone)]
struct Handler {
    stores: Arc<Stores>,
    access: Access,
}

pub(crate) fn server(stores: Stores, access: Access) -> Server<InspectContract, impl Inspect> {
    let handler = Handler { stores: Arc::new(stores), access };
    InspectServer::new(move || handler.clone())
        .version(qmesh_ingress::BUILT_IN_VERSION)
        .inspection(Inspection::shared("Replicas"))
        .authorize(|caller, _, _| if caller.is_external() { Decision::Deny } else { Decision::Allow })
}

impl Inspect for Handler {
    async fn inspect(&self, cx: &Context, request: Request) -> Result<View, Status> {
        let why = match timeout(VIEW_TIMEOUT, Box::pin(self.view(cx, &request))).await {
            Ok(None) => return Err(request.not_found()),
            Ok(Some(Ok(view))) => return Ok(view),
            Ok(Some(Err(error))) if error.is_transient() => error.to_string(),
            Ok(Some(Err(error))) => return Err(Status::new(error.code(), error.to_string())),
            Err(_late) => "its owner, the store or the authorizer did not answer".to_owned(),
        };
        let title = request.path.last().map_or("Replicas", String::as_str);
        Ok(View::new(title).note(Cell::from(format!("It cannot be read now: {why}")).tone(Tone::Warn)))
    }
}

impl Handler {
    async fn view(&self, cx: &Context, request: &Request) -> Option<Result<View, Error>> {
        let (operator, stores) = (&Operator { cx, access: &self.access }, &*self.stores);
        Some(match request.segments()[..] {
            [] => open::view(operator, request).await,
            ["map"] => stores.view(operator, Kind::Map, request).await,
            ["map", name] => content::map(operator, stores, name, request).await,
            ["map", name, key] => content::value(operator, stores, name, key).await,
            ["document"] => stores.view(operator, Kind::Document, request).await,
            ["document", name] => content::document(operator, stores, name).await,
            ["presence", name] => content::room(operator, Kind::Presence, name, request).await,
            ["presence", name, id] => content::member(operator, Kind::Presence, name, id).await,
            ["awareness", name] => content::room(operator, Kind::Awareness, name, request).await,
            ["awareness", name, id] => content::member(operator, Kind::Awareness, name, id).await,
            _ => return None,
        })
    }
}
