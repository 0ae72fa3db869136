//! The server behaviour that gRPC's interop tests require.

use std::time::Duration;

use qmesh::{Code, Context, Failure, Receiver, Sender, Status};

pub(crate) use self::protos::grpc::testing::TestServiceServer;
use self::protos::grpc::testing::{
    BoolValue, EchoStatus, Empty, Payload, ResponseParameters, SimpleRequest, SimpleResponse,
    StreamingInputCallRequest, StreamingInputCallResponse, StreamingOutputCallRequest,
    StreamingOutputCallResponse, TestOrcaReport, TestService,
};
use crate::orca::{self, Load, Report};

mod protos {
    qmesh::include_protos!("interop");
}

const ECHO_HEADER: &str = "x-grpc-test-echo-initial";
const ECHO_TRAILER: &str = "x-grpc-test-echo-trailing-bin";
const ENCODING: &str = "grpc-encoding";

type Responses = Result<Receiver<StreamingOutputCallResponse>, Status>;

/// The service. Its only state is the load report.
#[derive(Clone)]
pub(crate) struct Interop(pub(crate) Load);

impl TestService for Interop {
    async fn empty_call(&self, _: &Context, _: Empty) -> Result<Empty, Status> {
        Ok(Empty {})
    }

    async fn unary_call(&self, cx: &Context, request: SimpleRequest) -> Result<SimpleResponse, Status> {
        echo_metadata(cx)?;
        echo_status(request.response_status)?;
        check_compression(cx, request.expect_compressed)?;
        compress_if(cx, is_set(request.response_compressed))?;
        if let Some(requested) = request.orca_per_query_report {
            orca::add_trailer(cx, &report(requested))?;
        }
        Ok(SimpleResponse { payload: Some(zeros(request.response_size)?), ..SimpleResponse::default() })
    }

    async fn cacheable_unary_call(
        &self,
        cx: &Context,
        request: SimpleRequest,
    ) -> Result<SimpleResponse, Status> {
        self.unary_call(cx, request).await
    }

    async fn streaming_output_call(&self, cx: &Context, request: StreamingOutputCallRequest) -> Responses {
        let compression_flags =
            request.response_parameters.iter().map(|requested| is_set(requested.compressed));
        let uncompressed = compression_flags.enumerate().filter(|(_, should_compress)| !should_compress);
        let uncompressed: Vec<_> = uncompressed.map(|(position, _)| position.to_string()).collect();
        compress_if(cx, true)?;
        if !uncompressed.is_empty() {
            cx.add_header("qmesh-uncompressed", uncompressed.join(",")).map_err(internal)?;
        }
        self.full_duplex_call(cx, Receiver::of([request])).await
    }

    async fn streaming_input_call(
        &self,
        cx: &Context,
        mut requests: Receiver<StreamingInputCallRequest>,
    ) -> Result<StreamingInputCallResponse, Status> {
        let mut bytes = 0;
        while let Some(request) = requests.recv().await.map_err(internal)? {
            check_compression(cx, request.expect_compressed)?;
            bytes += request.payload.map_or(0, |payload| payload.body.len());
        }
        Ok(StreamingInputCallResponse { aggregated_payload_size: bytes.try_into().map_err(internal)? })
    }

    async fn full_duplex_call(
        &self,
        cx: &Context,
        requests: Receiver<StreamingOutputCallRequest>,
    ) -> Responses {
        echo_metadata(cx)?;
        let (load, (sender, responses)) = (self.0.clone(), qmesh::stream(1));
        cx.spawn(async move {
            match respond(requests, &sender, &load).await {
                Ok(()) => sender.finish(),
                Err(failure) => sender.fail(failure),
            }
        });
        Ok(responses)
    }

    async fn half_duplex_call(
        &self,
        cx: &Context,
        requests: Receiver<StreamingOutputCallRequest>,
    ) -> Responses {
        self.full_duplex_call(cx, Receiver::of(requests.collect().await.map_err(internal)?)).await
    }

    async fn unimplemented_call(&self, _: &Context, _: Empty) -> Result<Empty, Status> {
        Err(Status::new(Code::Unimplemented, "the interop tests require this method to be unimplemented"))
    }
}

async fn respond(
    mut requests: Receiver<StreamingOutputCallRequest>,
    responses: &Sender<StreamingOutputCallResponse>,
    load: &Load,
) -> Result<(), Failure> {
    while let Some(request) = requests.recv().await? {
        echo_status(request.response_status)?;
        if let Some(requested) = request.orca_oob_report {
            load.0.send_replace(report(requested));
        }
        for ResponseParameters { size, interval_us, .. } in request.response_parameters {
            tokio::time::sleep(Duration::from_micros(interval_us.unsigned_abs().into())).await;
            responses.send(StreamingOutputCallResponse { payload: Some(zeros(size)?) }).await?;
        }
    }
    Ok(())
}

fn report(requested: TestOrcaReport) -> Report {
    let TestOrcaReport { cpu_utilization, memory_utilization, request_cost, utilization } = requested;
    Report { cpu_utilization, mem_utilization: memory_utilization, request_cost, utilization }
}

fn echo_metadata(cx: &Context) -> Result<(), Status> {
    if let Some(value) = cx.metadata().get(ECHO_HEADER) {
        cx.add_header(ECHO_HEADER, value).map_err(internal)?;
    }
    if let Some(value) = cx.metadata().get(ECHO_TRAILER) {
        cx.add_trailer(ECHO_TRAILER, value).map_err(internal)?;
    }
    Ok(())
}

fn echo_status(requested: Option<EchoStatus>) -> Result<(), Status> {
    let status = requested.and_then(|requested| {
        Some(Status::new(Code::from_number(requested.code.try_into().ok()?)?, requested.message))
    });
    status.map_or(Ok(()), Err)
}

/// Fails if the client expects compression but the call is uncompressed. A handler learns whether a call is
/// compressed, but not whether each of its messages is.
fn check_compression(cx: &Context, expected: Option<BoolValue>) -> Result<(), Status> {
    if is_set(expected) && cx.metadata().get(ENCODING).is_none() {
        return Err(Status::new(Code::InvalidArgument, "the request is not compressed"));
    }
    Ok(())
}

fn compress_if(cx: &Context, should_compress: bool) -> Result<(), Status> {
    cx.add_header(ENCODING, if should_compress { "gzip" } else { "identity" }).map_err(internal)
}

fn is_set(flag: Option<BoolValue>) -> bool {
    flag.is_some_and(|flag| flag.value)
}

fn zeros(size: i32) -> Result<Payload, Status> {
    let size =
        size.try_into().map_err(|_negative| Status::new(Code::InvalidArgument, "a size is negative"))?;
    Ok(Payload { body: vec![0; size].into(), ..Payload::default() })
}

fn internal(error: impl std::fmt::Display) -> Status {
    Status::new(Code::Internal, error.to_string())
}
