"""Tests calls through `qmesh import`: flow control, stream limits, resends, compression, error details and the caller's identity."""

import base64
import contextlib
import gzip
import http.client
import json
import struct
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import unquote

import grpc
from google.protobuf import json_format
from google.rpc import error_details_pb2
from grpc_reflection.v1alpha import reflection_pb2
from grpc_status import rpc_status

from e2e.gateway.commands import call, is_offered
from e2e.gateway.lab_server import FILE, INTERNAL, SERVICE, VIOLATION, Note
from e2e.gateway.scripted_grpc import framed, scripted_server
from e2e.gateway.servers import GatewayMesh, Server, listening, wait_for_service
from e2e.support.ports import free_port
from e2e.support.processes import python
from e2e.support.waiting import PATIENCE, wait

OMISSION = error_details_pb2.ErrorInfo(domain="limits.qmesh", reason="DETAILS_OMITTED")
TOKEN = "0123456789abcdef0123456789abcdef"
OPEN_GATEWAY = ("--without-proof", "anonymous", "--gateway-allow", "*")
# `CONNECTIONS_MAX` of the import's pool.
CONNECTIONS_MAX = 16


class Client:
    """A grpcio client and an HTTP client of a gateway."""

    def __init__(self, gateway: Server, token: str | None = None) -> None:
        wait_for_service(gateway, SERVICE, token)
        self.gateway = gateway
        self.channel = grpc.insecure_channel(gateway.address, options=[("grpc.enable_http_proxy", 0), ("grpc.max_receive_message_length", -1)])
        codecs: Any = {"request_serializer": Note.SerializeToString, "response_deserializer": Note.FromString}
        self.ask: Any = self.channel.unary_unary(f"/{SERVICE}/Ask", **codecs)
        self.read: Any = self.channel.unary_unary(f"/{SERVICE}/Read", **codecs)
        self.tail: Any = self.channel.unary_stream(f"/{SERVICE}/Tail", **codecs)
        self.collect: Any = self.channel.stream_unary(f"/{SERVICE}/Collect", **codecs)

    def about(self, **options: Any) -> Any:
        return json.loads(self.ask(Note(text="about"), **options).text)

    def post(self, path: str, body: object, headers: dict[str, Any] | None = None) -> http.client.HTTPResponse:
        connection = http.client.HTTPConnection(self.gateway.address, timeout=PATIENCE)
        connection.request("POST", path, json.dumps(body), {"content-type": "application/json", **(headers or {})})
        return connection.getresponse()


def start_import(mesh: GatewayMesh, port: int, *words: str) -> Server:
    """Starts an import with a gateway on the same node. The mesh does not retry calls through that gateway."""
    gateway = free_port()
    url = f"grpc://127.0.0.1:{port}/{SERVICE}"
    return listening(mesh.spawn("import", url, "--check-every", "200ms", "--gateway", str(gateway), *OPEN_GATEWAY, *words), gateway)


def import_lab(mesh: GatewayMesh, kind: str, *words: str) -> Server:
    port = free_port()
    mesh.server("lab", port, *python("e2e.gateway.lab_server"), str(port), kind)
    return start_import(mesh, port, *words)


def details_of(failed: Any) -> list[Any]:
    types = {kind.DESCRIPTOR.full_name: kind for kind in (error_details_pb2.ErrorInfo, error_details_pb2.BadRequest)}
    return [types[detail.TypeName()].FromString(detail.value) for detail in rpc_status.from_call(failed).details]


def outcome_of(failed: Any) -> tuple[str, str, str]:
    assert failed.code() != grpc.StatusCode.OK, "the call fails"
    info = details_of(failed)[0]
    return failed.code().name, info.reason, info.metadata["reason"]


def test_slow_readers_stall_only_their_own_streams(mesh: GatewayMesh) -> None:
    client = Client(import_lab(mesh, "plain"))
    unread = [client.post(f"/{SERVICE}/Tail", {"text": "flood"}) for _ in range(4)]
    counts: list[int] = []

    def have_stalled() -> bool:
        time.sleep(0.3)
        counts.append(client.about(timeout=PATIENCE / 2)["flooded"])
        return counts[-1] > 0 and counts[-3:] == counts[-1:] * 3

    wait("backpressure reaches the server", have_stalled)
    assert len(client.ask(Note(text="3000000"), timeout=PATIENCE).text) == 3_000_000, "a large reply"
    assert client.collect((Note(text="x" * 100_000) for _ in range(30)), timeout=PATIENCE).text == "3000000", "a large upload"
    # More than all buffers hold, so the stream has resumed.
    assert len(unread[0].read(counts[-1] * 65536)) == counts[-1] * 65536, "a stalled stream continues"


def test_the_limit_on_connections_can_be_raised(mesh: GatewayMesh) -> None:
    client = Client(import_lab(mesh, "limited", "--limit", f"import.connections={CONNECTIONS_MAX + 1}"))
    idle = []
    for _ in range(2 * CONNECTIONS_MAX + 1):
        idle.append(client.tail(Note(text="idle"), timeout=PATIENCE))
        next(idle[-1])
    assert client.ask(Note(text="hi"), timeout=PATIENCE).text == "hi", "a call beside idle streams"
    for stream in idle:
        stream.cancel()


def test_a_stream_limit_opens_further_connections(mesh: GatewayMesh) -> None:
    importer = import_lab(mesh, "limited")
    client = Client(importer)
    idle = []
    for _ in range(2 * CONNECTIONS_MAX):
        assert client.ask(Note(text="hi"), timeout=PATIENCE / 2).text == "hi", "a call beside idle streams"
        idle.append(client.tail(Note(text="idle"), timeout=2 * PATIENCE))
        next(idle[-1])
    assert outcome_of(client.tail(Note(), timeout=PATIENCE)) == ("UNAVAILABLE", "NOT_EXECUTED", "overloaded"), "a stream beyond the limit"
    calls = [client.ask.future(Note(text="hi"), timeout=PATIENCE) for _ in range(10)]
    assert [each.result().text for each in calls] == ["hi"] * 10, "calls at the limit"
    waiting = [client.tail(Note(text="hi"), timeout=PATIENCE) for _ in range(10)]
    idle.pop().cancel()
    assert [note.text for each in waiting for note in each] == ["hi"] * 10, "streams share a released one"
    log = mesh.log_of(importer.process)
    wait("a warning", lambda: "no free stream" in log.read_text())
    assert "withdrawn" not in log.read_text(), "the endpoint was withdrawn"


def test_a_server_may_compress_everything(mesh: GatewayMesh) -> None:
    client = Client(import_lab(mesh, "gzip"))
    note = Note(text="pear " * 50_000)
    for compression in (None, grpc.Compression.Gzip):
        assert client.ask(note, timeout=PATIENCE, compression=compression) == note, "a reply"
        assert list(client.tail(note, timeout=PATIENCE, compression=compression)) == [note], "a stream"
        assert client.collect(iter([note, Note(text="x"), note]), timeout=PATIENCE, compression=compression).text == "500001", "an upload"


def test_the_server_learns_who_calls(mesh: GatewayMesh) -> None:
    import_lab(mesh, "plain")
    Path(mesh.folder, "tokens").write_text(f"billing {TOKEN}\n")
    client = Client(mesh.gateway("--name", "front", "--tokens", "tokens", "--gateway-allow", "*"), TOKEN)
    forged = {name: "client/root" for each in ("qmesh-caller", "qmesh-on-behalf-of") for name in (each, each.replace("-", "_"))}
    sent = {**forged, "qmesh_key": "other", "authorization": f"Bearer {TOKEN}", "qmesh-server-authorization": "Bearer for-the-server"}
    expected = [("authorization", "Bearer for-the-server"), ("qmesh-caller", "node/front"), ("qmesh-on-behalf-of", "client/billing")]

    def identity(about: Any) -> list[tuple[str, str]]:
        return sorted((key, unquote(value)) for key, value in about["metadata"] if key.startswith(("qmesh", "authorization")))

    about = client.about(metadata=[*sent.items(), ("seal-bin", b"\x00"), ("seal-bin", b"\xfe\xff")], timeout=PATIENCE)
    assert identity(about) == expected, "by gRPC"
    assert [value for key, value in about["metadata"] if key == "seal-bin"] == ["00", "feff"], "two values of a binary key"

    key = "Zürich 100%41"
    response = client.post(f"/{SERVICE}/Ask", {"text": "about"}, {**sent, "qmesh-key": key.encode(), "cf-ipcity": "Zürich".encode()})
    about = json.loads(json.load(response)["text"])
    assert identity(about) == sorted([*expected, ("qmesh-key", key)]), "by HTTP"
    assert dict(about["metadata"])["cf-ipcity"] == "Z%C3%BCrich", "a header that is not ASCII"
    problem = json.load(client.post(f"/{SERVICE}/Ask", {}, {**sent, "seal-bin": "?"}))
    assert (problem["status"], problem["outcome"]) == (400, "not_executed"), "a binary key without Base64"

    callers = dict(identity(json.loads(call(mesh, f"{SERVICE}/Ask", {"text": "about"})[1][0]["text"])))
    assert callers.get("qmesh-on-behalf-of", callers["qmesh-caller"]) == "client/cli", "by the CLI"


def test_error_details_follow_the_outcome(mesh: GatewayMesh) -> None:
    rendered = [
        {"type": it.DESCRIPTOR.full_name, "value": base64.b64encode(it.SerializeToString()).decode().rstrip("="), "debug": json_format.MessageToDict(it)}
        for it in (VIOLATION, OMISSION)
    ]
    for client in (Client(import_lab(mesh, "plain")), Client(mesh.gateway())):
        for text, outcome in (("invalid", "SERVICE_ERROR"), ("unavailable", "UNKNOWN")):
            stream = client.tail(Note(text=text), timeout=PATIENCE)
            next(stream)
            for failed in (client.ask.future(Note(text=text), timeout=PATIENCE), stream):
                assert (outcome_of(failed)[1], details_of(failed)[1:]) == (outcome, [VIOLATION, OMISSION]), f"gRPC, {text}"
        request = {"text": "invalid"}
        assert json.load(client.post(f"/{SERVICE}/Ask", request))["details"] == rendered, "HTTP"
        assert json.loads(client.post(f"/{SERVICE}/Tail", request).readlines()[-1])["error"]["details"] == rendered, "an HTTP stream"
        assert json.load(client.post(f"/{SERVICE}/Ask", request, {"connect-protocol-version": "1"}))["details"][1:] == rendered, "Connect"
        errors = json.load(client.post("/graphql", {"query": 'mutation { labV1Lab_ask(text: "invalid") { text } }'}))["errors"]
        assert errors[0]["extensions"].get("details") == rendered, f"GraphQL: {errors}"


def test_streams_have_headers_and_trailers(mesh: GatewayMesh) -> None:
    def forwarded(metadata: Any) -> list[str]:
        return sorted(value for key, value in metadata if key in ("shelf", "cost"))

    for client in (Client(import_lab(mesh, "plain")), Client(mesh.gateway())):
        for text in ("fine", "missing"):
            stream = client.tail(Note(text=text), timeout=PATIENCE)
            with contextlib.suppress(grpc.RpcError):
                list(stream)
            assert (forwarded(stream.initial_metadata()), forwarded(stream.trailing_metadata())) == (["high"], ["3", "4"]), f"gRPC, {text}"
            lines = client.post(f"/{SERVICE}/Tail", {"text": text})
            assert (lines.headers["shelf"], json.loads(lines.readlines()[-1])["trailers"]) == ("high", {"cost": ["3", "4"]}), f"HTTP, {text}"
        assert 'event: trailers\ndata: {"cost":["3","4"]}' in client.post(f"/{SERVICE}/Tail", {}, {"accept": "text/event-stream"}).read().decode(), "events"
        message = framed(Note(text="\x02" * 300_000).SerializeToString())
        for protocol, end in (("connect", b'{"metadata":{"cost":["3","4"]}}'), ("grpc-web", b"grpc-status: 0\r\ncost: 3\r\ncost: 4\r\n")):
            connection = http.client.HTTPConnection(client.gateway.address, timeout=PATIENCE)
            connection.request("POST", f"/{SERVICE}/Tail", message, {"content-type": f"application/{protocol}+proto"})
            assert connection.getresponse().read().removeprefix(message)[1:] == framed(end)[1:], protocol
    last = json.loads(client.post(f"/{SERVICE}/Tail", {"text": "late"}).readlines()[-1])
    assert last == {"end": True, "trailers": {"shelf": ["high"], "cost": ["3", "4"]}}, "late headers"


def test_exceptions_and_addresses_stay_in_the_log(mesh: GatewayMesh) -> None:
    import_lab(mesh, "plain")
    client = Client(mesh.gateway())
    for method in ("Ask", "Tail"):
        assert "no such note" in client.post(f"/{SERVICE}/{method}", {"text": "missing"}).read().decode(), "a status"
        uncaught = (("raise", "/srv/secret"), ("unknown", "db.internal"), ("panic", "db.internal"), ("unknown" * 300, "db.internal"))
        for text, cause in (*uncaught, ("unavailable", "answered UNAVAILABLE")):
            shown = client.post(f"/{SERVICE}/{method}", {"text": text}).read().decode()
            assert [part for part in (cause, "127.0.0.1") if part in shown] == [], shown
            assert cause in mesh.cause_of(shown), "the log"
        for text in INTERNAL:
            shown = client.post(f"/{SERVICE}/{method}", {"text": text}).read().decode()
            assert ["ledger" in shown, "DECLINED" in shown] == [text == "deliberate"] * 2, f"{text}: {shown}"


def test_a_flag_discloses_uncaught_errors(mesh: GatewayMesh) -> None:
    client = Client(import_lab(mesh, "plain", "--disclose-uncaught"))
    for method in ("Ask", "Tail"):
        assert 'db.internal: unknown"' in client.post(f"/{SERVICE}/{method}", {"text": "unknown"}).read().decode(), "the status"
        assert 'db.internal: panic"' in client.post(f"/{SERVICE}/{method}", {"text": "panic"}).read().decode(), "the panic"
        assert "/srv/secret" in client.post(f"/{SERVICE}/{method}", {"text": "raise"}).read().decode(), "the exception"


def test_flags_raise_the_size_and_the_default_deadline(mesh: GatewayMesh) -> None:
    size = ("--message-mib-max", "20")
    import_lab(mesh, "plain", *size)
    client = Client(mesh.gateway(*OPEN_GATEWAY, *size, "--call-timeout", "5m"))
    assert len(client.ask(Note(text=str(18 << 20))).text) == 18 << 20, "a large reply"
    assert len(client.ask(Note(text="x" * (5 << 20))).text) == 5 << 20, "a large request"
    assert 200 < client.about()["remaining"] < 305, "the default deadline"


@contextlib.contextmanager
def import_scripted(mesh: GatewayMesh, *flags: str) -> Iterator[tuple[Any, Client]]:
    described = reflection_pb2.ServerReflectionResponse(file_descriptor_response={"file_descriptor_proto": [FILE.SerializeToString()]})
    with scripted_server(described.SerializeToString()) as observed:
        yield observed, Client(start_import(mesh, observed.port, *flags))


def scripted(name: str, script: str, refusals: int = 0) -> dict[str, Any]:
    return {"metadata": [("id", name), ("script", script), ("refusals", str(refusals))], "timeout": PATIENCE}


def test_unprocessed_calls_are_sent_again(mesh: GatewayMesh) -> None:
    not_executed = ("UNAVAILABLE", "NOT_EXECUTED", "unavailable")
    with import_scripted(mesh) as (observed, client):
        large, small = Note(text="x" * 200_000), [Note(text=str(number)) for number in range(100)]
        for script in ("goaway", "reset"):
            client.ask(large, **scripted(f"{script} unary", script, 2))
            list(client.tail(large, **scripted(f"{script} download", script, 2)))
            client.collect(iter(small), **scripted(f"{script} upload", script, 2))
            for shape, notes in (("unary", [large]), ("download", [large]), ("upload", small)):
                body = b"".join(framed(note.SerializeToString()) for note in notes)
                assert observed.bodies[f"{script} {shape}"] == [body], f"{script}: the {shape} call runs once, complete"
            endless = client.ask.future(large, **scripted(f"{script} always", script, 1000))
            assert (outcome_of(endless), observed.attempts[f"{script} always"]) == (not_executed, 5), f"{script} without end"
            long = client.collect.future(iter([large] * 3), **scripted(f"{script} long", script, 1))
            assert (outcome_of(long), observed.attempts[f"{script} long"]) == (not_executed, 1), f"{script} after a long upload"
        ran = client.ask.future(large, **scripted("exit", "exit"))
        assert (outcome_of(ran), observed.attempts["exit"]) == (("UNKNOWN", "UNKNOWN", "connection_lost"), 1), "GOAWAY for a call that was processed"
        cancelled = [outcome_of(method.future(Note(), **scripted("cancel", "cancel"))) for method in (client.read, client.ask)]
        assert cancelled == [("UNKNOWN", "UNKNOWN", "connection_lost"), ("CANCELLED", "SERVICE_ERROR", "service_error")], "CANCELLED with and without a retry"


def test_a_refused_call_is_sent_again_while_streams_fill_the_connections(mesh: GatewayMesh) -> None:
    with import_scripted(mesh, "--limit", "import.connections=1") as (observed, client):
        idle = [client.tail(Note(), **scripted("idle", "idle")) for _ in range(16)]
        wait("the streams", lambda: observed.attempts["idle"] == len(idle))
        client.ask(Note(), **scripted("refused", "reset", 1))
        assert observed.attempts["refused"] == 2
        for stream in idle:
            stream.cancel()


def test_faulty_replies_fail_only_their_own_call(mesh: GatewayMesh) -> None:
    with import_scripted(mesh) as (observed, client):
        trickle = client.tail(Note(), **scripted("trickle", "trickle"))
        next(trickle)
        for script, reason, part in (("truncated", "bad_reply", "truncated"), ("corrupt", "bad_reply", "gzip"), ("bomb", "too_large", "more than")):
            failed = client.tail(Note(), **scripted(script, script))
            assert outcome_of(failed)[1:] == ("UNKNOWN", reason), script
            assert part in (failed.details() if reason == "too_large" else mesh.cause_of(failed.details())), script
        assert {next(trickle).text for _ in range(20_000)} == {"x"}, "a stream of many small frames"
        trickle.cancel()

        note = Note(text="pear " * 1000)
        client.ask(note, **scripted("plain", "none"))
        assert observed.bodies["plain"] == [framed(note.SerializeToString())], "a plain request"
        client.ask(note, compression=grpc.Compression.Gzip, **scripted("gzip", "none"))
        (body,) = observed.bodies["gzip"]
        assert (struct.unpack(">BI", body[:5]), gzip.decompress(body[5:])) == ((1, len(body) - 5), note.SerializeToString()), "a compressed request"


def test_unavailable_fails_the_health_check(mesh: GatewayMesh) -> None:
    with import_scripted(mesh) as (observed, _):
        observed.health = grpc.StatusCode.UNAVAILABLE.value[0]
        wait("the endpoint is withdrawn", lambda: not is_offered(mesh, SERVICE))
        observed.health = grpc.StatusCode.PERMISSION_DENIED.value[0]
        wait("any other status passes", lambda: is_offered(mesh, SERVICE))
