#!/usr/bin/env python3
"""A Qight client built on another QUIC library, aioquic, uses the same mailboxes as the mesh.

    qight.py QMESH [SEEDS [FIRST]]

QMESH is the binary, and FIRST is the first seed. Each seed sends random messages in both of Qight's envelopes, and fetches them.
"""

import asyncio
import base64
import contextlib
import hashlib
import random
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
from nodes import PATIENCE, Mesh, Node, agree, seeds, stage

ALICE = Ed25519PrivateKey.from_private_bytes(bytes([7]) * 32)
# The recipient of the signed envelopes. The name of its mailbox is this key in hexadecimal digits.
BOB = bytes([0xB0]) * 32
TOKEN = "5f1c0e7a9b3d4e2f8a6c"
END = bytes(4)
MESSAGES = 20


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

    def __init__(self, here: Mesh, *options: str) -> None:
        self.here = here
        reads = ["--qight-reads", "bob*", "--qight-reads", BOB.hex()]
        self.node: Node = here.serve("mailbox", "serve", "--owner", "client/cli=*", "--qight", "0", *reads, *options)

    @contextlib.asynccontextmanager
    async def client(self, certificate_and_key: tuple[str, str] | None = None) -> AsyncIterator[Client]:
        settings = QuicConfiguration(alpn_protocols=["qight"], server_name="localhost")
        with open(f"{self.here.folder}/server_cert", "rb") as certificate:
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
        return await asyncio.to_thread(self.here.ask, self.node, "mailbox", *words, stdin=stdin)

    async def wait_for(self, what: str, mailbox: str, holds: Callable[[dict[str, int]], bool]) -> None:
        """Waits until a mailbox's counters have the expected values."""
        end = time.monotonic() + PATIENCE
        while True:
            [[report]] = await self.mailbox("list")
            row = next((row for row in report["mailboxes"] if row["name"] == mailbox), {"messages": 0, "leased": 0, "dead": 0})
            if holds(row):
                return
            agree(f"{what} within {PATIENCE} s: {row}", time.monotonic() < end, True)

    async def is_acknowledged(self, mailbox: str) -> None:
        await self.wait_for("what was fetched is deleted", mailbox, lambda row: row["messages"] == row["dead"] == 0)


def payload_of(shown: Any) -> bytes:
    content = shown["payload"]
    return str(content["text"]).encode() if "text" in content else base64.b64decode(content["base64"])


def check_encoder() -> None:
    """These bytes are from Qight's own encoder."""
    key = "ea4a6c63e29c520abef5507b132ec5f9954776aebebe7b92421eea691446d22c"
    signature = "3c20bf0fff7ff3f59a138c1a0b52a8312544e832e870c93f6e8a6fee071f00a8ce61a242fad658e425cd80dcd19d0dd44093965101c3c69034c8e7b28a60f308"
    vector = f"000000c3{'01' * 32}0500000000000000616c696365{key}{'02' * 32}08070605040302013c00000002000000000000006869{signature}"
    agree("the envelope of this test", Envelope(b"\1" * 32, "alice", b"\2" * 32, 0x0102030405060708, 60, b"hi").signed().framed().hex(), vector)


async def check_commands(client: Client) -> None:
    agree("HELLO", await client.ask(b"hello alice\n"), b'Welcome, "alice"')
    agree("an unknown command", await client.ask(b"SING\n"), b"ERROR: Unknown command\n")
    agree("a command without its end", await client.ask(b"HELLO"), b"")
    agree("an envelope that is cut", await client.ask(b"SEND" + named("cut", "bob", b"hi").framed()[:-1]), b"")
    agree("an empty mailbox", await client.fetch("bob"), END)


async def check_seed(relay: Relay, client: Client, seed: int) -> None:
    rng = random.Random(seed)
    payloads = [rng.randbytes(rng.choice([0, 1, 100, rng.randrange(50_000)])) for _ in range(MESSAGES)]
    with_keys = [signed(rng.randbytes(32), payload) for payload in payloads]
    with_names = [named(f"{seed}-{number}", "bob", payload) for number, payload in enumerate(payloads)]
    for mailbox, envelopes in [(BOB.hex(), with_keys), ("bob", with_names)]:
        what = f"seed {seed}, {mailbox}"
        # The last message is a duplicate, which is stored only once.
        for envelope in [*envelopes, rng.choice(envelopes)]:
            agree(f"{what}: SEND", await client.send(envelope), b"OK\n")
        stored = [(shown["sender"], shown["headers"]["qight-sender"], payload_of(shown)) for shown in await relay.mailbox("peek", mailbox)]
        agree(f"{what}: what the mesh sees", stored, [("client/anonymous", "alice", payload) for payload in payloads])
        agree(f"{what}: FETCH", await client.fetch(mailbox), b"".join(envelope.framed() for envelope in envelopes) + END)
        await relay.is_acknowledged(mailbox)


async def check_from_the_mesh(relay: Relay, client: Client) -> None:
    older = Envelope(b"letter", "client/cli", b"bob", 0, 600, b"\0\xff from the mesh")
    present = replace(older, id=hashlib.sha256(b"letter").digest(), recipient=BOB, sender_key=bytes(32), signature=bytes(64))
    for mailbox, expected in [("bob", older), (BOB.hex(), present)]:
        await relay.mailbox("send", mailbox, "--id", "letter", "--ttl", "10m", stdin=expected.payload)
        [shown] = await relay.mailbox("peek", mailbox)
        agree(f"from the mesh to {mailbox}", await client.fetch(mailbox), replace(expected, unix_secs=shown["unix_ms"] // 1000).framed() + END)
        await relay.is_acknowledged(mailbox)


async def check_refusals(relay: Relay, client: Client) -> None:
    agree("a changed payload", await client.send(replace(signed(bytes(32), b"hi"), payload=b"ho")), b"ERROR: Invalid signature\n")
    agree("what is stored of it", await relay.mailbox("peek", BOB.hex()), [])
    agree("SEND to a mailbox that the listener may not read", await client.send(named("secret", "carol", b"hi")), b"OK\n")
    agree("FETCH of that mailbox", await client.fetch("carol"), b"")
    agree("what its owner gets", [(payload_of(shown), shown["attempts"]) for shown in await relay.mailbox("fetch", "carol")], [(b"hi", 1)])


async def check_expired(relay: Relay, client: Client) -> None:
    agree("SEND of a message whose time is over", await client.send(replace(named("late", "bob/late", b"hi"), unix_secs=1)), b"OK\n")
    await relay.wait_for("it is a dead letter", "bob/late", lambda row: row["dead"] == 1)
    agree("FETCH of it", await client.fetch("bob/late"), END)


async def check_dropped_connection(relay: Relay) -> None:
    # Far more than a server sends before the first confirmation.
    envelope = named("large", "bob/large", random.Random(0).randbytes(1 << 20))
    async with relay.client() as client:
        agree("a large message", await client.send(envelope), b"OK\n")
    async with relay.client() as client:
        answer = await client.begin(b"FETCH bob/large\n")
        agree("the beginning of the answer", await asyncio.wait_for(answer.readexactly(100), PATIENCE), envelope.framed()[:100])
    await relay.wait_for("the lease ends", "bob/large", lambda row: row["leased"] == 0)
    async with relay.client() as client:
        agree("the message comes again", await client.fetch("bob/large"), envelope.framed() + END)
        await relay.is_acknowledged("bob/large")


async def check_tokens(relay: Relay) -> None:
    envelope = named("invoice", "bob", b"hi")
    async with relay.client() as client:
        await client.ask(f"HELLO {TOKEN}\n".encode())
        agree("SEND with a token", await client.send(envelope), b"OK\n")
    async with relay.client() as client:
        await client.ask(f"HELLO {TOKEN[::-1]}\n".encode())
        agree("SEND with a wrong token", await client.send(named("other", "bob", b"ho")), b"ERROR: a certificate of the mesh or a token is needed\n")
        agree("FETCH with a wrong token", await client.fetch("bob"), b"")
    agree("the sender", [(shown["id"], shown["sender"]) for shown in await relay.mailbox("peek", "bob")], [("invoice", "client/billing")])
    async with relay.client() as client:
        await client.ask(f"HELLO {TOKEN}\n".encode())
        relay.here.file("tokens", f"billing {TOKEN[::-1]}\n")
        # The client is idle, so only the listener's own check can close the connection.
        await asyncio.wait_for(client.wait_closed(), PATIENCE)


async def main() -> None:
    check_encoder()
    with stage(Mesh) as here:
        relay = Relay(here, "--without-proof", "anonymous")
        async with relay.client() as client:
            await check_commands(client)
            await check_from_the_mesh(relay, client)
            await check_refusals(relay, client)
            await check_expired(relay, client)
            for seed in seeds(3):
                await check_seed(relay, client, seed)
        await check_dropped_connection(relay)
    with stage(Mesh) as here:
        await check_tokens(Relay(here, "--tokens", here.file("tokens", f"billing {TOKEN}\n")))
    print(f"{2 * MESSAGES * len(seeds(3))} random envelopes came back as they were sent")


if __name__ == "__main__":
    asyncio.run(main())
