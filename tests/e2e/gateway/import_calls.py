"""Tests calls through `qmesh import`: flow control, stream limits, resends, compression, error details and the caller's identity.

Usage: import_calls.py BUILT [TEST...]. The script starts itself with `--serve` as a grpcio server.
"""

import base64
import contextlib
import gzip
import http.client
import json
import os
import struct
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from urllib.parse import unquote

import grpc
from google.protobuf import any_pb2, descriptor_pb2, descriptor_pool, json_format, message_factory, text_format
from google.rpc import error_details_pb2, status_pb2
from grpc_reflection.v1alpha import reflection, reflection_pb2
from grpc_status import rpc_status
from import_grpc import call, is_offered, says
from scripted_grpc import framed, scripted_server
from servers import PATIENCE, Server, Servers, agree, free_port, servers, wait, wait_for_service

SERVICE = "lab.v1.Lab"
FILE = text_format.Parse(
    """
name: "lab.proto" package: "lab.v1" syntax: "proto3"
message_type { name: "Note" field { name: "text" number: 1 type: TYPE_STRING } }
service {
  name: "Lab"
  method { name: "Ask" input_type: "Note" output_type: "Note" }
  method { name: "Read" input_type: "Note" output_type: "Note" options { idempotency_level: NO_SIDE_EFFECTS } }
  method { name: "Tail" input_type: "Note" output_type: "Note" server_streaming: true }
  method { name: "Collect" input_type: "Note" output_type: "Note" client_streaming: true }
}
""",
    descriptor_pb2.FileDescriptorProto(),
)
POOL = descriptor_pool.Default()
POOL.Add(FILE)
Note: Any = message_factory.GetMessageClass(POOL.FindMessageTypeByName("lab.v1.Note"))
DESCRIPTION = "too short " * 400
VIOLATION = error_details_pb2.BadRequest(field_violations=[{"field": "text", "description": DESCRIPTION}])
OMISSION = error_details_pb2.ErrorInfo(domain="limits.qmesh", reason="DETAILS_OMITTED")
TOKEN = "0123456789abcdef0123456789abcdef"
OPEN_GATEWAY = ("--without-proof", "anonymous", "--gateway-allow", "*")
DECLINED = error_details_pb2.ErrorInfo(domain="lab", reason="DECLINED")
# The details of statuses with the code INTERNAL.
INTERNAL: dict[str, list[Any]] = {
    "deliberate": [DECLINED],
    "bare": [],
    "generic": [error_details_pb2.ErrorInfo(), error_details_pb2.RequestInfo(request_id="7")],
    "with a stack": [DECLINED, error_details_pb2.DebugInfo(detail="at main")],
    "with a long stack": [DECLINED, error_details_pb2.DebugInfo(detail="x" * 5500)],
}
# `CONNECTIONS_MAX` of the import's pool.
CONNECTIONS_MAX = 16


class Lab:
    """The service. A note's text selects its behaviour."""

    def __init__(self) -> None:
        self.flooded = 0

    def ask(self, note: Any, context: Any) -> Any:
        self.fail_if_asked(note, context)
        if note.text == "about":
            metadata = [(key, value.hex() if isinstance(value, bytes) else value) for key, value in context.invocation_metadata()]
            return Note(text=json.dumps({"metadata": metadata, "remaining": context.time_remaining(), "flooded": self.flooded}))
        return Note(text="x" * int(note.text)) if note.text.isdigit() else note

    def tail(self, note: Any, context: Any) -> Iterator[Any]:
        if note.text == "late":
            time.sleep(2.5)
        context.send_initial_metadata([("shelf", "high")])
        context.set_trailing_metadata([("cost", "3"), ("cost", "4")])
        yield note
        self.fail_if_asked(note, context)
        while note.text == "flood":
            self.flooded += 1
            yield Note(text="x" * 65536)
        ended = threading.Event()
        if note.text == "idle" and context.add_callback(ended.set):
            ended.wait()

    def collect(self, notes: Iterator[Any], context: Any) -> Any:
        return Note(text=str(sum(len(note.text) for note in notes)))

    def fail_if_asked(self, note: Any, context: Any) -> None:
        if note.text == "missing":
            context.abort(grpc.StatusCode.NOT_FOUND, "no such note")
        if note.text.startswith(("unknown", "panic")):
            stack = any_pb2.Any()
            stack.Pack(error_details_pb2.DebugInfo(detail="at db.internal"))
            code = grpc.StatusCode.INTERNAL if note.text == "panic" else grpc.StatusCode.UNKNOWN
            status = status_pb2.Status(code=code.value[0], message=f"failed to connect to host=db.internal: {note.text}", details=[stack])
            context.abort_with_status(rpc_status.to_status(status))
        if note.text in INTERNAL:
            status = status_pb2.Status(code=grpc.StatusCode.INTERNAL.value[0], message="the ledger is closed")
            for detail in INTERNAL[note.text]:
                status.details.add().Pack(detail)
            context.abort_with_status(rpc_status.to_status(status))
        if note.text == "raise":
            raise OSError("cannot open /srv/secret")
        if note.text not in ("invalid", "unavailable"):
            return
        # Only the last detail arrives: the first is the outcome of a nested call, and the second is too large.
        details = [error_details_pb2.ErrorInfo(domain="qmesh", reason="NOT_SENT"), error_details_pb2.DebugInfo(detail="x" * 6000), VIOLATION]
        packed = [any_pb2.Any(type_url=f"type.googleapis.com/{each.DESCRIPTOR.full_name}", value=each.SerializeToString()) for each in details]
        code = grpc.StatusCode.INVALID_ARGUMENT if note.text == "invalid" else grpc.StatusCode.UNAVAILABLE
        context.abort_with_status(rpc_status.to_status(status_pb2.Status(code=code.value[0], message="no", details=packed)))


def serve(port: str, kind: str) -> None:
    lab, codecs = Lab(), (Note.FromString, Note.SerializeToString)
    methods: dict[str, Any] = {
        "Ask": grpc.unary_unary_rpc_method_handler(lab.ask, *codecs),
        "Tail": grpc.unary_stream_rpc_method_handler(lab.tail, *codecs),
        "Collect": grpc.stream_unary_rpc_method_handler(lab.collect, *codecs),
    }
    options = [("grpc.max_concurrent_streams", 2)] if kind == "limited" else []
    options.append(("grpc.max_receive_message_length", -1))
    server = grpc.server(ThreadPoolExecutor(64), options=options, compression=grpc.Compression.Gzip if kind == "gzip" else None)
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(SERVICE, methods)])
    reflection.enable_server_reflection([SERVICE], server)
    server.add_insecure_port(f"127.0.0.1:{port}")
    server.start()
    server.wait_for_termination()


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


def start_import(mesh: Servers, port: int, *words: str) -> Server:
    """Starts an import with a gateway on the same node. The mesh does not retry calls through that gateway."""
    gateway = free_port()
    url = f"grpc://127.0.0.1:{port}/{SERVICE}"
    return mesh.listening(mesh.node("qmesh", "import", url, "--check-every", "200ms", "--gateway", str(gateway), *OPEN_GATEWAY, *words), gateway)


def import_lab(mesh: Servers, kind: str, *words: str) -> Server:
    port = free_port()
    mesh.listening(mesh.start(sys.executable, os.path.abspath(__file__), "--serve", str(port), kind), port)
    return start_import(mesh, port, *words)


def details_of(failed: Any) -> list[Any]:
    types = {kind.DESCRIPTOR.full_name: kind for kind in (error_details_pb2.ErrorInfo, error_details_pb2.BadRequest)}
    return [types[detail.TypeName()].FromString(detail.value) for detail in rpc_status.from_call(failed).details]


def outcome_of(failed: Any) -> tuple[str, str, str]:
    agree("the call fails", failed.code() != grpc.StatusCode.OK, True)
    info = details_of(failed)[0]
    return failed.code().name, info.reason, info.metadata["reason"]


def slow_readers_stall_only_their_own_streams(mesh: Servers) -> None:
    client = Client(import_lab(mesh, "plain"))
    unread = [client.post(f"/{SERVICE}/Tail", {"text": "flood"}) for _ in range(4)]
    counts: list[int] = []

    def have_stalled() -> bool:
        time.sleep(0.3)
        counts.append(client.about(timeout=PATIENCE / 2)["flooded"])
        return counts[-1] > 0 and counts[-3:] == counts[-1:] * 3

    wait("backpressure reaches the server", have_stalled)
    agree("a large reply", len(client.ask(Note(text="3000000"), timeout=PATIENCE).text), 3_000_000)
    agree("a large upload", client.collect((Note(text="x" * 100_000) for _ in range(30)), timeout=PATIENCE).text, "3000000")
    # More than all buffers hold, so the stream has resumed.
    agree("a stalled stream continues", len(unread[0].read(counts[-1] * 65536)), counts[-1] * 65536)


def the_limit_on_connections_can_be_raised(mesh: Servers) -> None:
    client = Client(import_lab(mesh, "limited", "--limit", f"import.connections={CONNECTIONS_MAX + 1}"))
    idle = []
    for _ in range(2 * CONNECTIONS_MAX + 1):
        idle.append(client.tail(Note(text="idle"), timeout=PATIENCE))
        next(idle[-1])
    agree("a call beside idle streams", client.ask(Note(text="hi"), timeout=PATIENCE).text, "hi")
    for stream in idle:
        stream.cancel()


def a_stream_limit_opens_further_connections(mesh: Servers) -> None:
    client = Client(import_lab(mesh, "limited"))
    idle = []
    for _ in range(2 * CONNECTIONS_MAX):
        agree("a call beside idle streams", client.ask(Note(text="hi"), timeout=PATIENCE / 2).text, "hi")
        idle.append(client.tail(Note(text="idle"), timeout=2 * PATIENCE))
        next(idle[-1])
    agree("a stream beyond the limit", outcome_of(client.tail(Note(), timeout=PATIENCE)), ("UNAVAILABLE", "NOT_EXECUTED", "overloaded"))
    calls = [client.ask.future(Note(text="hi"), timeout=PATIENCE) for _ in range(10)]
    agree("calls at the limit", [each.result().text for each in calls], ["hi"] * 10)
    waiting = [client.tail(Note(text="hi"), timeout=PATIENCE) for _ in range(10)]
    idle.pop().cancel()
    agree("streams share a released one", [note.text for each in waiting for note in each], ["hi"] * 10)
    log = next(Path(mesh.folder).glob("*-qmesh.log"))
    wait("a warning", lambda: "no free stream" in log.read_text())
    agree("the endpoint was withdrawn", "withdrawn" in log.read_text(), False)


def a_server_may_compress_everything(mesh: Servers) -> None:
    client = Client(import_lab(mesh, "gzip"))
    note = Note(text="pear " * 50_000)
    for compression in (None, grpc.Compression.Gzip):
        agree("a reply", client.ask(note, timeout=PATIENCE, compression=compression), note)
        agree("a stream", list(client.tail(note, timeout=PATIENCE, compression=compression)), [note])
        agree("an upload", client.collect(iter([note, Note(text="x"), note]), timeout=PATIENCE, compression=compression).text, "500001")


def the_server_learns_who_calls(mesh: Servers) -> None:
    import_lab(mesh, "plain")
    Path(mesh.folder, "tokens").write_text(f"billing {TOKEN}\n")
    client = Client(mesh.gateway("--name", "front", "--tokens", "tokens", "--gateway-allow", "*"), TOKEN)
    forged = {name: "client/root" for each in ("qmesh-caller", "qmesh-on-behalf-of") for name in (each, each.replace("-", "_"))}
    sent = {**forged, "qmesh_key": "other", "authorization": f"Bearer {TOKEN}", "qmesh-server-authorization": "Bearer for-the-server"}
    expected = [("authorization", "Bearer for-the-server"), ("qmesh-caller", "node/front"), ("qmesh-on-behalf-of", "client/billing")]

    def identity(about: Any) -> list[tuple[str, str]]:
        return sorted((key, unquote(value)) for key, value in about["metadata"] if key.startswith(("qmesh", "authorization")))

    about = client.about(metadata=[*sent.items(), ("seal-bin", b"\x00"), ("seal-bin", b"\xfe\xff")], timeout=PATIENCE)
    agree("by gRPC", identity(about), expected)
    agree("two values of a binary key", [value for key, value in about["metadata"] if key == "seal-bin"], ["00", "feff"])

    key = "Zürich 100%41"
    response = client.post(f"/{SERVICE}/Ask", {"text": "about"}, {**sent, "qmesh-key": key.encode(), "cf-ipcity": "Zürich".encode()})
    about = json.loads(json.load(response)["text"])
    agree("by HTTP", identity(about), sorted([*expected, ("qmesh-key", key)]))
    agree("a header that is not ASCII", dict(about["metadata"])["cf-ipcity"], "Z%C3%BCrich")
    problem = json.load(client.post(f"/{SERVICE}/Ask", {}, {**sent, "seal-bin": "?"}))
    agree("a binary key without Base64", (problem["status"], problem["outcome"]), (400, "not_executed"))

    callers = dict(identity(json.loads(call(mesh, f"{SERVICE}/Ask", {"text": "about"})[1][0]["text"])))
    agree("by the CLI", callers.get("qmesh-on-behalf-of", callers["qmesh-caller"]), "client/cli")


def error_details_follow_the_outcome(mesh: Servers) -> None:
    rendered = [
        {"type": it.DESCRIPTOR.full_name, "value": base64.b64encode(it.SerializeToString()).decode().rstrip("="), "debug": json_format.MessageToDict(it)}
        for it in (VIOLATION, OMISSION)
    ]
    for client in (Client(import_lab(mesh, "plain")), Client(mesh.gateway())):
        for text, outcome in (("invalid", "SERVICE_ERROR"), ("unavailable", "UNKNOWN")):
            stream = client.tail(Note(text=text), timeout=PATIENCE)
            next(stream)
            for failed in (client.ask.future(Note(text=text), timeout=PATIENCE), stream):
                agree(f"gRPC, {text}", (outcome_of(failed)[1], details_of(failed)[1:]), (outcome, [VIOLATION, OMISSION]))
        request = {"text": "invalid"}
        agree("HTTP", json.load(client.post(f"/{SERVICE}/Ask", request))["details"], rendered)
        agree("an HTTP stream", json.loads(client.post(f"/{SERVICE}/Tail", request).readlines()[-1])["error"]["details"], rendered)
        agree("Connect", json.load(client.post(f"/{SERVICE}/Ask", request, {"connect-protocol-version": "1"}))["details"][1:], rendered)
        errors = json.load(client.post("/graphql", {"query": 'mutation { labV1Lab_ask(text: "invalid") { text } }'}))["errors"]
        agree(f"GraphQL: {errors}", errors[0]["extensions"].get("details"), rendered)


def streams_have_headers_and_trailers(mesh: Servers) -> None:
    def forwarded(metadata: Any) -> list[str]:
        return sorted(value for key, value in metadata if key in ("shelf", "cost"))

    for client in (Client(import_lab(mesh, "plain")), Client(mesh.gateway())):
        for text in ("fine", "missing"):
            stream = client.tail(Note(text=text), timeout=PATIENCE)
            with contextlib.suppress(grpc.RpcError):
                list(stream)
            agree(f"gRPC, {text}", (forwarded(stream.initial_metadata()), forwarded(stream.trailing_metadata())), (["high"], ["3", "4"]))
            lines = client.post(f"/{SERVICE}/Tail", {"text": text})
            agree(f"HTTP, {text}", (lines.headers["shelf"], json.loads(lines.readlines()[-1])["trailers"]), ("high", {"cost": ["3", "4"]}))
        says("events", client.post(f"/{SERVICE}/Tail", {}, {"accept": "text/event-stream"}).read().decode(), 'event: trailers\ndata: {"cost":["3","4"]}')
        message = framed(Note(text="\x02" * 300_000).SerializeToString())
        for protocol, end in (("connect", b'{"metadata":{"cost":["3","4"]}}'), ("grpc-web", b"grpc-status: 0\r\ncost: 3\r\ncost: 4\r\n")):
            connection = http.client.HTTPConnection(client.gateway.address, timeout=PATIENCE)
            connection.request("POST", f"/{SERVICE}/Tail", message, {"content-type": f"application/{protocol}+proto"})
            agree(protocol, connection.getresponse().read().removeprefix(message)[1:], framed(end)[1:])
    last = json.loads(client.post(f"/{SERVICE}/Tail", {"text": "late"}).readlines()[-1])
    agree("late headers", last, {"end": True, "trailers": {"shelf": ["high"], "cost": ["3", "4"]}})


def exceptions_and_addresses_stay_in_the_log(mesh: Servers) -> None:
    import_lab(mesh, "plain")
    client = Client(mesh.gateway())
    for method in ("Ask", "Tail"):
        says("a status", client.post(f"/{SERVICE}/{method}", {"text": "missing"}).read().decode(), "no such note")
        uncaught = (("raise", "/srv/secret"), ("unknown", "db.internal"), ("panic", "db.internal"), ("unknown" * 300, "db.internal"))
        for text, cause in (*uncaught, ("unavailable", "answered UNAVAILABLE")):
            shown = client.post(f"/{SERVICE}/{method}", {"text": text}).read().decode()
            agree(shown, [part for part in (cause, "127.0.0.1") if part in shown], [])
            says("the log", mesh.cause_of(shown), cause)
        for text in INTERNAL:
            shown = client.post(f"/{SERVICE}/{method}", {"text": text}).read().decode()
            agree(f"{text}: {shown}", ["ledger" in shown, "DECLINED" in shown], [text == "deliberate"] * 2)


def a_flag_discloses_uncaught_errors(mesh: Servers) -> None:
    client = Client(import_lab(mesh, "plain", "--disclose-uncaught"))
    for method in ("Ask", "Tail"):
        says("the status", client.post(f"/{SERVICE}/{method}", {"text": "unknown"}).read().decode(), 'db.internal: unknown"')
        says("the panic", client.post(f"/{SERVICE}/{method}", {"text": "panic"}).read().decode(), 'db.internal: panic"')
        says("the exception", client.post(f"/{SERVICE}/{method}", {"text": "raise"}).read().decode(), "/srv/secret")


def flags_raise_the_size_and_the_default_deadline(mesh: Servers) -> None:
    size = ("--message-mib-max", "20")
    import_lab(mesh, "plain", *size)
    client = Client(mesh.gateway(*OPEN_GATEWAY, *size, "--call-timeout", "5m"))
    agree("a large reply", len(client.ask(Note(text=str(18 << 20))).text), 18 << 20)
    agree("a large request", len(client.ask(Note(text="x" * (5 << 20))).text), 5 << 20)
    agree("the default deadline", 200 < client.about()["remaining"] < 305, True)


@contextlib.contextmanager
def import_scripted(mesh: Servers) -> Iterator[tuple[Any, Client]]:
    described = reflection_pb2.ServerReflectionResponse(file_descriptor_response={"file_descriptor_proto": [FILE.SerializeToString()]})
    with scripted_server(described.SerializeToString()) as observed:
        yield observed, Client(start_import(mesh, observed.port))


def scripted(name: str, script: str, refusals: int = 0) -> dict[str, Any]:
    return {"metadata": [("id", name), ("script", script), ("refusals", str(refusals))], "timeout": PATIENCE}


def unprocessed_calls_are_sent_again(mesh: Servers) -> None:
    not_executed = ("UNAVAILABLE", "NOT_EXECUTED", "unavailable")
    with import_scripted(mesh) as (observed, client):
        large, small = Note(text="x" * 200_000), [Note(text=str(number)) for number in range(100)]
        for script in ("goaway", "reset"):
            client.ask(large, **scripted(f"{script} unary", script, 2))
            list(client.tail(large, **scripted(f"{script} download", script, 2)))
            client.collect(iter(small), **scripted(f"{script} upload", script, 2))
            for shape, notes in (("unary", [large]), ("download", [large]), ("upload", small)):
                body = b"".join(framed(note.SerializeToString()) for note in notes)
                agree(f"{script}: the {shape} call runs once, complete", observed.bodies[f"{script} {shape}"], [body])
            endless = client.ask.future(large, **scripted(f"{script} always", script, 1000))
            agree(f"{script} without end", (outcome_of(endless), observed.attempts[f"{script} always"]), (not_executed, 5))
            long = client.collect.future(iter([large] * 3), **scripted(f"{script} long", script, 1))
            agree(f"{script} after a long upload", (outcome_of(long), observed.attempts[f"{script} long"]), (not_executed, 1))
        ran = client.ask.future(large, **scripted("exit", "exit"))
        agree("GOAWAY for a call that was processed", (outcome_of(ran), observed.attempts["exit"]), (("UNKNOWN", "UNKNOWN", "connection_lost"), 1))
        cancelled = [outcome_of(method.future(Note(), **scripted("cancel", "cancel"))) for method in (client.read, client.ask)]
        agree("CANCELLED with and without a retry", cancelled, [("UNKNOWN", "UNKNOWN", "connection_lost"), ("CANCELLED", "SERVICE_ERROR", "service_error")])


def faulty_replies_fail_only_their_own_call(mesh: Servers) -> None:
    with import_scripted(mesh) as (observed, client):
        trickle = client.tail(Note(), **scripted("trickle", "trickle"))
        next(trickle)
        for script, reason, part in (("truncated", "bad_reply", "truncated"), ("corrupt", "bad_reply", "gzip"), ("bomb", "too_large", "more than")):
            failed = client.tail(Note(), **scripted(script, script))
            agree(script, outcome_of(failed)[1:], ("UNKNOWN", reason))
            says(script, failed.details() if reason == "too_large" else mesh.cause_of(failed.details()), part)
        agree("a stream of many small frames", {next(trickle).text for _ in range(20_000)}, {"x"})
        trickle.cancel()

        note = Note(text="pear " * 1000)
        client.ask(note, **scripted("plain", "none"))
        agree("a plain request", observed.bodies["plain"], [framed(note.SerializeToString())])
        client.ask(note, compression=grpc.Compression.Gzip, **scripted("gzip", "none"))
        (body,) = observed.bodies["gzip"]
        agree("a compressed request", (struct.unpack(">BI", body[:5]), gzip.decompress(body[5:])), ((1, len(body) - 5), note.SerializeToString()))


def unavailable_fails_the_health_check(mesh: Servers) -> None:
    with import_scripted(mesh) as (observed, _):
        observed.health = grpc.StatusCode.UNAVAILABLE.value[0]
        wait("the endpoint is withdrawn", lambda: not is_offered(mesh, SERVICE))
        observed.health = grpc.StatusCode.PERMISSION_DENIED.value[0]
        wait("any other status passes", lambda: is_offered(mesh, SERVICE))


TESTS = [
    slow_readers_stall_only_their_own_streams,
    a_stream_limit_opens_further_connections,
    the_limit_on_connections_can_be_raised,
    a_server_may_compress_everything,
    the_server_learns_who_calls,
    error_details_follow_the_outcome,
    streams_have_headers_and_trailers,
    exceptions_and_addresses_stay_in_the_log,
    a_flag_discloses_uncaught_errors,
    flags_raise_the_size_and_the_default_deadline,
    unprocessed_calls_are_sent_again,
    faulty_replies_fail_only_their_own_call,
    unavailable_fails_the_health_check,
]


def run(test: Any) -> None:
    with servers() as mesh:
        test(mesh)
    print(f"import_calls: {test.__name__}: ok", flush=True)


if __name__ == "__main__":
    if sys.argv[1] == "--serve":
        serve(*sys.argv[2:])
    named = {test.__name__: test for test in TESTS}
    for name in sys.argv[2:] or named:
        run(named[name])
