"""A client's certificate expires while the client is connected: at the ports for Qight and NATS, and at a gateway."""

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

from e2e.messages.nodes import BrokerMesh
from e2e.messages.qight import Relay, named
from e2e.support.ports import free_port
from e2e.support.waiting import PATIENCE

LIFETIME = timedelta(seconds=8)


def issue(mesh: BrokerMesh, name: str) -> tuple[str, str, datetime]:
    """Returns the certificate file, the key file and the expiry time. `qmesh ca issue` cannot issue such a short-lived certificate."""
    folder = Path(mesh.folder, name)
    mesh.run("ca", "issue", name, "--client", "--out", str(folder))
    file = folder / f"{name}.pem"
    lasting = x509.load_pem_x509_certificate(file.read_bytes())
    authority = load_pem_private_key(Path(mesh.folder, "mesh/authority/authority.key.pem").read_bytes(), None)
    assert isinstance(authority, Ed25519PrivateKey)
    end = datetime.now(UTC) + LIFETIME
    short = x509.CertificateBuilder(
        lasting.issuer, lasting.subject, lasting.public_key(), lasting.serial_number, lasting.not_valid_before_utc, end, list(lasting.extensions)
    )
    file.write_bytes(short.sign(authority, None).public_bytes(Encoding.PEM))
    return str(file), str(folder / f"{name}.key.pem"), end


async def check_qight(mesh: BrokerMesh) -> None:
    relay = Relay(mesh)
    certificate, key, end = issue(mesh, "ada")
    async with relay.client((certificate, key)) as client:
        assert await client.send(named("first", "bob", b"hi")) == b"OK\n", "SEND in time"
        await asyncio.sleep((end - datetime.now(UTC)).total_seconds() + 0.1)
        # The relay closes the connection of an unauthenticated client, possibly before it has responded.
        with contextlib.suppress(ConnectionError):
            assert await client.send(named("second", "bob", b"hi")) == b"ERROR: the certificate has expired\n", "SEND too late"
    assert [shown["id"] for shown in await relay.mailbox("peek", "bob")] == ["first"], "the stored messages"


def test_qight(mesh: BrokerMesh) -> None:
    asyncio.run(check_qight(mesh))


def test_nats(mesh: BrokerMesh) -> None:
    """A listener with a rule for unauthenticated callers lets a client delay its first command."""
    own, own_key = mesh.port_certificate()
    node = mesh.serve("topic", "serve", "--nats", "0", "--nats-cert", own, "--nats-key", own_key, "--without-proof", "anonymous")
    certificate, key, end = issue(mesh, "cleo")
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
        assert early.recv(100) == b"PONG\r\n", "a first command in time"
        assert early.recv(100) == expired, "the end of that client"
        assert datetime.now(UTC) - end > timedelta(seconds=-1.1), "it ends with the certificate"
        assert late.recv(100) == expired, "the end of a client that has sent nothing"


def test_gateway(mesh: BrokerMesh) -> None:
    """The gateway closes the connection, so that the client reconnects with a renewed certificate."""
    port = free_port()
    mesh.server("gateway", port, *mesh.command("gateway", str(port), "--gateway-allow", "*"))
    certificate, key, end = issue(mesh, "bea")
    context = ssl.create_default_context(cafile=f"{mesh.folder}/bea/authority.pem")
    # A node's certificate has no host name.
    context.check_hostname = False
    context.load_cert_chain(certificate, key)
    connection = http.client.HTTPSConnection("127.0.0.1", port, timeout=PATIENCE, context=context)
    connection.request("GET", "/openapi.json")
    answer = connection.getresponse()
    answer.read()
    assert answer.status == 200, "a request in time"
    assert connection.sock
    assert connection.sock.recv(1) == b"", "the end of the connection"
    # Certificate dates have a resolution of one second. An idle connection would stay open for a minute.
    late = datetime.now(UTC) - end
    assert timedelta(seconds=-1.1) < late < timedelta(seconds=10), f"it ends with the certificate, not {late} after it"
