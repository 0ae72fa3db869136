#!/usr/bin/env python3
"""A client's certificate expires while the client is connected: at the ports for Qight and NATS, and at a gateway.

    expiry.py QMESH
"""

import asyncio
import contextlib
import http.client
import socket
import ssl
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, load_pem_private_key
from nodes import PATIENCE, Mesh, accepts, agree, free_port, run, stage, wait
from qight import Relay, named

LIFETIME = timedelta(seconds=8)


def issue(here: Mesh, name: str) -> tuple[str, str, datetime]:
    """Returns the certificate file, the key file and the expiry time. `qmesh ca issue` cannot issue such a short-lived certificate."""
    folder = Path(here.folder, name)
    run(*here.command("ca", "issue", name, "--client", "--out", str(folder)))
    file = folder / f"{name}.pem"
    lasting = x509.load_pem_x509_certificate(file.read_bytes())
    authority = load_pem_private_key(Path(here.folder, "mesh/authority/authority.key.pem").read_bytes(), None)
    assert isinstance(authority, Ed25519PrivateKey)
    end = datetime.now(UTC) + LIFETIME
    short = x509.CertificateBuilder(
        lasting.issuer, lasting.subject, lasting.public_key(), lasting.serial_number, lasting.not_valid_before_utc, end, list(lasting.extensions)
    )
    file.write_bytes(short.sign(authority, None).public_bytes(Encoding.PEM))
    return str(file), str(folder / f"{name}.key.pem"), end


async def check_qight(here: Mesh) -> None:
    relay = Relay(here)
    certificate, key, end = issue(here, "ada")
    async with relay.client((certificate, key)) as client:
        agree("SEND in time", await client.send(named("first", "bob", b"hi")), b"OK\n")
        await asyncio.sleep((end - datetime.now(UTC)).total_seconds() + 0.1)
        # The relay closes the connection of an unauthenticated client, possibly before it has responded.
        with contextlib.suppress(ConnectionError):
            agree("SEND too late", await client.send(named("second", "bob", b"hi")), b"ERROR: the certificate has expired\n")
    agree("the stored messages", [shown["id"] for shown in await relay.mailbox("peek", "bob")], ["first"])


def check_nats(here: Mesh) -> None:
    """A listener with a rule for unauthenticated callers lets a client delay its first command."""
    own, own_key = here.port_certificate()
    node = here.serve("topic", "serve", "--nats", "0", "--nats-cert", own, "--nats-key", own_key, "--without-proof", "anonymous")
    certificate, key, end = issue(here, "cleo")
    context = ssl.create_default_context(cafile=own)
    context.load_cert_chain(certificate, key)

    def connect() -> ssl.SSLSocket:
        plain = socket.create_connection(("127.0.0.1", node.ports["nats"]), PATIENCE)
        with plain.makefile("rb") as greeting:
            greeting.readline()
        return context.wrap_socket(plain, server_hostname="127.0.0.1")

    first = b'CONNECT {"verbose":false}\r\nPING\r\n'
    expired = b"-ERR 'User Authentication Expired'\r\n"
    with connect() as early, connect() as late:
        early.sendall(first)
        agree("a first command in time", early.recv(100), b"PONG\r\n")
        agree("the end of that client", early.recv(100), expired)
        agree("it ends with the certificate", datetime.now(UTC) - end > timedelta(seconds=-1.1), True)
        agree("the end of a client that has sent nothing", late.recv(100), expired)


def check_gateway(here: Mesh) -> None:
    """The gateway closes the connection, so that the client reconnects with a renewed certificate."""
    port = free_port()
    here.start("gateway", *here.command("gateway", str(port), "--gateway-allow", "*"))
    wait("the gateway", lambda: accepts(port))
    certificate, key, end = issue(here, "bea")
    context = ssl.create_default_context(cafile=f"{here.folder}/bea/authority.pem")
    # A node's certificate has no host name.
    context.check_hostname = False
    context.load_cert_chain(certificate, key)
    connection = http.client.HTTPSConnection("127.0.0.1", port, timeout=PATIENCE, context=context)
    connection.request("GET", "/openapi.json")
    answer = connection.getresponse()
    answer.read()
    agree("a request in time", answer.status, 200)
    assert connection.sock
    agree("the end of the connection", connection.sock.recv(1), b"")
    # Certificate dates have a resolution of one second. An idle connection would stay open for a minute.
    late = datetime.now(UTC) - end
    agree(f"it ends with the certificate, not {late} after it", timedelta(seconds=-1.1) < late < timedelta(seconds=10), True)


if __name__ == "__main__":
    with stage(Mesh) as mesh:
        asyncio.run(check_qight(mesh))
        check_nats(mesh)
        check_gateway(mesh)
    print("an expired certificate loses its rights on an open connection")
