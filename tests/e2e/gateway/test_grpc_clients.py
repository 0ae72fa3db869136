"""Runs third-party gRPC, gRPC-Web and Connect clients against `qmesh gateway` in front of the example's `shop.Cart`.

grpcio and `buf curl` discover the service by reflection; the connect-node client is generated from the output of
`qmesh contract show --as proto`.
"""

import json
import os
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import grpc
import pytest
from google.protobuf import descriptor_pool
from google.rpc import error_details_pb2
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha.proto_reflection_descriptor_database import ProtoReflectionDescriptorDatabase
from grpc_status import rpc_status

from e2e.gateway.grpc_stubs import Pipe, Stub, failure, tool
from e2e.gateway.servers import HERE, GatewayMesh, Server, wait_for_service
from e2e.gateway.shop import issue_ops
from e2e.support import processes
from e2e.support.waiting import PATIENCE, wait

TOKEN = "5f1c0e7a9b3d4e2f8a6c"
LARGEST = 2**64 - 1
PEAR = {"id": LARGEST, "name": "pear", "cents": -120, "labels": {"colour": "grün"}, "picture": b"\x00\xff", "delivery": {"locker": 7}}
SERVING, NOT_SERVING = health_pb2.HealthCheckResponse.SERVING, health_pb2.HealthCheckResponse.NOT_SERVING

run = partial(processes.run, timeout=2 * PATIENCE)


@pytest.fixture(scope="module")
def mesh() -> Iterator[GatewayMesh]:
    with GatewayMesh() as mesh:
        yield mesh


@pytest.fixture(scope="module")
def shop(mesh: GatewayMesh) -> subprocess.Popen[bytes]:
    return mesh.spawn(program="examples/gateway")


@pytest.fixture(scope="module")
def gateway(mesh: GatewayMesh, request: pytest.FixtureRequest) -> Server:
    """A gateway that starts before the shop."""
    gateway = mesh.gateway()
    request.getfixturevalue("shop")
    wait_for_service(gateway, "shop.Cart")
    return gateway


def reflected(channel: grpc.Channel) -> Stub:
    return Stub(channel, descriptor_pool.DescriptorPool(ProtoReflectionDescriptorDatabase(channel)).FindServiceByName("shop.Cart"))


def verdict(error: Any) -> tuple[grpc.StatusCode, str]:
    """The code of an error, and the outcome in its details."""
    status, info = rpc_status.from_call(error), error_details_pb2.ErrorInfo()
    assert status and status.details[0].Unpack(info) and info.domain == "qmesh", status
    return error.code(), info.reason


def test_reflection_has_the_details_of_errors(gateway: Server) -> None:
    with grpc.insecure_channel(gateway.address) as channel:
        info = descriptor_pool.DescriptorPool(ProtoReflectionDescriptorDatabase(channel)).FindMessageTypeByName("google.rpc.ErrorInfo")
    numbers = {field.name: field.number for field in error_details_pb2.ErrorInfo.DESCRIPTOR.fields}
    assert {field.name: field.number for field in info.fields} == numbers, "ErrorInfo by reflection"


def test_grpcio_calls_all_shapes(gateway: Server) -> None:
    with grpc.insecure_channel(gateway.address) as channel:
        listed = set(ProtoReflectionDescriptorDatabase(channel).get_services())
        assert {"shop.Cart", "grpc.health.v1.Health"} <= listed, listed
        cart = reflected(channel)
        assert cart.call("AddItem", {"item": PEAR}).value == 1, "a call"
        assert cart.call("AddMany", ({"id": number, "name": "nut", "cents": 5} for number in range(3))).value == 3, "a stream up"
        *nuts, pear = cart.call("List", {})
        assert ([nut.id for nut in nuts], pear) == ([0, 1, 2], type(pear)(**PEAR)), "a stream down"
        prices = [{"arguments": {"percent": 10}}, {"item": 100}, {"item": 0}, {"item": -200}]
        assert [price.value for price in cart.call("Discount", prices)] == [90, 0, -180], "streams up and down"
        assert cart.call("AddItem", {"item": {"id": 9, "name": "n" * 5000}}, compression=grpc.Compression.Gzip).value == 5, "gzip"
        assert cart.call("RemoveItem", {"id": 9}, compression=grpc.Compression.Gzip).name == "n" * 5000, "gzip"

        nameless, missing = failure(lambda: cart.call("AddItem", {"item": {}})), failure(lambda: cart.call("RemoveItem", {"id": 9}))
        assert (*verdict(nameless), nameless.details()) == (grpc.StatusCode.ABORTED, "SERVICE_ERROR", "an item needs a name"), "an own error"
        assert (*verdict(missing), missing.details()) == (grpc.StatusCode.NOT_FOUND, "SERVICE_ERROR", "the cart has no item 9"), "an error with a code"
        bomb = failure(lambda: cart.call("AddItem", {"item": {"name": "n" * (5 << 20)}}, compression=grpc.Compression.Gzip))
        assert bomb.code() == grpc.StatusCode.RESOURCE_EXHAUSTED, "too large after inflating"
        late = failure(lambda: list(cart.call("Count", {"to": 1000, "every_ms": 50}, timeout=0.5)))
        assert late.code() == grpc.StatusCode.DEADLINE_EXCEEDED, "a deadline"
        cart.call("Clear", {})
        wait("a one-way send", lambda: cart.call("Total", {}).value == 0)


def test_buf_curl_speaks_three_protocols(gateway: Server) -> None:
    curl = [tool("buf"), "curl", "--http2-prior-knowledge"]
    for version in ("grpc-v1", "grpc-v1alpha"):
        methods = run(*curl, "--reflect-protocol", version, "--list-methods", gateway.url).split()
        assert "shop.Cart/AddItem" in methods and "shop.Cart/Audit" not in methods, methods
    for protocol in ("grpc", "grpcweb", "connect"):
        call = [*curl, "--protocol", protocol, "--data"]
        assert json.loads(run(*call, "{}", f"{gateway.url}/shop.Cart/Whoami")) == {"value": "client/anonymous"}, protocol
        assert "".join(run(*call, '{"to":2}', f"{gateway.url}/shop.Cart/Count").split()) == '{"value":1}{"value":2}', protocol
        assert json.loads(run(*call, '{"service":"shop.Cart"}', f"{gateway.url}/grpc.health.v1.Health/Check")) == {"status": "SERVING"}, protocol


def test_a_generated_client_speaks_three_protocols(mesh: GatewayMesh, gateway: Server) -> None:
    folder = f"{mesh.folder}/generated"
    os.mkdir(folder)
    with open(f"{folder}/cart.proto", "w") as file:
        file.write(run(mesh.qmesh, "contract", "show", "shop.Cart", "--as", "proto", "--data-dir", mesh.data_dir))
    plugin = {"local": tool("protoc-gen-es"), "out": ".", "opt": ["target=js", "js_import_style=legacy_commonjs"]}
    run(tool("buf"), "generate", "--template", json.dumps({"version": "v2", "plugins": [plugin]}), cwd=Path(folder))
    print(run("node", HERE / "connect_client.cjs", f"{folder}/cart_pb.js", gateway.url), end="")


@pytest.mark.usefixtures("gateway")
def test_tokens_and_certificates_name_callers_over_tls(mesh: GatewayMesh) -> None:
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
        assert list(cart.service.methods_by_name) == ["Whoami"], "what a token sees"
        assert cart.call("Whoami", {}).value == "client/billing", "the name of a token"
        total: Any = channel.unary_unary("/shop.Cart/Total")
        assert verdict(failure(lambda: total(b"", timeout=PATIENCE))) == (grpc.StatusCode.PERMISSION_DENIED, "NOT_SENT"), "no rule"
    with grpc.secure_channel(gateway.address, trust) as channel:
        assert verdict(failure(lambda: Stub(channel, cart.service).call("Whoami", {}))) == (grpc.StatusCode.UNAUTHENTICATED, "NOT_SENT"), "no token"

    issue_ops(mesh)
    own = ["--cacert", f"{folder}/web.pem", "--cert", f"{folder}/ops/ops.pem", "--key", f"{folder}/ops/ops.key.pem"]
    named = run(tool("buf"), "curl", *own, "--protocol", "grpc", "--data", "{}", f"https://{gateway.address}/shop.Cart/Whoami")
    assert json.loads(named) == {"value": "client/ops"}, "the name of a certificate"


def test_grpcio_repeats_only_what_has_not_run(mesh: GatewayMesh, gateway: Server, shop: subprocess.Popen[bytes]) -> None:
    policy = {"maxAttempts": 5, "initialBackoff": "4s", "maxBackoff": "8s", "backoffMultiplier": 1.5, "retryableStatusCodes": ["UNAVAILABLE"]}
    config = json.dumps({"methodConfig": [{"name": [{"service": "shop.Cart"}], "retryPolicy": policy}]})
    with grpc.insecure_channel(gateway.address) as plain, grpc.insecure_channel(gateway.address, [("grpc.service_config", config)]) as repeating:
        cart, health = reflected(plain), health_pb2_grpc.HealthStub(plain)
        stubborn = Stub(repeating, cart.service)
        statuses = health.Watch(health_pb2.HealthCheckRequest(service="shop.Cart"), timeout=3 * PATIENCE)
        assert next(statuses).status == SERVING, "health"
        with Pipe() as items:
            under_way = stubborn.begin("AddMany", items)
            items.requests.put({"id": 1, "name": "nut"})
            # The cart handles no other call while this one runs.
            wait("the call has begun", lambda: is_busy(cart))
            shop.kill()
            assert verdict(under_way.exception()) == (grpc.StatusCode.UNKNOWN, "UNKNOWN"), "a call under way"
        assert next(statuses).status == NOT_SERVING, "health"
        assert verdict(failure(lambda: cart.call("Total", {}))) == (grpc.StatusCode.UNAVAILABLE, "NOT_SENT"), "a later call"

        repeated = stubborn.begin("AddItem", {"item": PEAR})
        # This call follows the first attempt on the same connection, while grpcio waits to retry that attempt.
        assert failure(lambda: stubborn.call("Total", {}, timeout=1)).code() == grpc.StatusCode.DEADLINE_EXCEEDED, "a call that waits"
        mesh.spawn(program="examples/gateway")
        assert next(statuses).status == SERVING, "health"
        assert repeated.result().value == 1, "a call that grpcio has repeated"
        assert health.Check(health_pb2.HealthCheckRequest(), timeout=PATIENCE).status == SERVING, "health"
        statuses.cancel()


def is_busy(cart: Stub) -> bool:
    return cart.begin("Total", {}, timeout=1).exception() is not None
