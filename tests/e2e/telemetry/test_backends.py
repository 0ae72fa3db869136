"""Checks the export of all signals to receivers like those of hosted backends: gRPC and HTTP, with TLS and headers.

Requires `openssl`, and the packages `grpcio` and `opentelemetry-proto`.
"""

import gzip
import os
import re
import ssl
import subprocess
import threading
import urllib.request
from collections.abc import Iterator
from concurrent import futures
from contextlib import contextmanager, suppress
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, NamedTuple

import grpc
import pytest
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest
from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import ExportMetricsServiceRequest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest

from e2e.support.mesh import Mesh
from e2e.support.paths import QMESH
from e2e.support.ports import free_port
from e2e.support.processes import stop
from e2e.support.waiting import wait

SECRET = "s3cr3t"
# The gRPC service and the request of each signal.
SIGNALS: dict[str, tuple[str, Any]] = {
    "traces": ("trace.v1.TraceService", ExportTraceServiceRequest),
    "metrics": ("metrics.v1.MetricsService", ExportMetricsServiceRequest),
    "logs": ("logs.v1.LogsService", ExportLogsServiceRequest),
}
QUICK = dict.fromkeys(["OTEL_BSP_SCHEDULE_DELAY", "OTEL_BLRP_SCHEDULE_DELAY", "OTEL_METRIC_EXPORT_INTERVAL"], "50")


class Export(NamedTuple):
    signal: str
    headers: dict[str, Any]
    request: Any


class Receiver:
    """Serves these signals, only to clients with a certificate of the authority in `folder`."""

    def __init__(self, folder: Path, protocol: str, signals: list[str]) -> None:
        self.folder, self.signals, self.exports = folder, signals, list[Export]()
        url = f"https://localhost:{self.serve_grpc()}" if protocol == "grpc" else f"https://localhost:{self.serve_http()}/{SECRET}"
        options = {"ENDPOINT": url, "PROTOCOL": protocol, "CLIENT_CERTIFICATE": f"{folder}/leaf.pem", "CLIENT_KEY": f"{folder}/leaf.key"}
        self.variables = QUICK | {f"OTEL_EXPORTER_OTLP_{option}": value for option, value in options.items()}

    def of(self, signal: str) -> list[Export]:
        return [export for export in self.exports if export.signal == signal]

    def log_targets(self) -> set[str]:
        return {scope.scope.name for export in self.of("logs") for resource in export.request.resource_logs for scope in resource.scope_logs}

    def take(self, signal: str, body: bytes, headers: dict[str, Any]) -> bytes:
        self.exports.append(Export(signal, headers, SIGNALS[signal][1].FromString(body)))
        return b""

    def serve_grpc(self) -> int:
        def export(signal: str, body: bytes, context: grpc.ServicerContext) -> bytes:
            return self.take(signal, body, dict(list(context.invocation_metadata())))

        self.grpc = grpc.server(futures.ThreadPoolExecutor(4))
        for signal in self.signals:
            methods: dict[str, Any] = {"Export": grpc.unary_unary_rpc_method_handler(partial(export, signal))}
            self.grpc.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(f"opentelemetry.proto.collector.{SIGNALS[signal][0]}", methods)])
        key, chain, authority = ((self.folder / name).read_bytes() for name in ("leaf.key", "leaf.pem", "ca.pem"))
        port = self.grpc.add_secure_port("127.0.0.1:0", grpc.ssl_server_credentials([(key, chain)], authority, require_client_auth=True))
        self.grpc.start()
        return port

    def serve_http(self) -> int:
        receiver = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_POST(self) -> None:
                body, signal = self.rfile.read(int(self.headers["content-length"])), self.path.removeprefix(f"/{SECRET}/v1/")
                if signal in receiver.signals:
                    body = gzip.decompress(body) if self.headers["content-encoding"] == "gzip" else body
                    receiver.take(signal, body, {name.lower(): value for name, value in self.headers.items()})
                self.send_response(200 if signal in receiver.signals else 404)
                self.send_header("content-length", "0")
                self.end_headers()
                # Like a load balancer, it closes some connections without notice.
                self.close_connection = len(receiver.exports) % 3 == 0

            def log_message(self, *_arguments: Any) -> None:
                pass

        tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=self.folder / "ca.pem")
        tls.load_cert_chain(self.folder / "leaf.pem", self.folder / "leaf.key")
        tls.verify_mode = ssl.CERT_REQUIRED
        server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        return server.server_port


class Node(NamedTuple):
    data: str
    log: Path
    port: int

    def failing(self) -> dict[str, int]:
        """The metric `qmesh.export.failing`, by signal."""
        with suppress(OSError), urllib.request.urlopen(f"http://127.0.0.1:{self.port}/metrics", timeout=30) as response:
            found = re.findall(r'^qmesh_export_failing_ratio\{.*qmesh_signal="(\w+)".*\} (\d)$', response.read().decode(), re.MULTILINE)
            return {signal: int(value) for signal, value in found}
        return {}


@pytest.fixture
def folder(mesh: Mesh) -> Path:
    """The mesh's folder, with an authority, and one certificate for both the receivers and their clients."""
    leaf = "-CA ca.pem -CAkey ca.key -addext basicConstraints=CA:false -addext subjectAltName=DNS:localhost"
    for name, more in {"ca": "", "leaf": leaf}.items():
        command = f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name} -keyout {name}.key -out {name}.pem {more}"
        subprocess.run(command.split(), cwd=mesh.folder, check=True, capture_output=True)
    return mesh.folder


@pytest.fixture(params=["grpc", "http/protobuf"])
def protocol(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@contextmanager
def serving(mesh: Mesh, variables: dict[str, str]) -> Iterator[Node]:
    """Runs a node with a new data directory and a new log."""
    name = f"node-{len(mesh.running)}"
    node = Node(str(mesh.folder / name), mesh.log(name), free_port())
    options = ["--data-dir", node.data, "--metrics", str(node.port)]
    process = mesh.start(name, QMESH, "serve", "echo.Echo", *options, variables=variables)
    wait("the node", lambda: "is running" in node.log.read_text())
    yield node
    assert stop(process) == 0


def test_all_signals_arrive(mesh: Mesh, folder: Path, protocol: str) -> None:
    receiver = Receiver(folder, protocol, list(SIGNALS))
    variables = receiver.variables | {
        "OTEL_EXPORTER_OTLP_CERTIFICATE": f"{folder}/ca.pem",
        "OTEL_EXPORTER_OTLP_HEADERS": f"authorization=Bearer%20{SECRET}",
        "OTEL_EXPORTER_OTLP_LOGS_HEADERS": f"authorization=Logs%20{SECRET}",
        "OTEL_EXPORTER_OTLP_COMPRESSION": "gzip",
    }
    with serving(mesh, variables | {"RUST_LOG": "trace"}) as node:
        call = [str(QMESH), "call", "echo.Echo/Say", '{"text":"hi"}', "--data-dir", node.data]
        called = subprocess.run(call, env=os.environ | variables, capture_output=True, text=True, timeout=60)
        assert called.returncode == 0 and not called.stderr, f"the call: {called}"
        wait(f"several batches over {protocol}", lambda: len(receiver.of("metrics")) > 4 and len(receiver.of("traces")) > 1 and receiver.of("logs"))
        assert node.failing() == dict.fromkeys(SIGNALS, 0), f"failing: {node.failing()}"
    for export in receiver.exports:
        assert export.headers["authorization"] == f"{'Logs' if export.signal == 'logs' else 'Bearer'} {SECRET}", f"{export.headers}"
        # grpcio does not show this header.
        assert protocol == "grpc" or export.headers["content-encoding"] == "gzip", f"{export.headers}"
    assert not re.search(f"{SECRET}|are lost|is ignored", node.log.read_text()), "the log has a secret or a complaint"
    scopes = receiver.log_targets()
    assert "qmesh::event" in scopes, f"the logs are of {scopes}"
    assert not [scope for scope in scopes if re.match("h2|hyper|tonic|tower::buffer", scope)], f"the export's own logs are exported: {scopes}"


def test_an_unknown_authority_is_refused(mesh: Mesh, folder: Path, protocol: str) -> None:
    receiver = Receiver(folder, protocol, list(SIGNALS))
    with serving(mesh, receiver.variables | {"OTEL_LOGS_EXPORTER": "none", "OTEL_METRIC_EXPORT_INTERVAL": "500"}) as node:
        wait("the failure", lambda: node.failing().get("metrics"))
        doctor = [str(QMESH), "doctor", "--data-dir", node.data]
        wait("the finding", lambda: "cannot export its metrics" in subprocess.run(doctor, capture_output=True, text=True, timeout=60).stdout)
    assert not receiver.exports and "UnknownIssuer" in node.log.read_text(), "the receiver was trusted, or the log has no cause"


def test_a_receiver_without_logs_fails_only_if_they_are_asked_for(mesh: Mesh, folder: Path, protocol: str) -> None:
    receiver = Receiver(folder, protocol, ["traces", "metrics"])
    # This variable replaces the system's root certificates.
    variables = receiver.variables | {"SSL_CERT_FILE": f"{folder}/ca.pem"}
    with serving(mesh, variables) as node:
        wait("the notice", lambda: "takes no logs" in node.log.read_text() and receiver.of("metrics"))
        assert node.failing() == dict.fromkeys(SIGNALS, 0), f"failing: {node.failing()}"
    log = node.log.read_text()
    assert log.count("takes no logs") == 1 and not re.search("WARN|ERROR", log), "the node complains"
    with serving(mesh, variables | {"OTEL_LOGS_EXPORTER": "otlp"}) as node:
        wait("the failure", lambda: node.failing().get("logs"))
    assert node.log.read_text().count("logs are lost") == 1, "the failure is not logged once"


def test_without_causes_logs_are_exported_only_if_they_are_asked_for(mesh: Mesh, folder: Path) -> None:
    for exporter in ("", "otlp"):
        receiver = Receiver(folder, "grpc", list(SIGNALS))
        variables = {"SSL_CERT_FILE": f"{folder}/ca.pem", "QMESH_TRACE_CAUSES": "false", "OTEL_LOGS_EXPORTER": exporter}
        with serving(mesh, receiver.variables | variables):
            pass
        assert ("qmesh::event" in receiver.log_targets()) == bool(exporter), f"with {exporter!r}, the logs are of {receiver.log_targets()}"
