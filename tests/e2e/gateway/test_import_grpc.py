"""Tests `qmesh import` against the grpcio server of orders_server.py, in plaintext and with TLS."""

import datetime
import json
import time
from pathlib import Path
from typing import Any

import grpc
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from e2e.gateway.commands import call, is_offered, refused
from e2e.gateway.orders_server import ODD_TEXT, SERVICE, Order
from e2e.gateway.servers import GatewayMesh, Server, listening, wait_for_service
from e2e.support.ports import free_port
from e2e.support.processes import python
from e2e.support.waiting import PATIENCE, wait

TRACE = "0af7651916cd43dd8448eb211c80319c"
# The exit codes of `qmesh call`.
WRONG_CALL, OWN_ERROR, NOT_SENT, UNKNOWN = 2, 4, 5, 7


def start_server(mesh: GatewayMesh, kind: str, port: int = 0) -> Server:
    port = port or free_port()
    return listening(mesh.start(f"orders-{port}", *python("e2e.gateway.orders_server"), str(port), kind), port)


def with_json(mesh: GatewayMesh) -> None:
    def ids(method: str, order: object = None, lines: str = "") -> tuple[int, list[int]]:
        code, values, _ = call(mesh, f"legacy.Orders/{method}", order, lines=lines)
        return code, [value["order_id"] for value in values if "order_id" in value]

    order = {"order_id": 2**64 - 1, "note": "", "placed": "2026-01-02T03:04:05Z"}
    assert call(mesh, "legacy.Orders/GetOrder", order)[:2] == (0, [order]), "an order"
    assert ids("list_orders", {"orderId": "3"}) == (0, [0, 1, 2]), "a download"
    assert ids("add_orders", lines='{"order_id":1} {"order_id":2}') == (0, [3]), "an upload"
    assert ids("double", lines='{"order_id":1} {"order_id":2}') == (0, [2, 4]), "both"
    assert ids("add_orders", lines='{"order_id":1} 7') == (UNKNOWN, []), "an upload with a wrong item is not taken for whole"
    for method, asked, words, code, part in [
        ("get_order", {"note": "missing"}, (), OWN_ERROR, "NotFound"),
        ("get_order", {"colour": "red"}, (), WRONG_CALL, "colour"),
        ("get_order", {"note": "nested"}, (), UNKNOWN, "levels deep"),
        ("get_order", {"note": "hang"}, ("--timeout", "1s"), UNKNOWN, "DeadlineExceeded"),
        ("list_orders", {"note": "missing"}, (), UNKNOWN, "order ☺ 100%"),
    ]:
        found, _, text = call(mesh, f"legacy.Orders/{method}", asked, *words)
        assert found == code, f"{method} {asked}: {text}"
        assert part in text, f"{method} {asked}"


def with_protobuf(mesh: GatewayMesh, gateway: Server) -> None:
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
        assert (seen["tenant"], seen["seal-bin"], seen["tracestate"].split(",")[-1]) == ("blue", "00fe", "a=1"), "metadata"
        assert seen["traceparent"].split("-")[1::2] == [TRACE, "01"], "the trace"
        assert 2 < seen["remaining"] < 7.2, f"the deadline, {seen['remaining']} s"
        assert dict(done.initial_metadata()).get("shelf") == "7", "a header"
        assert dict(done.trailing_metadata()).get("cost-bin") == b"\x01\xff", "a trailer"

        missing = get.future(Order(note="missing"), timeout=PATIENCE)
        assert (missing.code(), missing.details()) == (grpc.StatusCode.NOT_FOUND, ODD_TEXT), "a status"
        ended = listed(Order(order_id=1, note="missing"), timeout=PATIENCE)
        assert next(ended) == Order(), "an item before a status"
        assert (ended.code(), ended.details()) == (grpc.StatusCode.DATA_LOSS, ODD_TEXT), "the status of a stream"
        for ran in (get.future(Order(note="upstream"), timeout=PATIENCE), listed(Order(note="upstream"), timeout=PATIENCE)):
            assert ran.code() == grpc.StatusCode.UNKNOWN, "UNAVAILABLE for a call that has run"
            assert "upstream reset" in mesh.cause_of(ran.details()), "the text of UNAVAILABLE"

        large = Order(note="x" * 1_000_000)
        assert get(large, timeout=PATIENCE) == large, "a large order"
        assert add((Order(order_id=1) for _ in range(500)), timeout=PATIENCE).order_id == 500, "an upload"
        doubled = double((Order(order_id=number) for number in range(500)), timeout=PATIENCE)
        assert [order.order_id for order in doubled] == list(range(0, 1000, 2)), "both"

        endless = listed(Order(order_id=1, note="hang"))
        next(endless)
        endless.cancel()
        wait("the cancel", lambda: json.loads(get(Order(note="about"), timeout=PATIENCE).note)["events"] == ["cancelled"])


def test_in_plaintext(mesh: GatewayMesh) -> None:
    server = start_server(mesh, "plain")
    url = f"grpc://{server.address}/{SERVICE}"
    refused(mesh, f"it has {SERVICE}", f"grpc://{server.address}/orders.v1.Order")
    refused(mesh, "has no reflection", f"grpc://{start_server(mesh, 'bare').address}/{SERVICE}")
    refused(mesh, "two words", url, "--as", "two words")
    refused(mesh, "cannot be reached", url.replace("grpc:", "grpcs:"))
    mesh.spawn("import", url, "--as", "legacy.Orders", "--check-every", "1s")
    wait("the import", lambda: is_offered(mesh, "legacy.Orders"))
    with_json(mesh)
    with_protobuf(mesh, mesh.gateway())

    for method, note, code in [("get_order", "die", UNKNOWN), ("list_orders", "die", UNKNOWN), ("get_order", "rest", 0)]:
        assert call(mesh, f"legacy.Orders/{method}", {"order_id": 1, "note": note})[0] == code, f"{method} {note}"
        wait("the endpoint is withdrawn", lambda: not is_offered(mesh, "legacy.Orders"))
        assert call(mesh, "legacy.Orders/get_order", {}, "--timeout", "300ms")[0] == NOT_SENT, "a call without a server"
        server.process.kill()
        server.process.wait()
        server = start_server(mesh, "plain", server.port)
        wait("the endpoint is back", lambda: is_offered(mesh, "legacy.Orders"))
    assert call(mesh, "legacy.Orders/get_order", {})[0] == 0, "a call after that"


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


def test_with_tls(mesh: GatewayMesh) -> None:
    folder = mesh.folder
    write_certificates(folder)
    (folder / "token").write_text("first-secret\n")
    server = start_server(mesh, "tls")
    url, trust = f"grpcs://localhost:{server.port}/{SERVICE}", ("--server-ca", "ca.pem")
    refused(mesh, "UnknownIssuer", url)
    refused(mesh, "not valid for name", url.replace("localhost", "127.0.0.1"), *trust)
    refused(mesh, "UNAUTHENTICATED", url, *trust)
    refused(mesh, "no certificate", url, "--server-ca", "token")
    refused(mesh, "ca.pem has no token", url, *trust, "--server-token", "ca.pem")
    mesh.spawn("import", url, *trust, "--server-token", "token", "--check-every", "1s")
    wait("the import", lambda: is_offered(mesh, SERVICE))
    for number in range(12):
        code, values, text = call(mesh, f"{SERVICE}/list_orders", {"order_id": number})
        assert (code, len(values)) == (0, number), f"a call while connections end: {text}"
        time.sleep(0.1)
    (folder / "token").write_text("second-secret\n")
    wait("the new token", lambda: call(mesh, f"{SERVICE}/get_order", {})[0] == 0)
    assert [log.name for log in folder.glob("*.log") if "-secret" in log.read_text()] == [], "logs with a token"
