"""Tests the `google.api.http` routes of a published API, Google's long-running operations, with a grpcio server.

Usage: http_routes.py BUILT
"""

import http.client
import json
import time
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from typing import Any

import grpc
from google.longrunning import operations_pb2, operations_pb2_grpc
from google.protobuf import empty_pb2
from grpc_reflection.v1alpha import reflection
from servers import PATIENCE, Server, agree, free_port, openapi, servers, wait, wait_for_service
from sockets import GraphQlSocket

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


def check_routes(gateway: Server) -> None:
    agree("get", send(gateway, "GET", "/v1/operations/a/b%20c"), (200, {"name": "operations/a/b c", "done": True}))
    agree("the server's error", send(gateway, "GET", "/v1/operations/none")[0], 404)
    agree("list", send(gateway, "GET", "/v1/operations?filter=done%3Dtrue&pageSize=5")[1]["nextPageToken"], "operations|done=true|5")
    agree("cancel", send(gateway, "POST", "/v1/operations/7:cancel", {}), (200, {}))
    agree("delete", send(gateway, "DELETE", "/v1/operations/7"), (200, {}))
    agree("the calls", CALLS, ["CancelOperationRequest operations/7", "DeleteOperationRequest operations/7"])
    agree("OpenAPI", sorted(openapi(gateway)["paths"]["/v1/operations/{operationsId}"]), ["delete", "get"])
    for kind in ("query", "mutation"):
        query = kind + ' { it: googleLongrunningOperations_getOperation(name: "a") { done } }'
        agree(kind, send(gateway, "POST", "/graphql", {"query": query}), (200, {"data": {"it": {"done": True}}}))


def check_live_query(gateway: Server) -> None:
    """A `get` runs again after a write, and does not trigger itself."""
    session = GraphQlSocket(gateway.port)
    query = 'subscription { live { it: googleLongrunningOperations_getOperation(name: "live") { done } } }'
    session.send({"id": "1", "type": "subscribe", "payload": {"query": query}})
    agree("the first result", session.receive()["payload"], {"data": {"live": {"it": {"done": True}}}})
    time.sleep(1)
    agree("the runs before a write", READS.count("live"), 1)
    send(gateway, "DELETE", "/v1/operations/8")
    wait("a run after the write", lambda: READS.count("live") == 2)


def check_wrong_port(port: int) -> None:
    with grpc.insecure_channel(f"127.0.0.1:{port}", [("grpc.enable_http_proxy", 0)]) as channel:
        try:
            operations_pb2_grpc.OperationsStub(channel).GetOperation(operations_pb2.GetOperationRequest(), timeout=PATIENCE)
        except grpc.RpcError as error:
            agree("grpcio at a qtalk port", error.details(), "wrong port: the client speaks gRPC or HTTP/2, but this port serves qtalk at tcp://")
        else:
            raise AssertionError("a qtalk port has served a gRPC call")


def main() -> None:
    server = grpc.server(ThreadPoolExecutor(4))
    servicer = SimpleNamespace(GetOperation=get_operation, ListOperations=list_operations, CancelOperation=record, DeleteOperation=record, WaitOperation=record)
    operations_pb2_grpc.add_OperationsServicer_to_server(servicer, server)
    reflection.enable_server_reflection([SERVICE, reflection.SERVICE_NAME], server)
    port, qtalk_port = server.add_insecure_port("127.0.0.1:0"), free_port()
    server.start()
    try:
        with servers() as mesh:
            mesh.node("qmesh", "import", f"grpc://127.0.0.1:{port}/{SERVICE}")
            gateway = mesh.gateway("--without-proof", "anonymous", "--gateway-allow", "*", "--qtalk", f"tcp://127.0.0.1:{qtalk_port}")
            wait_for_service(gateway, SERVICE)
            check_routes(gateway)
            check_live_query(gateway)
            check_wrong_port(qtalk_port)
    finally:
        server.stop(0)


if __name__ == "__main__":
    main()
