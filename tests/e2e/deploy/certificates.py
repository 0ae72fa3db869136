#!/usr/bin/env python3
"""Runs nodes with one-hour certificates from another CA, in files that change as a Kubernetes secret volume does.

    certificates.py QMESH [RELEASED_QMESH with-succession|without-succession]

openssl issues them in the form of cert-manager and step: a root, an intermediate, and P-256 keys in SEC 1. With a
second binary, a node of that version, which must reload its certificate on SIGHUP, shares a mesh with this one.
A new key is deferred while a peer lacks key succession; otherwise it applies at once.
"""

import itertools
import json
import os
import signal
import socket
import ssl
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "messages"))
from nodes import Mesh, agree, free_port, run, stage, wait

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
            subprocess.run(["openssl", *command.split()], cwd=folder, check=True, capture_output=True)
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


class Node:
    def __init__(self, mesh: Mesh, qmesh: str, volume: Volume, *words: str) -> None:
        self.address, name = f"127.0.0.1:{free_port()}", f"node-{next(NUMBERS)}"
        self.log = Path(mesh.folder, f"{name}.log")
        command = [*words, *volume.flags, "--listen", self.address, "--log", "info", "-o", "json"]
        output = mesh.start(name, qmesh, *command).stdout
        assert output and output.readline(), "the node starts"

    def wait_for(self, text: str, times: int = 1) -> None:
        wait(f"the log shows {text}", lambda: self.log.read_text().count(text) >= times)

    def ask(self, client: Volume, *words: str) -> Any:
        return json.loads(run(sys.argv[1], *words, *client.flags, "--node", self.address, "-o", "json"))

    def not_loaded(self, client: Volume) -> list[str]:
        """The findings of `doctor` about failing reloads."""
        command = [sys.argv[1], "doctor", *client.flags, "--node", self.address, "-o", "json"]
        report = json.loads(subprocess.run(command, capture_output=True, check=False, timeout=60).stdout)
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


def everything_is_replaced(mesh: Mesh, new_ca: Callable[[Mesh], Any] = Ca) -> None:
    old, new = new_ca(mesh), new_ca(mesh)
    first = {name: old.issue(f"node/{name}") for name in ("front", "echo")}
    volumes = {name: Volume(mesh, certificate, old) for name, certificate in first.items()}
    own, (gateway, nats, web) = volumes["front"], (free_port() for _ in range(3))
    ports = ["--gateway", str(gateway), "--gateway-allow", "*"]
    ports += ["--nats", str(nats), "--nats-cert", own.crt, "--nats-key", own.key]
    ports += ["--listen", f"ws://127.0.0.1:{web}", "--web-cert", own.crt, "--web-key", own.key]
    front = Node(mesh, mesh.qmesh, own, "topic", "serve", *ports)
    echo = Node(mesh, mesh.qmesh, volumes["echo"], "serve", "echo.Echo", "--seed", front.address)
    old_client, new_client = (Volume(mesh, ca.issue("client/ops"), old, new) for ca in (old, new))
    wait("the nodes meet", lambda: len(front.ids(old_client)) == 2)
    ids = front.ids(old_client)
    subscriber = connect(nats, old, old_client, is_nats=True)
    subscriber.sendall(b'CONNECT {"verbose":false}\r\nPING\r\n')
    agree("NATS admits the certificate", subscriber.recv(4096), b"PONG\r\n")

    second = {name: new.issue(f"node/{name}") for name in first}
    steps = [(first, [old, new], "trust_changed", 1), (second, [old, new], "certificate_renewed", 1)]
    for certificates, trusted, event, times in [*steps, (second, [new], "trust_changed", 2)]:
        for name, volume in volumes.items():
            volume.update(certificates[name], *trusted)
        for node in (front, echo):
            node.wait_for(event, times)

    agree("the ids", echo.ids(new_client), ids)
    agree("a call", front.ask(new_client, "call", "echo.Echo/Say", '{"text":"hello"}'), "hello")
    agree("lost sessions", [node.log.read_text().count("suspected") for node in (front, echo)], [0, 0])
    for port in (gateway, nats, web):
        with connect(port, new, new_client, is_nats=port == nats) as secured:
            agree(f"port {port}", secured.getpeercert(binary_form=True), ssl.PEM_cert_to_DER_cert(second["front"].pem))
    # The listener checks credentials periodically, and then disconnects the client.
    agree("a client of the old root", subscriber.recv(4096)[:4], b"-ERR")
    findings = json.dumps(front.ask(new_client, "doctor"))
    assert "expire" not in findings, findings


def a_leaf_outlives_its_intermediate(mesh: Mesh) -> None:
    ca = Ca(mesh, intermediate_seconds=HOUR)
    node = Node(mesh, mesh.qmesh, Volume(mesh, ca.issue("node/long", 24 * HOUR), ca), "serve", "echo.Echo")
    node.wait_for("the certificate outlives its intermediate CA")
    agree("the members", list(node.ids(Volume(mesh, ca.issue("client/ops"), ca))), ["long"])


def doctor_names_what_cannot_be_loaded(mesh: Mesh) -> None:
    ca = Ca(mesh)
    certificate, line = ca.issue("node/front"), f"billing {'t' * 32}\n"
    own, client = Volume(mesh, certificate, ca), Volume(mesh, ca.issue("client/ops"), ca)
    tokens, secret = mesh.file("tokens", line), "too-short"
    flags = ["--tokens", tokens, "--gateway-allow", "*"]
    for port in ("--gateway", "--nats"):
        flags += [port, str(free_port()), f"{port}-cert", own.crt, f"{port}-key", own.key]
    node = Node(mesh, mesh.qmesh, own, "topic", "serve", *flags)
    agree("valid files", node.not_loaded(client), [])
    Path(own.crt).write_text(certificate.pem[:300])
    Path(tokens).write_text(f"new {secret}\n")
    node.wait_for("certificate_not_renewed")
    found = node.not_loaded(client)
    subjects = [f"its certificate files ({own.crt}", "the NATS listener's", "the gateway's", f"the tokens from {tokens}"]
    agree(f"{found}", [what.startswith(f"front cannot load {one}") for what, one in zip(found, subjects, strict=True)], [True] * 4)
    agree("a token in a finding", secret in str(found), False)
    own.update(certificate, ca)
    Path(tokens).write_text(line)
    wait("the findings clear", lambda: not node.not_loaded(client))


def a_root_is_removed_while_the_certificate_waits(mesh: Mesh) -> None:
    kept, removed = Ca(mesh, LIFETIME_MAX), Ca(mesh)
    own = Volume(mesh, kept.issue("node/front"), kept, removed)
    node = Node(mesh, mesh.qmesh, own, "serve", "echo.Echo")
    staying, leaving = (Volume(mesh, ca.issue("client/ops"), kept, removed) for ca in (kept, removed))
    ids = node.ids(leaving)
    own.update(kept.issue("node/front", LIFETIME_MAX + HOUR), kept)
    node.wait_for("trust_changed")
    node.wait_for("not valid for another")
    agree("the id", node.ids(staying), ids)
    refused = subprocess.run([mesh.qmesh, "nodes", *leaving.flags, "--node", node.address], capture_output=True, check=False)
    agree("a client of the removed root is admitted", refused.returncode == 0, False)


def a_released_node_keeps_its_session(mesh: Mesh, released: str, has_succession: bool) -> None:
    ca = Ca(mesh)
    short = ca.issue("node/old", 8)
    theirs, ours = Volume(mesh, short, ca), Volume(mesh, ca.issue("node/new"), ca)
    old = Node(mesh, released, theirs, "serve", "echo.Echo")
    process = mesh.running[-1]
    new = Node(mesh, mesh.qmesh, ours, "serve", "clock.Clock", "--seed", old.address)
    new.wait_for("session_up")
    theirs.update(ca.issue("node/old", key=short.key), ca)
    process.send_signal(signal.SIGHUP)
    ours.update(ca.issue("node/new"), ca)
    new.wait_for("certificate_renewed" if has_succession else "old runs an older version")
    time.sleep(max(0, short.end + 3 - time.time()))
    agree("lost sessions", new.log.read_text().count("suspected"), 0)
    client = Volume(mesh, ca.issue("client/ops"), ca)
    agree("a call", new.ask(client, "call", "echo.Echo/Say", '{"text":"hello"}'), "hello")


def main() -> None:
    if sys.argv[2:] and sys.argv[3:] not in (["with-succession"], ["without-succession"]):
        sys.exit(__doc__)
    with stage(Mesh) as mesh:
        everything_is_replaced(mesh)
        a_leaf_outlives_its_intermediate(mesh)
        doctor_names_what_cannot_be_loaded(mesh)
        a_root_is_removed_while_the_certificate_waits(mesh)
        if sys.argv[2:]:
            a_released_node_keeps_its_session(mesh, os.path.abspath(sys.argv[2]), sys.argv[3] == "with-succession")
    print("certificates: running nodes follow their certificate, key and roots")


if __name__ == "__main__":
    main()
