"""Tests the `google.api.http` routes of a published API, Google's long-running operations, with a grpcio server."""

import http.client
import json
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from typing import Any

import grpc
import pytest
from google.longrunning import operations_pb2, operations_pb2_grpc
from google.protobuf import empty_pb2
from grpc_reflection.v1alpha import reflection

from e2e.gateway.grpc_stubs import failure
from e2e.gateway.servers import GatewayMesh, Server, openapi, wait_for_service
from e2e.gateway.sockets import GraphQlSocket
from e2e.support.ports import free_port
from e2e.support.waiting import PATIENCE, wait

SERVICE = "google.longrunning.Operations"
CALLS: list[str] = []
READS: list[str] = []


def get_operation(request: Any, context: Any) -> Any:
    READS.append(request.name)
    if request.name == "operations/none":
        context.abort(grpc.StatusCode.NOT_FOUND, "no such operation")
    return operations_pb2.Operation(name=request.name, done=True)


def list_operations(request: Any, _: Any) -> Any:
    return operations_pb2.ListOperationsResponse(next_page_token=f"{request.name}|{request.filter}|{request.page_size}")


def record(request: Any, _: Any) -> Any:
    CALLS.append(f"{type(request).__name__} {request.name}")
    return empty_pb2.Empty()


def send(gateway: Server, method: str, path: str, body: object = None) -> tuple[int, Any]:
    connection = http.client.HTTPConnection(gateway.address, timeout=PATIENCE)
    connection.request(method, path, None if body is None else json.dumps(body), {"Content-Type": "application/json"})
    response = connection.getresponse()
    return response.status, json.load(response)


@pytest.fixture(scope="module")
def qtalk_port() -> int:
    return free_port()


@pytest.fixture(scope="module")
def gateway(qtalk_port: int) -> Iterator[Server]:
    server = grpc.server(ThreadPoolExecutor(4))
    servicer = SimpleNamespace(GetOperation=get_operation, ListOperations=list_operations, CancelOperation=record, DeleteOperation=record, WaitOperation=record)
    operations_pb2_grpc.add_OperationsServicer_to_server(servicer, server)
    reflection.enable_server_reflection([SERVICE, reflection.SERVICE_NAME], server)
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    try:
        with GatewayMesh() as mesh:
            mesh.spawn("import", f"grpc://127.0.0.1:{port}/{SERVICE}")
            gateway = mesh.gateway("--without-proof", "anonymous", "--gateway-allow", "*", "--qtalk", f"tcp://127.0.0.1:{qtalk_port}")
            wait_for_service(gateway, SERVICE)
            yield gateway
    finally:
        server.stop(0)


def test_routes(gateway: Server) -> None:
    CALLS.clear()
    assert send(gateway, "GET", "/v1/operations/a/b%20c") == (200, {"name": "operations/a/b c", "done": True}), "get"
    assert send(gateway, "GET", "/v1/operations/none")[0] == 404, "the server's error"
    assert send(gateway, "GET", "/v1/operations?filter=done%3Dtrue&pageSize=5")[1]["nextPageToken"] == "operations|done=true|5", "list"
    assert send(gateway, "POST", "/v1/operations/7:cancel", {}) == (200, {}), "cancel"
    assert send(gateway, "DELETE", "/v1/operations/7") == (200, {}), "delete"
    assert CALLS == ["CancelOperationRequest operations/7", "DeleteOperationRequest operations/7"], "the calls"
    assert sorted(openapi(gateway)["paths"]["/v1/operations/{operationsId}"]) == ["delete", "get"], "OpenAPI"
    for kind in ("query", "mutation"):
        query = kind + ' { it: googleLongrunningOperations_getOperation(name: "a") { done } }'
        assert send(gateway, "POST", "/graphql", {"query": query}) == (200, {"data": {"it": {"done": True}}}), kind


def test_live_query(gateway: Server) -> None:
    """A `get` runs again after a write, and does not trigger itself."""
    session = GraphQlSocket(gateway.port)
    query = 'subscription { live { it: googleLongrunningOperations_getOperation(name: "live") { done } } }'
    session.send({"id": "1", "type": "subscribe", "payload": {"query": query}})
    assert session.receive()["payload"] == {"data": {"live": {"it": {"done": True}}}}, "the first result"
    time.sleep(1)
    assert READS.count("live") == 1, "the runs before a write"
    send(gateway, "DELETE", "/v1/operations/8")
    wait("a run after the write", lambda: READS.count("live") == 2)


@pytest.mark.usefixtures("gateway")
def test_grpcio_at_a_qtalk_port(qtalk_port: int) -> None:
    with grpc.insecure_channel(f"127.0.0.1:{qtalk_port}", [("grpc.enable_http_proxy", 0)]) as channel:
        stub = operations_pb2_grpc.OperationsStub(channel)
        error = failure(lambda: stub.GetOperation(operations_pb2.GetOperationRequest(), timeout=PATIENCE))
        assert error.details() == "wrong port: the client speaks gRPC or HTTP/2, but this port serves qtalk at tcp://"
