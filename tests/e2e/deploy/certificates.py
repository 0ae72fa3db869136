"""Nodes with certificates from another CA, in files that change as a Kubernetes secret volume does.

openssl issues them in the form of cert-manager and step: a root, an intermediate, and P-256 keys in SEC 1.
"""

import itertools
import json
import os
import socket
import ssl
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from e2e.support.mesh import Mesh, Node
from e2e.support.paths import QMESH
from e2e.support.ports import free_port
from e2e.support.processes import attempt, run
from e2e.support.waiting import wait

HOUR = 3600
# A certificate that ends later than this is not valid yet.
LIFETIME_MAX = 72 * HOUR
NUMBERS = itertools.count()
SIGNS = "basicConstraints=critical,CA:true\nkeyUsage=critical,keyCertSign"
CONFIG = """[ca]
default_ca=own
[own]
database=index
serial=serial
default_md=sha256
policy=any
[any]
commonName=supplied
[extensions]
"""


class Certificate:
    """A certificate and its key. Without an issuer, it is a root."""

    def __init__(self, mesh: Mesh, issuer: "Certificate | None", extensions: str, seconds: int, key: str = "") -> None:
        self.folder = folder = Path(mesh.folder, f"issued-{next(NUMBERS)}")
        folder.mkdir()
        for name, text in {"index": "", "serial": "01", "config": CONFIG + extensions}.items():
            (folder / name).write_text(text)
        self.key = key or run("openssl", "ecparam", "-name", "prime256v1", "-genkey", "-noout")
        (folder / "key").write_text(self.key)
        self.end = time.time() + seconds
        start, end = (time.strftime("%Y%m%d%H%M%SZ", time.gmtime(at)) for at in (max(time.time() - 60, self.end - LIFETIME_MAX), self.end))
        signer = f"-cert {issuer.folder}/pem -keyfile {issuer.folder}/key" if issuer else "-selfsign -keyfile key"
        for command in (
            f"req -new -key key -subj /CN={folder.name} -out request",
            f"ca -batch -notext -config config -extensions extensions -outdir . -in request -out pem {signer}"
            f" -startdate {start} -enddate {end}",
        ):
            run("openssl", *command.split(), cwd=folder)
        self.pem = (folder / "pem").read_text()
        self.chain: str = self.pem + issuer.chain if issuer else ""


class Ca:
    """A root and an intermediate."""

    def __init__(self, mesh: Mesh, intermediate_seconds: int = 24 * HOUR) -> None:
        self.mesh, self.root = mesh, Certificate(mesh, None, SIGNS, 48 * HOUR)
        self.intermediate = Certificate(mesh, self.root, SIGNS, intermediate_seconds)

    def issue(self, owner: str, seconds: int = HOUR, key: str = "") -> Certificate:
        extensions = f"subjectAltName=URI:spiffe://home/{owner},IP:127.0.0.1\nextendedKeyUsage=clientAuth,serverAuth"
        return Certificate(self.mesh, self.intermediate, extensions, seconds, key)


class Volume:
    """A directory whose files are links through `..data`, which is replaced atomically."""

    def __init__(self, mesh: Mesh, certificate: Certificate, *trusted: Ca) -> None:
        self.folder = Path(mesh.folder, f"volume-{next(NUMBERS)}")
        self.folder.mkdir()
        self.update(certificate, *trusted)
        self.crt, self.key, self.ca = (str(self.folder / name) for name in ("tls.crt", "tls.key", "ca.crt"))
        for path in (self.crt, self.key, self.ca):
            os.symlink(f"..data/{os.path.basename(path)}", path)
        self.flags = ["--cert", self.crt, "--key", self.key, "--authority", self.ca, "--data-dir", f"{self.folder}.data"]

    def update(self, certificate: Certificate, *trusted: Ca) -> None:
        version = self.folder / f"..{next(NUMBERS)}"
        version.mkdir()
        roots = "".join(ca.root.pem for ca in trusted)
        for name, text in {"tls.crt": certificate.chain, "tls.key": certificate.key, "ca.crt": roots}.items():
            (version / name).write_text(text)
        os.symlink(version.name, self.folder / "..next")
        os.replace(self.folder / "..next", self.folder / "..data")


class VolumeNode(Node):
    """A node whose certificate is in a volume. Each command to it names the volume of its client."""

    def __init__(self, mesh: Mesh, volume: Volume, *words: str, qmesh: Path = QMESH) -> None:
        self.endpoint, name = f"127.0.0.1:{free_port()}", f"node-{next(NUMBERS)}"
        command = [*words, *volume.flags, "--listen", self.endpoint, "--log", "info", "-o", "json"]
        super().__init__(mesh.start(name, qmesh, *command, stdout=subprocess.PIPE), mesh.log(name))

    def wait_for(self, text: str, times: int = 1) -> None:
        wait(f"the log shows {text}", lambda: self.log.read_text().count(text) >= times)

    def ask(self, client: Volume, *words: str) -> Any:
        return json.loads(run(QMESH, *words, *client.flags, "--node", self.endpoint, "-o", "json"))

    def not_loaded(self, client: Volume) -> list[str]:
        """The findings of `doctor` about failing reloads."""
        words = ["doctor", *client.flags, "--node", self.endpoint, "-o", "json"]
        report = json.loads(attempt(QMESH, *words, timeout=60).stdout)
        return [finding["what"] for finding in report["findings"] if finding["kind"] == "not_loaded"]

    def ids(self, client: Volume) -> dict[str, str]:
        return {node["name"]: node["id"] for node in self.ask(client, "nodes")}


def connect(port: int, trusted: Ca, client: Volume, is_nats: bool = False) -> ssl.SSLSocket:
    context = ssl.create_default_context(cadata=trusted.root.pem)
    context.load_cert_chain(client.crt, client.key)
    plain = socket.create_connection(("127.0.0.1", port), 30)
    if is_nats:
        plain.recv(4096)
    return context.wrap_socket(plain, server_hostname="127.0.0.1")


def everything_is_replaced(mesh: Mesh, new_ca: Callable[[Mesh], Any]) -> None:
    old, new = new_ca(mesh), new_ca(mesh)
    first = {name: old.issue(f"node/{name}") for name in ("front", "echo")}
    volumes = {name: Volume(mesh, certificate, old) for name, certificate in first.items()}
    own, (gateway, nats, web) = volumes["front"], (free_port() for _ in range(3))
    ports = ["--gateway", str(gateway), "--gateway-allow", "*"]
    ports += ["--nats", str(nats), "--nats-cert", own.crt, "--nats-key", own.key]
    ports += ["--listen", f"ws://127.0.0.1:{web}", "--web-cert", own.crt, "--web-key", own.key]
    front = VolumeNode(mesh, own, "topic", "serve", *ports)
    echo = VolumeNode(mesh, volumes["echo"], "serve", "echo.Echo", "--seed", front.endpoint)
    old_client, new_client = (Volume(mesh, ca.issue("client/ops"), old, new) for ca in (old, new))
    wait("the nodes meet", lambda: len(front.ids(old_client)) == 2)
    ids = front.ids(old_client)
    subscriber = connect(nats, old, old_client, is_nats=True)
    subscriber.sendall(b'CONNECT {"verbose":false}\r\nPING\r\n')
    assert subscriber.recv(4096) == b"PONG\r\n", "NATS admits the certificate"

    second = {name: new.issue(f"node/{name}") for name in first}
    steps = [(first, [old, new], "trust_changed", 1), (second, [old, new], "certificate_renewed", 1)]
    for certificates, trusted, event, times in [*steps, (second, [new], "trust_changed", 2)]:
        for name, volume in volumes.items():
            volume.update(certificates[name], *trusted)
        for node in (front, echo):
            node.wait_for(event, times)

    assert echo.ids(new_client) == ids, "the ids"
    assert front.ask(new_client, "call", "echo.Echo/Say", '{"text":"hello"}') == "hello", "a call"
    assert [node.log.read_text().count("suspected") for node in (front, echo)] == [0, 0], "lost sessions"
    for port in (gateway, nats, web):
        with connect(port, new, new_client, is_nats=port == nats) as secured:
            assert secured.getpeercert(binary_form=True) == ssl.PEM_cert_to_DER_cert(second["front"].pem), f"port {port}"
    # The listener checks credentials periodically, and then disconnects the client.
    assert subscriber.recv(4096)[:4] == b"-ERR", "a client of the old root"
    findings = json.dumps(front.ask(new_client, "doctor"))
    assert "expire" not in findings, findings
