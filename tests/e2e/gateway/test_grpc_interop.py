"""Runs the gRPC interop test cases that need no cloud, with grpcio calling through the gateway.

The binary `qmesh-interop` serves `grpc.testing.TestService` on one node and has a gateway on another. The messages of the
client are compiled by buf from the files of Debian's package grpc-proto.

grpcio does not report whether a message was compressed, so those cases go through a relay that reads the message flags.
"""

import base64
import contextlib
import os
import socket
import subprocess
import threading
import time
from collections.abc import Iterator
from typing import Any

import grpc
import hpack
import pytest
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase

from e2e.gateway.grpc_stubs import Pipe, Stub, failure, tool
from e2e.support.paths import BUILT
from e2e.support.processes import Processes
from e2e.support.waiting import PATIENCE

PROTOS = "/usr/share/grpc-proto"
LARGE_REQUEST, LARGE_RESPONSE = 271828, 314159
REQUESTS, RESPONSES = [27182, 8, 1828, 45904], [31415, 9, 2653, 58979]
INITIAL, TRAILING = ("x-grpc-test-echo-initial", "test_initial_metadata_value"), ("x-grpc-test-echo-trailing-bin", b"\xab\xab\xab")
SOAK_CALLS, CONCURRENT_CALLS = 30, 1000
DATA, HEADERS = 0, 1
GZIP = grpc.Compression.Gzip
YES, NO = {"value": True}, {"value": False}


class Relay:
    """Forwards one connection, and records its bytes."""

    def __init__(self, address: str) -> None:
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self.listener.getsockname()[1]}"
        self.sent, self.received = bytearray(), bytearray()
        threading.Thread(target=self.accept, args=(int(address.rsplit(":", 1)[1]),), daemon=True).start()

    def accept(self, port: int) -> None:
        with self.listener, self.listener.accept()[0] as client, socket.create_connection(("127.0.0.1", port)) as server:
            threading.Thread(target=self.copy, args=(server, client, self.received), daemon=True).start()
            self.copy(client, server, self.sent)

    @staticmethod
    def copy(source: socket.socket, sink: socket.socket, kept: bytearray) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                kept += data
                sink.sendall(data)


def payloads(connection: bytearray, kind: int) -> Iterator[bytes]:
    """The frames of one kind in one direction of an HTTP/2 connection."""
    frames = bytes(connection).removeprefix(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
    while len(frames) >= 9:
        end = 9 + int.from_bytes(frames[:3])
        if frames[3] == kind:
            yield frames[9:end]
        frames = frames[end:]


def compressed(connection: bytearray) -> list[bool]:
    """Returns whether each message in a sequence of calls is compressed."""
    data, flags = b"".join(payloads(connection, DATA)), []
    while data:
        flags.append(data[0] == 1)
        data = data[5 + int.from_bytes(data[1:5]) :]
    return flags


class Server:
    """The address of the service, and its descriptors."""

    def __init__(self, address: str) -> None:
        self.address, self.pool = address, descriptor_pool.DescriptorPool()
        build = [tool("buf"), "build", PROTOS, "--path", f"{PROTOS}/grpc/testing/test.proto", "--as-file-descriptor-set", "--output", "-"]
        for file in descriptor_pb2.FileDescriptorSet.FromString(subprocess.check_output(build, timeout=PATIENCE)).file:
            self.pool.Add(file)
        self.channel = grpc.insecure_channel(address)
        self.stub = self.on(self.channel)

    def on(self, channel: grpc.Channel, service: str = "TestService") -> Stub:
        return Stub(channel, self.pool.FindServiceByName(f"grpc.testing.{service}"))

    @contextlib.contextmanager
    def observed(self) -> Iterator[tuple[Stub, Relay]]:
        relay = Relay(self.address)
        with grpc.insecure_channel(relay.address) as channel:
            yield self.on(channel), relay


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with Processes() as processes:
        program = processes.start("interop", BUILT / "qmesh-interop", stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert program.stdin and program.stdout
        address = program.stdout.readline().decode().strip()
        assert address, "qmesh-interop has not started"
        server = Server(address)
        yield server
        server.channel.close()
        # The program exits when its standard input closes.
        program.stdin.close()
        assert program.wait(PATIENCE) == 0


def zeros(size: int) -> dict[str, bytes]:
    return {"body": bytes(size)}


def large(stub: Stub, compression: grpc.Compression | None = None, **fields: object) -> None:
    answer = stub.call("UnaryCall", {"response_size": LARGE_RESPONSE, "payload": zeros(LARGE_REQUEST), **fields}, compression=compression)
    assert answer.payload.body == bytes(LARGE_RESPONSE), "the payload"


def turn(request: int, response: int) -> dict[str, Any]:
    return {"response_parameters": [{"size": response}], "payload": zeros(request)}


def test_empty_unary(server: Server) -> None:
    assert server.stub.call("EmptyCall", {}).SerializeToString() == b"", "the answer"


def test_large_unary(server: Server) -> None:
    large(server.stub)


def test_client_compressed_unary(server: Server) -> None:
    with server.observed() as (stub, relay):
        assert failure(lambda: large(stub, expect_compressed=YES)).code() == grpc.StatusCode.INVALID_ARGUMENT, "the probe"
        large(stub, GZIP, expect_compressed=YES)
        large(stub, expect_compressed=NO)
        assert compressed(relay.sent) == [False, True, False], "compressed requests"


def test_server_compressed_unary(server: Server) -> None:
    with server.observed() as (stub, relay):
        large(stub, response_compressed=YES)
        large(stub, response_compressed=NO)
        assert compressed(relay.received) == [True, False], "compressed responses"


def test_client_streaming(server: Server) -> None:
    answer = server.stub.call("StreamingInputCall", ({"payload": zeros(size)} for size in REQUESTS))
    assert answer.aggregated_payload_size == 74922, "the sum"


def test_client_compressed_streaming(server: Server) -> None:
    first = {"payload": zeros(27182), "expect_compressed": YES}
    assert failure(lambda: server.stub.call("StreamingInputCall", [first])).code() == grpc.StatusCode.INVALID_ARGUMENT, "the probe"
    # grpcio cannot disable compression for one message, but it skips compression when that would save nothing.
    second = {"payload": {"body": os.urandom(45904)}, "expect_compressed": NO}
    with server.observed() as (stub, relay):
        assert stub.call("StreamingInputCall", [first, second], compression=GZIP).aggregated_payload_size == 73086, "the sum"
        assert compressed(relay.sent) == [True, False], "compressed requests"


def test_server_streaming(server: Server) -> None:
    answers = server.stub.call("StreamingOutputCall", {"response_parameters": [{"size": size} for size in RESPONSES]})
    assert [answer.payload.body for answer in answers] == [bytes(size) for size in RESPONSES], "the payloads"


def test_server_compressed_streaming(server: Server) -> None:
    wishes = [{"size": 31415, "compressed": YES}, {"size": 92653, "compressed": NO}]
    with server.observed() as (stub, relay):
        for wished, sizes in ((wishes, [31415, 92653]), (wishes[::-1], [92653, 31415])):
            answers = stub.call("StreamingOutputCall", {"response_parameters": wished})
            assert [answer.payload.body for answer in answers] == [bytes(size) for size in sizes], "the payloads"
        assert compressed(relay.received) == [True, False, False, True], "compressed responses"


def test_ping_pong(server: Server) -> None:
    with Pipe() as pipe:
        answers = server.stub.call("FullDuplexCall", pipe)
        for request, response in zip(REQUESTS, RESPONSES, strict=True):
            pipe.requests.put(turn(request, response))
            assert next(answers).payload.body == bytes(response), "the payload"
    assert (list(answers), answers.code()) == ([], grpc.StatusCode.OK), "the end"


def test_empty_stream(server: Server) -> None:
    answers = server.stub.call("FullDuplexCall", [])
    assert (list(answers), answers.code()) == ([], grpc.StatusCode.OK), "the end"


def test_custom_metadata(server: Server) -> None:
    unary = server.stub.begin("UnaryCall", {"response_size": LARGE_RESPONSE, "payload": zeros(LARGE_REQUEST)}, metadata=(INITIAL, TRAILING))
    duplex = server.stub.call("FullDuplexCall", [turn(LARGE_REQUEST, LARGE_RESPONSE)], metadata=(INITIAL, TRAILING))
    assert [len(answer.payload.body) for answer in (unary.result(), *duplex)] == [LARGE_RESPONSE] * 2, "the payloads"
    for call in (unary, duplex):
        assert dict(call.initial_metadata()).get(INITIAL[0]) == INITIAL[1], "the header"
        assert dict(call.trailing_metadata()).get(TRAILING[0]) == TRAILING[1], "the trailer"


def test_status_code_and_message(server: Server) -> None:
    request = {"response_status": {"code": 2, "message": "test status message"}}
    for error in (failure(lambda: server.stub.call("UnaryCall", request)), failure(lambda: list(server.stub.call("FullDuplexCall", [request])))):
        assert (error.code(), error.details()) == (grpc.StatusCode.UNKNOWN, "test status message"), "the status"


def test_special_status_message(server: Server) -> None:
    message = "\t\ntest with whitespace\r\nand Unicode BMP ☺ and non-BMP 😈\t\n"
    error = failure(lambda: server.stub.call("UnaryCall", {"response_status": {"code": 2, "message": message}}))
    assert (error.code(), error.details()) == (grpc.StatusCode.UNKNOWN, message), "the status"


def test_unimplemented_method(server: Server) -> None:
    """A trait has every method in its file, so the handler returns this code. The gateway returns it for a method not in the file."""
    assert failure(lambda: server.stub.call("UnimplementedCall", {})).code() == grpc.StatusCode.UNIMPLEMENTED, "the code"
    missing: Any = server.channel.unary_unary("/grpc.testing.TestService/NotInTheFile")
    assert failure(lambda: missing(b"", timeout=PATIENCE)).code() == grpc.StatusCode.UNIMPLEMENTED, "the code"


def test_unimplemented_service(server: Server) -> None:
    stub = server.on(server.channel, "UnimplementedService")
    assert failure(lambda: stub.call("UnimplementedCall", {})).code() == grpc.StatusCode.UNIMPLEMENTED, "the code"


def test_cancel_after_begin(server: Server) -> None:
    with Pipe() as pipe:
        call = server.stub.begin("StreamingInputCall", pipe)
        call.cancel()
        assert call.code() == grpc.StatusCode.CANCELLED, "the code"


def test_cancel_after_first_response(server: Server) -> None:
    with Pipe() as pipe:
        answers = server.stub.call("FullDuplexCall", pipe)
        pipe.requests.put(turn(27182, 31415))
        assert next(answers).payload.body == bytes(31415), "the payload"
        answers.cancel()
        assert failure(lambda: next(answers)).code() == grpc.StatusCode.CANCELLED, "the code"


def test_timeout_on_sleeping_server(server: Server) -> None:
    with Pipe() as pipe:
        answers = server.stub.call("FullDuplexCall", pipe, timeout=0.001)
        pipe.requests.put({"payload": zeros(27182)})
        assert failure(lambda: next(answers)).code() == grpc.StatusCode.DEADLINE_EXCEEDED, "the code"


def test_concurrent_large_unary(server: Server) -> None:
    request = {"response_size": LARGE_RESPONSE, "payload": zeros(LARGE_REQUEST)}
    calls = [server.stub.begin("UnaryCall", request) for _ in range(CONCURRENT_CALLS)]
    while calls:
        assert calls.pop().result().payload.body == bytes(LARGE_RESPONSE), "the payload"


def test_rpc_soak(server: Server) -> None:
    for _ in range(SOAK_CALLS):
        large(server.stub)


def test_channel_soak(server: Server) -> None:
    for _ in range(SOAK_CALLS):
        # Without this option, channels to one address share a connection.
        with grpc.insecure_channel(server.address, options=[("grpc.use_local_subchannel_pool", 1)]) as channel:
            large(server.on(channel))


def test_long_lived_channel(server: Server) -> None:
    """A shortened version, with one second between calls. The relay accepts only one connection."""
    with server.observed() as (stub, _):
        for _call in range(3):
            large(stub)
            time.sleep(1)


def orca(server: Server) -> Any:
    """The load report service. grpcio has no balancer that reads the reports, so the cases read them directly."""
    return descriptor_pool.DescriptorPool(ProtoReflectionDescriptorDatabase(server.channel)).FindServiceByName("xds.service.orca.v3.OpenRcaService")


def load_of(report: Any) -> tuple[float, float, dict[str, float], dict[str, float]]:
    return report.cpu_utilization, report.mem_utilization, dict(report.request_cost), dict(report.utilization)


def test_orca_per_rpc(server: Server) -> None:
    wish = {"cpu_utilization": 0.821, "memory_utilization": 0.5847, "request_cost": {"cost": 3456.32}, "utilization": {"util": 0.30499}}
    # grpcio does not expose this trailer.
    with server.observed() as (stub, relay):
        stub.call("UnaryCall", {"orca_per_query_report": wish})
        trailer = dict(hpack.Decoder().decode(b"".join(payloads(relay.received, HEADERS)), raw=True))[b"endpoint-load-metrics-bin"]
    report = message_factory.GetMessageClass(orca(server).methods[0].output_type).FromString(base64.b64decode(trailer + b"=="))
    assert load_of(report) == tuple(wish.values()), "the report"


def test_orca_oob(server: Server) -> None:
    reports = Stub(server.channel, orca(server)).call("StreamCoreMetrics", {})
    assert load_of(next(reports)) == (0, 0, {}, {}), "the first report"
    with Pipe() as pipe:
        answers = server.stub.call("FullDuplexCall", pipe)
        for cpu, memory, used in ((0.821, 0.5847, 0.30499), (0.29309, 0.2, 0.2039)):
            wish = {"cpu_utilization": cpu, "memory_utilization": memory, "utilization": {"util": used}}
            pipe.requests.put({"orca_oob_report": wish, "response_parameters": [{"size": 1}]})
            next(answers)
            assert load_of(next(reports)) == (cpu, memory, {}, {"util": used}), "the report"
    reports.cancel()


def test_reflection(server: Server) -> None:
    """Not one of gRPC's cases. The file defines additional services that are not served."""
    database = ProtoReflectionDescriptorDatabase(server.channel)
    assert [name for name in database.get_services() if name.startswith("grpc.testing.")] == ["grpc.testing.TestService"], "the services"
    large(Stub(server.channel, descriptor_pool.DescriptorPool(database).FindServiceByName("grpc.testing.TestService")))
