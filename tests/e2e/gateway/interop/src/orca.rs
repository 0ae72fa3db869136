//! ORCA (Open Request Cost Aggregation) load reports, which gRPC's interop cases `orca_per_rpc` and
//! `orca_oob` set and read back.

use data_encoding::BASE64;
use futures_util::stream;
use qmesh::{Code, Codec, Context, Receiver, Status};
use tokio::sync::watch;

use self::protos::xds::service::orca::v3::{OpenRcaService, ReportRequest};
pub(crate) use self::protos::xds::service::orca::v3::{OpenRcaServiceServer, Report};

mod protos {
    qmesh::include_protos!("orca");
}

/// The report of the whole server.
#[derive(Clone, Default)]
pub(crate) struct Load(pub(crate) watch::Sender<Report>);

/// Adds the report of one call to its trailers.
pub(crate) fn add_trailer(cx: &Context, report: &Report) -> Result<(), Status> {
    let internal = |text: String| Status::new(Code::Internal, text);
    let bytes = Codec::Protobuf.encode(report).map_err(|error| internal(error.to_string()))?;
    cx.add_trailer("endpoint-load-metrics-bin", BASE64.encode(&bytes))
        .map_err(|error| internal(error.to_string()))
}

impl OpenRcaService for Load {
    async fn stream_core_metrics(&self, _: &Context, _: ReportRequest) -> Result<Receiver<Report>, Status> {
        let mut reports = self.0.subscribe();
        reports.mark_changed();
        Ok(Receiver::from_stream(stream::unfold(reports, |mut reports| async move {
            reports.changed().await.ok()?;
            let report = reports.borrow_and_update().clone();
            Some((Ok(report), reports))
        })))
    }
}
