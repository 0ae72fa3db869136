#!/usr/bin/env python3
"""Runs third-party gRPC, gRPC-Web and Connect clients against `qmesh gateway` in front of the example's `shop.Cart`.

    grpc_clients.py BUILT

BUILT contains `qmesh` and `examples/gateway`. NODE_PATH must contain the packages of package.json. grpcio and `buf curl` discover the
service by reflection; the connect-node client is generated from the output of `qmesh contract show --as proto`.
"""

import json
import os
import subprocess
from typing import Any

import grpc
from google.protobuf import descriptor_pool
from google.rpc import error_details_pb2
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase
from grpc_status import rpc_status
from grpc_stubs import Pipe, Stub, failure, tool
from servers import PATIENCE, Server, Servers, agree, servers, wait, wait_for_service

TOKEN = "5f1c0e7a9b3d4e2f8a6c"
LARGEST = 2**64 - 1
PEAR = {"id": LARGEST, "name": "pear", "cents": -120, "labels": {"colour": "grün"}, "picture": b"\x00\xff", "delivery": {"locker": 7}}
SERVING, NOT_SERVING = health_pb2.HealthCheckResponse.SERVING, health_pb2.HealthCheckResponse.NOT_SERVING


def run(*command: str, folder: str | None = None) -> str:
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True, timeout=2 * PATIENCE, cwd=folder).stdout


def reflected(channel: grpc.Channel) -> Stub:
    return Stub(channel, descriptor_pool.DescriptorPool(ProtoReflectionDescriptorDatabase(channel)).FindServiceByName("shop.Cart"))


def verdict(error: Any) -> tuple[grpc.StatusCode, str]:
    """The code of an error, and the outcome in its details."""
    status, info = rpc_status.from_call(error), error_details_pb2.ErrorInfo()
    assert status and status.details[0].Unpack(info) and info.domain == "qmesh", status
    return error.code(), info.reason


def reflection_has_the_details_of_errors(gateway: Server) -> None:
    with grpc.insecure_channel(gateway.address) as channel:
        info = descriptor_pool.DescriptorPool(ProtoReflectionDescriptorDatabase(channel)).FindMessageTypeByName("google.rpc.ErrorInfo")
    numbers = {field.name: field.number for field in error_details_pb2.ErrorInfo.DESCRIPTOR.fields}
    agree("ErrorInfo by reflection", {field.name: field.number for field in info.fields}, numbers)


def grpcio_calls_all_shapes(gateway: Server) -> None:
    with grpc.insecure_channel(gateway.address) as channel:
        listed = set(ProtoReflectionDescriptorDatabase(channel).get_services())
        assert {"shop.Cart", "grpc.health.v1.Health"} <= listed, listed
        cart = reflected(channel)
        agree("a call", cart.call("AddItem", {"item": PEAR}).value, 1)
        agree("a stream up", cart.call("AddMany", ({"id": number, "name": "nut", "cents": 5} for number in range(3))).value, 3)
        *nuts, pear = cart.call("List", {})
        agree("a stream down", ([nut.id for nut in nuts], pear), ([0, 1, 2], type(pear)(**PEAR)))
        prices = [{"arguments": {"percent": 10}}, {"item": 100}, {"item": 0}, {"item": -200}]
        agree("streams up and down", [price.value for price in cart.call("Discount", prices)], [90, 0, -180])
        agree("gzip", cart.call("AddItem", {"item": {"id": 9, "name": "n" * 5000}}, compression=grpc.Compression.Gzip).value, 5)
        agree("gzip", cart.call("RemoveItem", {"id": 9}, compression=grpc.Compression.Gzip).name, "n" * 5000)

        nameless, missing = failure(lambda: cart.call("AddItem", {"item": {}})), failure(lambda: cart.call("RemoveItem", {"id": 9}))
        agree("an own error", (*verdict(nameless), nameless.details()), (grpc.StatusCode.ABORTED, "SERVICE_ERROR", "an item needs a name"))
        agree("an error with a code", (*verdict(missing), missing.details()), (grpc.StatusCode.NOT_FOUND, "SERVICE_ERROR", "the cart has no item 9"))
        bomb = failure(lambda: cart.call("AddItem", {"item": {"name": "n" * (5 << 20)}}, compression=grpc.Compression.Gzip))
        agree("too large after inflating", bomb.code(), grpc.StatusCode.RESOURCE_EXHAUSTED)
        late = failure(lambda: list(cart.call("Count", {"to": 1000, "every_ms": 50}, timeout=0.5)))
        agree("a deadline", late.code(), grpc.StatusCode.DEADLINE_EXCEEDED)
        cart.call("Clear", {})
        wait("a one-way send", lambda: cart.call("Total", {}).value == 0)


def buf_curl_speaks_three_protocols(gateway: Server) -> None:
    curl = [tool("buf"), "curl", "--http2-prior-knowledge"]
    for version in ("grpc-v1", "grpc-v1alpha"):
        methods = run(*curl, "--reflect-protocol", version, "--list-methods", gateway.url).split()
        assert "shop.Cart/AddItem" in methods and "shop.Cart/Audit" not in methods, methods
    for protocol in ("grpc", "grpcweb", "connect"):
        call = [*curl, "--protocol", protocol, "--data"]
        agree(protocol, json.loads(run(*call, "{}", f"{gateway.url}/shop.Cart/Whoami")), {"value": "client/anonymous"})
        agree(protocol, "".join(run(*call, '{"to":2}', f"{gateway.url}/shop.Cart/Count").split()), '{"value":1}{"value":2}')
        agree(protocol, json.loads(run(*call, '{"service":"shop.Cart"}', f"{gateway.url}/grpc.health.v1.Health/Check")), {"status": "SERVING"})


def a_generated_client_speaks_three_protocols(mesh: Servers, gateway: Server) -> None:
    folder = f"{mesh.folder}/generated"
    os.mkdir(folder)
    with open(f"{folder}/cart.proto", "w") as file:
        file.write(run(f"{mesh.built}/qmesh", "contract", "show", "shop.Cart", "--as", "proto", "--data-dir", mesh.data_dir))
    plugin = {"local": tool("protoc-gen-es"), "out": ".", "opt": ["target=js", "js_import_style=legacy_commonjs"]}
    run(tool("buf"), "generate", "--template", json.dumps({"version": "v2", "plugins": [plugin]}), folder=folder)
    print(run("node", f"{os.path.dirname(os.path.abspath(__file__))}/connect_client.cjs", f"{folder}/cart_pb.js", gateway.url), end="")


def tokens_and_certificates_name_callers_over_tls(mesh: Servers) -> None:
    folder = mesh.folder
    key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", f"{folder}/web.key"]
    run("openssl", "req", "-x509", *key, "-out", f"{folder}/web.pem", "-subj", "/CN=gateway", "-addext", "subjectAltName=IP:127.0.0.1")
    with open(f"{folder}/tokens", "w") as tokens:
        tokens.write(f"billing {TOKEN}\n")
    tls = ["--gateway-cert", f"{folder}/web.pem", "--gateway-key", f"{folder}/web.key"]
    gateway = mesh.gateway(*tls, "--tokens", f"{folder}/tokens", "--gateway-allow", "shop.Cart/whoami")
    wait_for_service(gateway, "shop.Cart", TOKEN)

    with open(f"{folder}/web.pem", "rb") as certificate:
        trust = grpc.ssl_channel_credentials(certificate.read())
    with grpc.secure_channel(gateway.address, grpc.composite_channel_credentials(trust, grpc.access_token_call_credentials(TOKEN))) as channel:
        cart = reflected(channel)
        agree("what a token sees", list(cart.service.methods_by_name), ["Whoami"])
        agree("the name of a token", cart.call("Whoami", {}).value, "client/billing")
        total: Any = channel.unary_unary("/shop.Cart/Total")
        agree("no rule", verdict(failure(lambda: total(b"", timeout=PATIENCE))), (grpc.StatusCode.PERMISSION_DENIED, "NOT_SENT"))
    with grpc.secure_channel(gateway.address, trust) as channel:
        agree("no token", verdict(failure(lambda: Stub(channel, cart.service).call("Whoami", {}))), (grpc.StatusCode.UNAUTHENTICATED, "NOT_SENT"))

    run(f"{mesh.built}/qmesh", "ca", "issue", "ops", "--client", "--out", f"{folder}/ops", "--data-dir", mesh.data_dir)
    own = ["--cacert", f"{folder}/web.pem", "--cert", f"{folder}/ops/ops.pem", "--key", f"{folder}/ops/ops.key.pem"]
    named = run(tool("buf"), "curl", *own, "--protocol", "grpc", "--data", "{}", f"https://{gateway.address}/shop.Cart/Whoami")
    agree("the name of a certificate", json.loads(named), {"value": "client/ops"})


def grpcio_repeats_only_what_has_not_run(mesh: Servers, gateway: Server, shop: subprocess.Popen[bytes]) -> None:
    policy = {"maxAttempts": 5, "initialBackoff": "4s", "maxBackoff": "8s", "backoffMultiplier": 1.5, "retryableStatusCodes": ["UNAVAILABLE"]}
    config = json.dumps({"methodConfig": [{"name": [{"service": "shop.Cart"}], "retryPolicy": policy}]})
    with grpc.insecure_channel(gateway.address) as plain, grpc.insecure_channel(gateway.address, [("grpc.service_config", config)]) as repeating:
        cart, health = reflected(plain), health_pb2_grpc.HealthStub(plain)
        stubborn = Stub(repeating, cart.service)
        statuses = health.Watch(health_pb2.HealthCheckRequest(service="shop.Cart"), timeout=3 * PATIENCE)
        agree("health", next(statuses).status, SERVING)
        with Pipe() as items:
            under_way = stubborn.begin("AddMany", items)
            items.requests.put({"id": 1, "name": "nut"})
            # The cart handles no other call while this one runs.
            wait("the call has begun", lambda: is_busy(cart))
            shop.kill()
            agree("a call under way", verdict(under_way.exception()), (grpc.StatusCode.UNKNOWN, "UNKNOWN"))
        agree("health", next(statuses).status, NOT_SERVING)
        agree("a later call", verdict(failure(lambda: cart.call("Total", {}))), (grpc.StatusCode.UNAVAILABLE, "NOT_SENT"))

        repeated = stubborn.begin("AddItem", {"item": PEAR})
        # This call follows the first attempt on the same connection, while grpcio waits to retry that attempt.
        agree("a call that waits", failure(lambda: stubborn.call("Total", {}, timeout=1)).code(), grpc.StatusCode.DEADLINE_EXCEEDED)
        mesh.node("examples/gateway")
        agree("health", next(statuses).status, SERVING)
        agree("a call that grpcio has repeated", repeated.result().value, 1)
        agree("health", health.Check(health_pb2.HealthCheckRequest(), timeout=PATIENCE).status, SERVING)
        statuses.cancel()


def is_busy(cart: Stub) -> bool:
    return cart.begin("Total", {}, timeout=1).exception() is not None


def main() -> None:
    with servers() as mesh:
        gateway = mesh.gateway()
        shop = mesh.node("examples/gateway")
        wait_for_service(gateway, "shop.Cart")
        grpcio_calls_all_shapes(gateway)
        reflection_has_the_details_of_errors(gateway)
        print("ok grpcio, by reflection")
        buf_curl_speaks_three_protocols(gateway)
        print("ok buf curl")
        a_generated_client_speaks_three_protocols(mesh, gateway)
        tokens_and_certificates_name_callers_over_tls(mesh)
        print("ok TLS")
        grpcio_repeats_only_what_has_not_run(mesh, gateway, shop)
        print("ok health, and retries by grpcio")


if __name__ == "__main__":
    main()
