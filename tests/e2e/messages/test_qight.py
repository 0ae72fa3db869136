"""A Qight client built on another QUIC library, aioquic, uses the same mailboxes as the mesh.

Each seed sends random messages in both of Qight's envelopes, and fetches them.
"""

import asyncio
import base64
import hashlib
import random
from dataclasses import replace
from typing import Any

import pytest

from e2e.messages.nodes import BrokerMesh
from e2e.messages.qight import BOB, Client, Envelope, Relay, named, signed
from e2e.support.waiting import PATIENCE

TOKEN = "5f1c0e7a9b3d4e2f8a6c"
END = bytes(4)
MESSAGES = 20
SEEDS = 3


def payload_of(shown: Any) -> bytes:
    content = shown["payload"]
    return str(content["text"]).encode() if "text" in content else base64.b64decode(content["base64"])


def test_encoder() -> None:
    """These bytes are from Qight's own encoder."""
    key = "ea4a6c63e29c520abef5507b132ec5f9954776aebebe7b92421eea691446d22c"
    signature = "3c20bf0fff7ff3f59a138c1a0b52a8312544e832e870c93f6e8a6fee071f00a8ce61a242fad658e425cd80dcd19d0dd44093965101c3c69034c8e7b28a60f308"
    vector = f"000000c3{'01' * 32}0500000000000000616c696365{key}{'02' * 32}08070605040302013c00000002000000000000006869{signature}"
    assert Envelope(b"\1" * 32, "alice", b"\2" * 32, 0x0102030405060708, 60, b"hi").signed().framed().hex() == vector, "the envelope of this test"


async def check_commands(client: Client) -> None:
    assert await client.ask(b"hello alice\n") == b'Welcome, "alice"', "HELLO"
    assert await client.ask(b"SING\n") == b"ERROR: Unknown command\n", "an unknown command"
    assert await client.ask(b"HELLO") == b"", "a command without its end"
    assert await client.ask(b"SEND" + named("cut", "bob", b"hi").framed()[:-1]) == b"", "an envelope that is cut"
    assert await client.fetch("bob") == END, "an empty mailbox"


async def check_seed(relay: Relay, client: Client, seed: int) -> None:
    rng = random.Random(seed)
    payloads = [rng.randbytes(rng.choice([0, 1, 100, rng.randrange(50_000)])) for _ in range(MESSAGES)]
    with_keys = [signed(rng.randbytes(32), payload) for payload in payloads]
    with_names = [named(f"{seed}-{number}", "bob", payload) for number, payload in enumerate(payloads)]
    for mailbox, envelopes in [(BOB.hex(), with_keys), ("bob", with_names)]:
        what = f"seed {seed}, {mailbox}"
        # The last message is a duplicate, which is stored only once.
        for envelope in [*envelopes, rng.choice(envelopes)]:
            assert await client.send(envelope) == b"OK\n", f"{what}: SEND"
        stored = [(shown["sender"], shown["headers"]["qight-sender"], payload_of(shown)) for shown in await relay.mailbox("peek", mailbox)]
        assert stored == [("client/anonymous", "alice", payload) for payload in payloads], f"{what}: what the mesh sees"
        assert await client.fetch(mailbox) == b"".join(envelope.framed() for envelope in envelopes) + END, f"{what}: FETCH"
        await relay.is_acknowledged(mailbox)


async def check_from_the_mesh(relay: Relay, client: Client) -> None:
    older = Envelope(b"letter", "client/cli", b"bob", 0, 600, b"\0\xff from the mesh")
    present = replace(older, id=hashlib.sha256(b"letter").digest(), recipient=BOB, sender_key=bytes(32), signature=bytes(64))
    for mailbox, expected in [("bob", older), (BOB.hex(), present)]:
        await relay.mailbox("send", mailbox, "--id", "letter", "--ttl", "10m", stdin=expected.payload)
        [shown] = await relay.mailbox("peek", mailbox)
        assert await client.fetch(mailbox) == replace(expected, unix_secs=shown["unix_ms"] // 1000).framed() + END, f"from the mesh to {mailbox}"
        await relay.is_acknowledged(mailbox)


async def check_refusals(relay: Relay, client: Client) -> None:
    assert await client.send(replace(signed(bytes(32), b"hi"), payload=b"ho")) == b"ERROR: Invalid signature\n", "a changed payload"
    assert await relay.mailbox("peek", BOB.hex()) == [], "what is stored of it"
    assert await client.send(named("secret", "carol", b"hi")) == b"OK\n", "SEND to a mailbox that the listener may not read"
    assert await client.fetch("carol") == b"", "FETCH of that mailbox"
    assert [(payload_of(shown), shown["attempts"]) for shown in await relay.mailbox("fetch", "carol")] == [(b"hi", 1)], "what its owner gets"


async def check_expired(relay: Relay, client: Client) -> None:
    assert await client.send(replace(named("late", "bob/late", b"hi"), unix_secs=1)) == b"OK\n", "SEND of a message whose time is over"
    await relay.wait_for("it is a dead letter", "bob/late", lambda row: row["dead"] == 1)
    assert await client.fetch("bob/late") == END, "FETCH of it"


async def check_dropped_connection(relay: Relay) -> None:
    # Far more than a server sends before the first confirmation.
    envelope = named("large", "bob/large", random.Random(0).randbytes(1 << 20))
    async with relay.client() as client:
        assert await client.send(envelope) == b"OK\n", "a large message"
    async with relay.client() as client:
        answer = await client.begin(b"FETCH bob/large\n")
        assert await asyncio.wait_for(answer.readexactly(100), PATIENCE) == envelope.framed()[:100], "the beginning of the answer"
    await relay.wait_for("the lease ends", "bob/large", lambda row: row["leased"] == 0)
    async with relay.client() as client:
        assert await client.fetch("bob/large") == envelope.framed() + END, "the message comes again"
        await relay.is_acknowledged("bob/large")


async def check_tokens(relay: Relay) -> None:
    envelope = named("invoice", "bob", b"hi")
    async with relay.client() as client:
        await client.ask(f"HELLO {TOKEN}\n".encode())
        assert await client.send(envelope) == b"OK\n", "SEND with a token"
    async with relay.client() as client:
        await client.ask(f"HELLO {TOKEN[::-1]}\n".encode())
        assert await client.send(named("other", "bob", b"ho")) == b"ERROR: a certificate of the mesh or a token is needed\n", "SEND with a wrong token"
        assert await client.fetch("bob") == b"", "FETCH with a wrong token"
    assert [(shown["id"], shown["sender"]) for shown in await relay.mailbox("peek", "bob")] == [("invoice", "client/billing")], "the sender"
    async with relay.client() as client:
        await client.ask(f"HELLO {TOKEN}\n".encode())
        relay.mesh.file("tokens", f"billing {TOKEN[::-1]}\n")
        # The client is idle, so only the listener's own check can close the connection.
        await asyncio.wait_for(client.wait_closed(), PATIENCE)


@pytest.fixture
def relay(mesh: BrokerMesh) -> Relay:
    return Relay(mesh, "--without-proof", "anonymous")


def test_commands_on_one_connection(relay: Relay, seeds: range) -> None:
    async def check() -> None:
        async with relay.client() as client:
            await check_commands(client)
            await check_from_the_mesh(relay, client)
            await check_refusals(relay, client)
            await check_expired(relay, client)
            for seed in seeds:
                await check_seed(relay, client, seed)

    asyncio.run(check())


def test_dropped_connection(relay: Relay) -> None:
    asyncio.run(check_dropped_connection(relay))


def test_tokens(mesh: BrokerMesh) -> None:
    asyncio.run(check_tokens(Relay(mesh, "--tokens", mesh.file("tokens", f"billing {TOKEN}\n"))))
