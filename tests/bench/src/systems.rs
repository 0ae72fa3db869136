//! The systems, each in its own file.
//!
//! To add a system, write one file that implements `System` and `Client`, and name it in
//! [`SYSTEMS`].

#[cfg(feature = "peers")]
mod nats;
mod pipeline;
mod qmesh;
mod qtalk;
mod quinn;
mod quinn_fewer_acks;
mod quinn_pipelined;
mod quinn_spawn;
mod ractor;
#[cfg(feature = "peers")]
mod tarpc;
mod tcp_pipelined;
#[cfg(feature = "peers")]
mod tonic_mtls;

use qmesh_bench_harness::system::Entry;

/// All systems, in the order in which a round measures them.
pub(crate) static SYSTEMS: &[Entry] = &[
    Entry::of::<qmesh::Qmesh<qmesh::OneThread>>(),
    Entry::of::<qmesh::Qmesh<qmesh::Unix>>(),
    Entry::of::<qmesh::Qmesh<qmesh::Tcp>>(),
    Entry::of::<qmesh::Qmesh<qmesh::Watched>>(),
    Entry::of::<qmesh::Qmesh<qmesh::Workers>>(),
    Entry::of::<qmesh::Qmesh<qmesh::UnixWorkers>>(),
    Entry::of::<qmesh::Qmesh<qmesh::Shard>>(),
    Entry::of::<qmesh::Computing<qmesh::OneThread>>(),
    Entry::of::<qmesh::Computing<qmesh::Workers>>(),
    Entry::of::<qmesh::Qmesh<qmesh::Unrecorded>>(),
    Entry::of::<qmesh::Qmesh<qmesh::Unsampled>>(),
    Entry::of::<qmesh::Qmesh<qmesh::SampledInPart>>(),
    Entry::of::<qmesh::Qmesh<qmesh::Sampled>>(),
    Entry::of::<qtalk::Qtalk>(),
    Entry::of::<quinn_pipelined::QuinnPipelined>(),
    Entry::of::<quinn_fewer_acks::QuinnFewerAcks>(),
    Entry::of::<quinn_spawn::QuinnSpawn>(),
    Entry::of::<tcp_pipelined::TcpPipelined>(),
    #[cfg(feature = "peers")]
    Entry::of::<tonic_mtls::TonicMtls>(),
    #[cfg(feature = "peers")]
    Entry::of::<qmesh::GrpcGateway>(),
    #[cfg(feature = "peers")]
    Entry::of::<qmesh::ProtoGateway>(),
    #[cfg(feature = "peers")]
    Entry::of::<qmesh::GraphQlGateway>(),
    #[cfg(feature = "peers")]
    Entry::of::<tarpc::Tarpc>(),
    #[cfg(feature = "peers")]
    Entry::of::<nats::Nats>().needing("nats-server"),
    Entry::of::<ractor::Ractor>(),
    #[cfg(feature = "peers")]
    Entry::of_package(
        "qmesh-bench-cluster",
        "ractor_cluster",
        &["latency", "calls64", "calls256", "calls16k", "oneway", "oneway8"],
    ),
];
