//! A service whose contract is a `.proto` file. Its messages pass the gateway unchanged.

use qmesh::{Context, NodeBuilder, Status};

pub(super) use self::protos::bench::v1::MirrorContract;
use self::protos::bench::v1::{Mirror, MirrorServer, Parcel};

mod protos {
    qmesh::include_protos!("mirror");
}

struct Service;

/// Adds the service to a node.
pub(super) fn serve(builder: NodeBuilder) -> NodeBuilder {
    builder.serve(MirrorServer::new(|| Service))
}

// === impl Service ===

impl Mirror for Service {
    async fn echo(&self, _: &Context, request: Parcel) -> Result<Parcel, Status> {
        Ok(request)
    }
}
