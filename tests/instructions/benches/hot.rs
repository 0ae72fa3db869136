//! Counts the instructions of the hot paths. Each has a budget: its count when the budget was set,
//! plus 5 %, or 10 % over QUIC.
//!
//! Each path runs [`TIMES`] times, so that the surrounding code is negligible. Budgets are per iteration.

use std::hint::black_box;

use gungraun::{
    Callgrind, EventKind, LibraryBenchmarkConfig, library_benchmark, library_benchmark_group, main,
};
use opentelemetry::trace::noop::NoopTracerProvider;
use qmesh::{
    ServiceClient, Telemetry,
    diagnostics::Sampling,
    instructions::{Queue, decode_frames, encode_frames, pick},
};
use qmesh_instructions::{Counted, Loopback, PeerContract, PeerServer, Sum, World};
use tower::layer::util::Identity;

const TIMES: u64 = 1000;
/// Number of iterations for a path over QUIC: enough for many batches.
const TIMES_OVER_QUIC: u64 = 64_000;

/// Fails if a path exceeds `instructions` by more than 5 %.
fn budget(instructions: u64) -> LibraryBenchmarkConfig {
    instruction_limit(instructions * TIMES * 105 / 100)
}

/// Fails if a path over QUIC exceeds `instructions` by more than 10 %. These counts vary by up to 6 % between
/// runs, and the encryption code depends on the CPU.
fn quic_budget(instructions: u64) -> LibraryBenchmarkConfig {
    instruction_limit(instructions * TIMES_OVER_QUIC * 110 / 100)
}

fn instruction_limit(limit: u64) -> LibraryBenchmarkConfig {
    let mut config = LibraryBenchmarkConfig::default();
    config.tool(Callgrind::default().hard_limits([(EventKind::Ir, limit)]));
    config
}

/// Both nodes run the service, and the first node calls itself. Here and below, `furnish` takes a closure
/// that configures each node, for example by adding services.
fn local_service() -> World {
    World::new(false, |mesh| mesh.furnish(|_, node| node.serve(PeerServer::new(Sum::default))))
}

/// One node calls the other.
fn remote_service() -> World {
    World::new(true, |mesh| {
        mesh.furnish(|site, node| match site.number() {
            0 => node.serve(PeerServer::new(Sum::default)),
            _ => node,
        })
    })
}

/// One node calls the other, under a policy that names other calls.
fn under_policy() -> World {
    remote_service().apply(
        r#"{"allow": [{"line": 1, "callers": ["node/*"], "calls": ["*/*"]}],
            "deny": [{"scope": {"line": 2, "callers": ["*"], "calls": ["instructions.Peer/sum"]}, "audit": true}],
            "services": {"other.Service": {"defaults": {"retries": {"line": 3, "value": 1}}}}}"#,
    )
}

/// One node balances its calls across three others.
fn three_instances() -> World {
    World::new(true, |mesh| {
        mesh.nodes(4).furnish(|site, node| match site.number() {
            1 => node,
            _ => node.serve(PeerServer::new(Sum::default)),
        })
    })
}

/// One node calls the other, with a layer on each side.
fn layered() -> World {
    let world = World::new(true, |mesh| {
        mesh.furnish(|site, node| match site.number() {
            0 => node.serve(PeerServer::new(Sum::default).layer(Identity::new())),
            _ => node,
        })
    });
    world.with(|client| client.layer(Identity::new()))
}

/// One node calls the other. Both have a tracer that samples nothing.
fn unsampled() -> World {
    World::new(true, |mesh| {
        mesh.furnish(|site, node| {
            let node = node.telemetry(Telemetry::none().traces(&NoopTracerProvider::new(), Sampling::Never));
            if site.number() == 0 { node.serve(PeerServer::new(Sum::default)) } else { node }
        })
    })
}

/// One node calls the other. Each retains up to `per_second` traces per second.
fn retaining_traces(per_second: u32) -> World {
    World::retaining_traces(per_second, true, |mesh| {
        mesh.furnish(|site, node| match site.number() {
            0 => node.serve(PeerServer::new(Sum::default)),
            _ => node,
        })
    })
}

const PAYLOAD: [u8; 64] = [7; 64];

#[library_benchmark(config = budget(63))]
fn frame_encode() -> usize {
    encode_frames(black_box(TIMES as usize), &PAYLOAD).len()
}

#[library_benchmark(config = budget(15))]
#[bench::of_64_bytes(encode_frames(TIMES as usize, &PAYLOAD))]
fn frame_decode(bytes: bytes::Bytes) -> usize {
    decode_frames(black_box(bytes))
}

#[library_benchmark(config = budget(150))]
#[bench::queue(Queue::new(64))]
fn admission(queue: Queue<PeerContract>) -> usize {
    queue.admit(black_box(TIMES as usize))
}

#[library_benchmark(config = budget(170))]
#[bench::one_service(remote_service())]
fn directory_lookup(world: World) -> Counted<usize> {
    world.count(|world| world.look_up(black_box(TIMES as usize)))
}

#[library_benchmark(config = budget(98))]
#[bench::one_endpoint(remote_service())]
fn endpoint_pick(world: World) -> Counted<usize> {
    world.count(|world| pick(&world.client, black_box(TIMES as usize)))
}

#[library_benchmark(config = budget(10_202))]
#[bench::one_at_a_time(local_service())]
fn call_in_one_node(world: World) -> Counted<u64> {
    world.count(|world| world.call(black_box(TIMES)))
}

#[library_benchmark(config = budget(23_896))]
#[bench::one_at_a_time(remote_service())]
fn call_between_nodes(world: World) -> Counted<u64> {
    world.count(|world| world.call(black_box(TIMES)))
}

#[library_benchmark(config = budget(23_896))]
#[bench::one_at_a_time(under_policy())]
fn call_not_in_policy(world: World) -> Counted<u64> {
    world.count(|world| world.call(black_box(TIMES)))
}

#[library_benchmark(config = budget(24_691))]
#[bench::one_at_a_time(three_instances())]
fn call_balanced(world: World) -> Counted<u64> {
    world.count(|world| world.call(black_box(TIMES)))
}

#[library_benchmark(config = budget(23_924))]
#[bench::one_at_a_time(retaining_traces(0))]
fn call_unrecorded(world: World) -> Counted<u64> {
    world.count(|world| world.call(black_box(TIMES)))
}

#[library_benchmark(config = budget(50_770))]
#[bench::one_at_a_time(retaining_traces(1_000_000))]
fn call_kept(world: World) -> Counted<u64> {
    world.count(|world| world.call(black_box(TIMES)))
}

#[library_benchmark(config = budget(24_463))]
#[bench::one_at_a_time(unsampled())]
fn call_unsampled(world: World) -> Counted<u64> {
    world.count(|world| world.call(black_box(TIMES)))
}

#[library_benchmark(config = budget(40_082))]
#[bench::one_at_a_time(layered())]
fn call_through_layers(world: World) -> Counted<u64> {
    world.count(|world| world.call(black_box(TIMES)))
}

#[library_benchmark(config = budget(1_991))]
#[bench::flat_out(local_service())]
fn send_in_one_node(world: World) -> Counted<u64> {
    world.count(|world| world.send(black_box(TIMES)))
}

#[library_benchmark(config = budget(955))]
#[bench::flat_out(remote_service())]
fn send_between_nodes(world: World) -> Counted<u64> {
    world.count(|world| world.send(black_box(TIMES)))
}

#[library_benchmark(config = quic_budget(8_735))]
#[bench::by_64_callers(Loopback::warmed_by(Loopback::call))]
fn call_over_quic(nodes: Loopback) -> Loopback {
    nodes.call(black_box(TIMES_OVER_QUIC));
    nodes
}

#[library_benchmark(config = quic_budget(9_227))]
#[bench::by_64_callers(Loopback::with_servers(3, Loopback::call))]
fn call_balanced_over_quic(nodes: Loopback) -> Loopback {
    nodes.call(black_box(TIMES_OVER_QUIC));
    nodes
}

#[library_benchmark(config = quic_budget(2_096))]
#[bench::flat_out(Loopback::warmed_by(Loopback::send))]
fn send_over_quic(nodes: Loopback) -> Loopback {
    nodes.send(black_box(TIMES_OVER_QUIC));
    nodes
}

#[library_benchmark(config = quic_budget(2_584))]
#[bench::flat_out(Loopback::warmed_by(Loopback::receive))]
fn item_over_quic(nodes: Loopback) -> Loopback {
    nodes.receive(black_box(TIMES_OVER_QUIC));
    nodes
}

library_benchmark_group!(
    name = pieces,
    benchmarks = [frame_encode, frame_decode, admission, directory_lookup, endpoint_pick]
);
library_benchmark_group!(
    name = calls,
    benchmarks = [
        call_in_one_node,
        call_between_nodes,
        call_not_in_policy,
        call_balanced,
        call_unrecorded,
        call_kept,
        call_unsampled,
        call_through_layers,
        send_in_one_node,
        send_between_nodes
    ]
);
library_benchmark_group!(
    name = over_quic,
    benchmarks = [call_over_quic, call_balanced_over_quic, send_over_quic, item_over_quic]
);
main!(library_benchmark_groups = [pieces, calls, over_quic]);
