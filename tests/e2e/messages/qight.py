"""A Qight client built on another QUIC library, aioquic, and a node for it."""

import asyncio
import contextlib
import ssl
import struct
import time
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, replace
from typing import Any

from aioquic.asyncio.protocol import QuicConnectionProtocol
from aioquic.quic.configuration import QuicConfiguration
from aioquic.quic.connection import QuicConnection
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from e2e.messages.nodes import Broker, BrokerMesh
from e2e.support.waiting import PATIENCE

ALICE = Ed25519PrivateKey.from_private_bytes(bytes([7]) * 32)
# The recipient of the signed envelopes. The name of its mailbox is this key in hexadecimal digits.
BOB = bytes([0xB0]) * 32


def sized(content: bytes) -> bytes:
    return struct.pack("<Q", len(content)) + content


@dataclass(frozen=True)
class Envelope:
    """An envelope. Without a signature it uses the older format, whose id and recipient are strings."""

    id: bytes
    sender: str
    recipient: bytes
    unix_secs: int
    ttl_secs: int
    payload: bytes
    sender_key: bytes = b""
    signature: bytes = b""

    def signed(self) -> "Envelope":
        return replace(self, sender_key=ALICE.public_key().public_bytes_raw(), signature=ALICE.sign(self.payload))

    def framed(self) -> bytes:
        sender = sized(self.sender.encode())
        names = self.id + sender + self.sender_key + self.recipient if self.signature else sized(self.id) + sender + sized(self.recipient)
        content = names + struct.pack("<QI", self.unix_secs, self.ttl_secs) + sized(self.payload) + self.signature
        return struct.pack(">I", len(content)) + content


def named(message_id: str, recipient: str, payload: bytes) -> Envelope:
    return Envelope(message_id.encode(), "alice", recipient.encode(), int(time.time()), 3600, payload)


def signed(message_id: bytes, payload: bytes) -> Envelope:
    return Envelope(message_id, "alice", BOB, int(time.time()), 3600, payload).signed()


class Client(QuicConnectionProtocol):
    async def begin(self, command: bytes) -> asyncio.StreamReader:
        reader, writer = await self.create_stream()
        writer.write(command)
        writer.write_eof()
        return reader

    async def ask(self, command: bytes) -> bytes:
        return await asyncio.wait_for((await self.begin(command)).read(), PATIENCE)

    async def send(self, envelope: Envelope) -> bytes:
        return await self.ask(b"SEND" + envelope.framed())

    async def fetch(self, mailbox: str) -> bytes:
        return await self.ask(f"FETCH {mailbox}\n".encode())


class Relay:
    """A node with a port for Qight."""

    def __init__(self, mesh: BrokerMesh, *options: str) -> None:
        self.mesh = mesh
        reads = ["--qight-reads", "bob*", "--qight-reads", BOB.hex()]
        self.node: Broker = mesh.serve("mailbox", "serve", "--owner", "client/cli=*", "--qight", "0", *reads, *options)

    @contextlib.asynccontextmanager
    async def client(self, certificate_and_key: tuple[str, str] | None = None) -> AsyncIterator[Client]:
        settings = QuicConfiguration(alpn_protocols=["qight"], server_name="localhost")
        with open(f"{self.mesh.folder}/server_cert", "rb") as certificate:
            settings.load_verify_locations(cadata=ssl.DER_cert_to_PEM_cert(certificate.read()).encode())
        if certificate_and_key:
            settings.load_cert_chain(*certificate_and_key)
        loop = asyncio.get_running_loop()
        socket, client = await loop.create_datagram_endpoint(lambda: Client(QuicConnection(configuration=settings)), ("127.0.0.1", 0))
        try:
            client.connect(("127.0.0.1", self.node.ports["qight"]))
            await asyncio.wait_for(client.wait_connected(), PATIENCE)
            yield client
        finally:
            client.close()
            socket.close()

    async def mailbox(self, *words: str, stdin: bytes = b"") -> list[Any]:
        # In the meantime, the client keeps acknowledging what it has received.
        return await asyncio.to_thread(self.mesh.ask_at, self.node, "mailbox", *words, stdin=stdin)

    async def wait_for(self, what: str, mailbox: str, holds: Callable[[dict[str, int]], bool]) -> None:
        """Waits until a mailbox's counters have the expected values."""
        end = time.monotonic() + PATIENCE
        while True:
            [[report]] = await self.mailbox("list")
            row = next((row for row in report["mailboxes"] if row["name"] == mailbox), {"messages": 0, "leased": 0, "dead": 0})
            if holds(row):
                return
            assert time.monotonic() < end, f"{what} within {PATIENCE} s: {row}"

    async def is_acknowledged(self, mailbox: str) -> None:
        await self.wait_for("what was fetched is deleted", mailbox, lambda row: row["messages"] == row["dead"] == 0)
