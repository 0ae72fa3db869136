"""Tests `qmesh import` against a grpcio server with reflection, in plaintext and with TLS.

Usage: import_grpc.py BUILT. The script starts itself with `--serve` as that server.
"""

import datetime
import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import grpc
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from google.protobuf import any_pb2, descriptor_pb2, descriptor_pool, message_factory, text_format, timestamp_pb2
from grpc_health.v1 import health, health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection
from servers import PATIENCE, Server, Servers, agree, free_port, servers, wait, wait_for_service

SERVICE = "orders.v1.Orders"
TRACE = "0af7651916cd43dd8448eb211c80319c"
ODD_TEXT = "\tno such\r\norder ☺ 100%"
# The exit codes of `qmesh call`.
WRONG_CALL, OWN_ERROR, NOT_SENT, UNKNOWN = 2, 4, 5, 7

FILE = """
name: "orders.proto" package: "orders.v1" syntax: "proto3"
dependency: "google/protobuf/timestamp.proto" dependency: "google/protobuf/any.proto"
message_type {
  name: "Order"
  field { name: "order_id" number: 1 type: TYPE_UINT64 }
  field { name: "note" number: 2 type: TYPE_STRING }
  field { name: "placed" number: 3 type: TYPE_MESSAGE type_name: ".google.protobuf.Timestamp" }
  field { name: "extra" number: 4 type: TYPE_MESSAGE type_name: ".google.protobuf.Any" }
}
service {
  name: "Orders"
  method { name: "GetOrder" input_type: "Order" output_type: "Order" }
  method { name: "ListOrders" input_type: "Order" output_type: "Order" server_streaming: true }
  method { name: "AddOrders" input_type: "Order" output_type: "Order" client_streaming: true }
  method { name: "Double" input_type: "Order" output_type: "Order" client_streaming: true server_streaming: true }
}
"""
POOL = descriptor_pool.Default()
assert timestamp_pb2.DESCRIPTOR.pool is POOL
POOL.Add(text_format.Parse(FILE, descriptor_pb2.FileDescriptorProto()))
Order: Any = message_factory.GetMessageClass(POOL.FindMessageTypeByName("orders.v1.Order"))


class Orders:
    """The service. An order's note selects its behaviour."""

    def __init__(self) -> None:
        self.events: list[str] = []
        self.health = health.HealthServicer()

    def get(self, order: Any, context: Any) -> Any:
        context.send_initial_metadata([("shelf", "7")])
        context.set_trailing_metadata([("cost-bin", b"\x01\xff")])
        if order.note == "missing":
            context.abort(grpc.StatusCode.NOT_FOUND, ODD_TEXT)
        if order.note == "upstream":
            context.abort(grpc.StatusCode.UNAVAILABLE, "upstream reset")
        if order.note == "nested":
            extra = any_pb2.Any(type_url="type.googleapis.com/orders.v1.Order")
            for _ in range(5000):
                extra = any_pb2.Any(type_url="type.googleapis.com/google.protobuf.Any", value=extra.SerializeToString())
            return Order(extra=extra)
        if order.note == "about":
            metadata = {key: value.hex() if isinstance(value, bytes) else value for key, value in context.invocation_metadata()}
            return Order(note=json.dumps({**metadata, "remaining": context.time_remaining(), "events": self.events}))
        if order.note == "die":
            os._exit(0)
        if order.note == "rest":
            self.health.set("", health_pb2.HealthCheckResponse.NOT_SERVING)
        while order.note == "hang" and context.is_active():
            time.sleep(0.01)
        return order

    def list(self, order: Any, context: Any) -> Iterator[Any]:
        yield from (Order(order_id=number) for number in range(order.order_id))
        if order.note == "missing":
            context.abort(grpc.StatusCode.DATA_LOSS, ODD_TEXT)
        if order.note == "upstream":
            context.abort(grpc.StatusCode.UNAVAILABLE, "upstream reset")
        if order.note == "die":
            time.sleep(0.5)
            os._exit(0)
        if order.note == "hang":
            while context.is_active():
                time.sleep(0.01)
            self.events.append("cancelled")

    def add(self, orders: Iterator[Any], context: Any) -> Any:
        return Order(order_id=sum(order.order_id for order in orders))

    def double(self, orders: Iterator[Any], context: Any) -> Iterator[Any]:
        return (Order(order_id=2 * order.order_id) for order in orders)


class Tokens(grpc.ServerInterceptor):
    """Rejects calls that lack the token currently stored in a file."""

    def __init__(self, file: Path) -> None:
        self.file = file

    def intercept_service(self, continuation: Any, handler_call_details: Any) -> Any:
        if ("authorization", f"Bearer {self.file.read_text().strip()}") in handler_call_details.invocation_metadata:
            return continuation(handler_call_details)

        def refuse(_: Any, context: Any) -> Any:
            context.abort(grpc.StatusCode.UNAUTHENTICATED, "who is it?")

        return grpc.stream_stream_rpc_method_handler(refuse)


def serve(port: str, kind: str) -> None:
    orders, codecs = Orders(), (Order.FromString, Order.SerializeToString)
    methods: dict[str, Any] = {
        "GetOrder": grpc.unary_unary_rpc_method_handler(orders.get, *codecs),
        "ListOrders": grpc.unary_stream_rpc_method_handler(orders.list, *codecs),
        "AddOrders": grpc.stream_unary_rpc_method_handler(orders.add, *codecs),
        "Double": grpc.stream_stream_rpc_method_handler(orders.double, *codecs),
    }
    # The TLS server also closes its connections between and during calls, as servers behind load balancers do.
    options = [("grpc.max_connection_age_ms", 300)] if kind == "tls" else []
    tokens: list[grpc.ServerInterceptor] = [Tokens(Path("token"))] if kind == "tls" else []
    server = grpc.server(ThreadPoolExecutor(8), interceptors=tokens, options=options)
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(SERVICE, methods)])
    if kind != "bare":
        reflection.enable_server_reflection([SERVICE], server)
    if kind == "tls":
        pair = (Path("server.key").read_bytes(), Path("server.pem").read_bytes())
        server.add_secure_port(f"127.0.0.1:{port}", grpc.ssl_server_credentials([pair]))
    else:
        health_pb2_grpc.add_HealthServicer_to_server(orders.health, server)
        server.add_insecure_port(f"127.0.0.1:{port}")
    server.start()
    server.wait_for_termination()


def start_server(mesh: Servers, kind: str, port: int = 0) -> Server:
    port = port or free_port()
    return mesh.listening(mesh.start(sys.executable, os.path.abspath(__file__), "--serve", str(port), kind), port)


def qmesh(mesh: Servers, *words: str, lines: str = "") -> subprocess.CompletedProcess[str]:
    command = [f"{mesh.built}/qmesh", *words, "--data-dir", mesh.data_dir]
    return subprocess.run(command, input=lines, capture_output=True, text=True, timeout=PATIENCE, cwd=mesh.folder, check=False)


def call(mesh: Servers, method: str, order: object = None, *words: str, lines: str = "") -> tuple[int, list[Any], str]:
    """The exit code, the values and the error text of `qmesh call`."""
    arguments = {} if order is None else {"request": order}
    done = qmesh(mesh, "call", method, json.dumps(arguments), "-o", "json", *words, lines=lines)
    return done.returncode, [json.loads(line) for line in done.stdout.splitlines()], done.stdout + done.stderr


def is_offered(mesh: Servers, name: str) -> bool:
    listed = qmesh(mesh, "services", "-o", "json")
    return listed.returncode == 0 and any(each["name"] == name and each["nodes"] for each in json.loads(listed.stdout))


def says(what: str, text: str, part: str) -> None:
    agree(what, part if part in text else text, part)


def refused(mesh: Servers, part: str, *words: str) -> None:
    done = qmesh(mesh, "import", *words)
    agree(f"import {words} fails", done.returncode != 0, True)
    says(f"import {words}", done.stderr, part)


def with_json(mesh: Servers) -> None:
    def ids(method: str, order: object = None, lines: str = "") -> tuple[int, list[int]]:
        code, values, _ = call(mesh, f"legacy.Orders/{method}", order, lines=lines)
        return code, [value["order_id"] for value in values if "order_id" in value]

    order = {"order_id": 2**64 - 1, "note": "", "placed": "2026-01-02T03:04:05Z"}
    agree("an order", call(mesh, "legacy.Orders/GetOrder", order)[:2], (0, [order]))
    agree("a download", ids("list_orders", {"orderId": "3"}), (0, [0, 1, 2]))
    agree("an upload", ids("add_orders", lines='{"order_id":1} {"order_id":2}'), (0, [3]))
    agree("both", ids("double", lines='{"order_id":1} {"order_id":2}'), (0, [2, 4]))
    agree("an upload with a wrong item is not taken for whole", ids("add_orders", lines='{"order_id":1} 7'), (UNKNOWN, []))
    for method, asked, words, code, part in [
        ("get_order", {"note": "missing"}, (), OWN_ERROR, "NotFound"),
        ("get_order", {"colour": "red"}, (), WRONG_CALL, "colour"),
        ("get_order", {"note": "nested"}, (), UNKNOWN, "levels deep"),
        ("get_order", {"note": "hang"}, ("--timeout", "1s"), UNKNOWN, "DeadlineExceeded"),
        ("list_orders", {"note": "missing"}, (), UNKNOWN, "order ☺ 100%"),
    ]:
        found, _, text = call(mesh, f"legacy.Orders/{method}", asked, *words)
        agree(f"{method} {asked}: {text}", found, code)
        says(f"{method} {asked}", text, part)


def with_protobuf(mesh: Servers, gateway: Server) -> None:
    """A grpcio client calls the server through a gateway on another node."""
    wait_for_service(gateway, "legacy.Orders")
    codecs: Any = {"request_serializer": Order.SerializeToString, "response_deserializer": Order.FromString}
    with grpc.insecure_channel(gateway.address, options=[("grpc.enable_http_proxy", 0)]) as channel:
        get: Any = channel.unary_unary(f"/{SERVICE}/GetOrder", **codecs)
        listed: Any = channel.unary_stream(f"/{SERVICE}/ListOrders", **codecs)
        add: Any = channel.stream_unary(f"/{SERVICE}/AddOrders", **codecs)
        double: Any = channel.stream_stream(f"/{SERVICE}/Double", **codecs)

        sent = [("tenant", "blue"), ("seal-bin", b"\x00\xfe"), ("traceparent", f"00-{TRACE}-b7ad6b7169203331-01")]
        answer, done = get.with_call(Order(note="about"), metadata=[*sent, ("tracestate", "a=1")], timeout=7)
        seen = json.loads(answer.note)
        agree("metadata", (seen["tenant"], seen["seal-bin"], seen["tracestate"].split(",")[-1]), ("blue", "00fe", "a=1"))
        agree("the trace", seen["traceparent"].split("-")[1::2], [TRACE, "01"])
        agree(f"the deadline, {seen['remaining']} s", 2 < seen["remaining"] < 7.2, True)
        agree("a header", dict(done.initial_metadata()).get("shelf"), "7")
        agree("a trailer", dict(done.trailing_metadata()).get("cost-bin"), b"\x01\xff")

        missing = get.future(Order(note="missing"), timeout=PATIENCE)
        agree("a status", (missing.code(), missing.details()), (grpc.StatusCode.NOT_FOUND, ODD_TEXT))
        ended = listed(Order(order_id=1, note="missing"), timeout=PATIENCE)
        agree("an item before a status", next(ended), Order())
        agree("the status of a stream", (ended.code(), ended.details()), (grpc.StatusCode.DATA_LOSS, ODD_TEXT))
        for ran in (get.future(Order(note="upstream"), timeout=PATIENCE), listed(Order(note="upstream"), timeout=PATIENCE)):
            agree("UNAVAILABLE for a call that has run", ran.code(), grpc.StatusCode.UNKNOWN)
            says("the text of UNAVAILABLE", mesh.cause_of(ran.details()), "upstream reset")

        large = Order(note="x" * 1_000_000)
        agree("a large order", get(large, timeout=PATIENCE) == large, True)
        agree("an upload", add((Order(order_id=1) for _ in range(500)), timeout=PATIENCE).order_id, 500)
        doubled = double((Order(order_id=number) for number in range(500)), timeout=PATIENCE)
        agree("both", [order.order_id for order in doubled], list(range(0, 1000, 2)))

        endless = listed(Order(order_id=1, note="hang"))
        next(endless)
        endless.cancel()
        wait("the cancel", lambda: json.loads(get(Order(note="about"), timeout=PATIENCE).note)["events"] == ["cancelled"])


def in_plaintext(mesh: Servers) -> None:
    server = start_server(mesh, "plain")
    url = f"grpc://{server.address}/{SERVICE}"
    refused(mesh, f"it has {SERVICE}", f"grpc://{server.address}/orders.v1.Order")
    refused(mesh, "has no reflection", f"grpc://{start_server(mesh, 'bare').address}/{SERVICE}")
    refused(mesh, "two words", url, "--as", "two words")
    refused(mesh, "cannot be reached", url.replace("grpc:", "grpcs:"))
    mesh.node("qmesh", "import", url, "--as", "legacy.Orders", "--check-every", "1s")
    wait("the import", lambda: is_offered(mesh, "legacy.Orders"))
    with_json(mesh)
    with_protobuf(mesh, mesh.gateway())

    for method, note, code in [("get_order", "die", UNKNOWN), ("list_orders", "die", UNKNOWN), ("get_order", "rest", 0)]:
        agree(f"{method} {note}", call(mesh, f"legacy.Orders/{method}", {"order_id": 1, "note": note})[0], code)
        wait("the endpoint is withdrawn", lambda: not is_offered(mesh, "legacy.Orders"))
        agree("a call without a server", call(mesh, "legacy.Orders/get_order", {}, "--timeout", "300ms")[0], NOT_SENT)
        server.process.kill()
        server.process.wait()
        server = start_server(mesh, "plain", server.port)
        wait("the endpoint is back", lambda: is_offered(mesh, "legacy.Orders"))
    agree("a call after that", call(mesh, "legacy.Orders/get_order", {})[0], 0)


def write_certificates(folder: Path) -> None:
    """Writes a CA, and a certificate from it for `localhost`."""
    keys = {name: ec.generate_private_key(ec.SECP256R1()) for name in ("ca", "server")}
    now, day = datetime.datetime.now(datetime.UTC), datetime.timedelta(days=1)
    extensions: dict[str, x509.ExtensionType] = {
        "ca": x509.BasicConstraints(ca=True, path_length=None),
        "server": x509.SubjectAlternativeName([x509.DNSName("localhost")]),
    }
    for name, key in keys.items():
        subject, issuer = (x509.Name.from_rfc4514_string(f"CN={each}") for each in (name, "ca"))
        builder = x509.CertificateBuilder(issuer, subject, key.public_key(), x509.random_serial_number(), now - day, now + day)
        certificate = builder.add_extension(extensions[name], critical=False).sign(keys["ca"], hashes.SHA256())
        (folder / f"{name}.pem").write_bytes(certificate.public_bytes(serialization.Encoding.PEM))
    secret = keys["server"].private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    (folder / "server.key").write_bytes(secret)


def with_tls(mesh: Servers) -> None:
    folder = Path(mesh.folder)
    write_certificates(folder)
    (folder / "token").write_text("first-secret\n")
    server = start_server(mesh, "tls")
    url, trust = f"grpcs://localhost:{server.port}/{SERVICE}", ("--server-ca", "ca.pem")
    refused(mesh, "UnknownIssuer", url)
    refused(mesh, "not valid for name", url.replace("localhost", "127.0.0.1"), *trust)
    refused(mesh, "UNAUTHENTICATED", url, *trust)
    refused(mesh, "no certificate", url, "--server-ca", "token")
    refused(mesh, "ca.pem has no token", url, *trust, "--server-token", "ca.pem")
    mesh.node("qmesh", "import", url, *trust, "--server-token", "token", "--check-every", "1s")
    wait("the import", lambda: is_offered(mesh, SERVICE))
    for number in range(12):
        code, values, text = call(mesh, f"{SERVICE}/list_orders", {"order_id": number})
        agree(f"a call while connections end: {text}", (code, len(values)), (0, number))
        time.sleep(0.1)
    (folder / "token").write_text("second-secret\n")
    wait("the new token", lambda: call(mesh, f"{SERVICE}/get_order", {})[0] == 0)
    agree("logs with a token", [log.name for log in folder.glob("*.log") if "-secret" in log.read_text()], [])


if __name__ == "__main__":
    if sys.argv[1] == "--serve":
        serve(*sys.argv[2:])
    for test in (in_plaintext, with_tls):
        with servers() as running:
            test(running)
        print(f"import_grpc: {test.__name__}: ok")
