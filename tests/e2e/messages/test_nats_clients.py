"""Public NATS clients get the same results from two qmesh nodes as from a real nats-server.

It needs `nats-server`, `openssl`, the Python packages nats-py and PyJWT, and
`node` with the packages of package.json in NODE_PATH.

Each seed is a random script, which the Python and JavaScript clients run against both. The qmesh-only features are tested too: service
calls, and client names from tokens and certificates.
"""

import asyncio
import contextlib
import json
import os
import random
import ssl
import subprocess
import time
from collections import Counter
from functools import partial
from typing import Any

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import rsa
from nats.aio.client import Client
from nats.aio.msg import Msg
from nats.aio.subscription import Subscription
from nats.errors import Error, NoRespondersError

from e2e.messages.nats_client import TOKEN, confirm
from e2e.messages.nodes import Broker, BrokerMesh
from e2e.support.processes import run
from e2e.support.waiting import PATIENCE, wait

STEPS = 150
SEEDS = 3
CLIENTS = 4
# The client that opts out of receiving its own messages.
DEAF = 2

Step = dict[str, Any]


def script(seed: int) -> list[Step]:
    """Messages go to `news.…` and requests to `ask.…`, where every subscriber answers."""
    rng = random.Random(seed)
    steps: list[Step] = []
    subscribed: list[Step] = []
    for number in range(STEPS):
        tree, levels = rng.choice(["news", "news", "ask"]), rng.choices("ab", k=rng.randint(1, 3))
        step: Step = {"client": rng.randrange(CLIENTS)}
        roll = rng.random()
        if roll < 0.2:
            levels = [rng.choice([level, "*"]) for level in levels]
            levels[-1] = rng.choice([levels[-1], levels[-1], ">"])
            step |= {"kind": "subscribe", "name": f"plain-{number}", "subject": ".".join([tree, *levels]), "group": rng.choice(["", "", "red", "blue"])}
            subscribed.append(step)
        elif roll < 0.32 and subscribed:
            ended = subscribed.pop(rng.randrange(len(subscribed)))
            # The server decides how many messages each group member gets. When a responder reaches its limit, other nodes learn of it
            # later.
            is_counted = not ended["group"] and ended["subject"].startswith("news")
            step = {"kind": "unsubscribe", "client": ended["client"], "name": ended["name"], "most": rng.randrange(8) if is_counted else 0}
        else:
            payload = rng.choice([b"", b"\r\nPING\r\n", rng.randbytes(20), rng.randbytes(20), rng.randbytes(rng.randrange(70_000))])
            headers = rng.choice([{}, {"Step": str(number)}, {"Step": str(number), "lower-case": "a b: c"}])
            step |= {"kind": "publish" if tree == "news" else "request", "subject": ".".join([tree, *levels]), "payload": payload.hex(), "headers": headers}
        steps.append(step)
    return steps


async def connect(port: int, **options: Any) -> Client:
    async def ignore(_error: Exception) -> None:
        """Keeps the client from logging an error that it raises as well."""

    client = Client()
    await client.connect(f"nats://127.0.0.1:{port}", allow_reconnect=False, connect_timeout=PATIENCE, error_cb=ignore, **options)
    return client


async def play(ports: list[int], steps: list[Step]) -> Any:
    """Each step finishes before the next starts, so deliveries do not depend on timing. A group counts as one subscriber."""
    delivered: dict[str, list[Any]] = {}
    answers: list[str | None] = []
    subscriptions: dict[str, Subscription] = {}

    async def answer(message: Msg) -> None:
        await message.respond(message.data[::-1])

    async def note(name: str, message: Msg) -> None:
        delivered.setdefault(name, []).append([message.subject, message.data.hex(), message.headers or {}])
        if message.reply:
            await answer(message)

    async def barrier(sender: Client) -> None:
        """A request arrives after everything that its client has published."""
        await confirm(sender)
        for number, client in enumerate(clients):
            if client is not sender:
                await sender.request(f"barrier.{number}", timeout=PATIENCE)

    clients = [await connect(port, no_echo=number == DEAF, verbose=number == 0) for number, port in enumerate(ports)]
    for number, client in enumerate(clients):
        await client.subscribe(f"barrier.{number}", cb=answer)
        await confirm(client)
    for step in steps:
        client = clients[step["client"]]
        if step["kind"] == "subscribe":
            subscriptions[step["name"]] = await client.subscribe(step["subject"], step["group"], partial(note, step["group"] or step["name"]))
            await confirm(client)
        elif step["kind"] == "unsubscribe":
            await subscriptions[step["name"]].unsubscribe(step["most"])
            # Once the other node confirms a subscription, it also knows that the previous one has ended.
            await (await client.subscribe("barrier.unused")).unsubscribe()
            await confirm(client)
        else:
            payload, headers = bytes.fromhex(step["payload"]), step["headers"] or None
            if step["kind"] == "publish":
                await client.publish(step["subject"], payload, headers=headers)
            else:
                try:
                    answers.append((await client.request(step["subject"], payload, PATIENCE, headers=headers)).data.hex())
                except NoRespondersError:
                    answers.append(None)
            await barrier(client)
    for client in clients:
        await barrier(client)
    # This also counts what the client itself drops: messages beyond a subscription's maximum.
    arrived = sum(client.stats["in_msgs"] for client in clients)
    for client in clients:
        assert client.last_error is None, "the last error of a client"
        await client.close()
    return {"delivered": delivered, "answers": answers, "arrived": arrived}


def play_in_python(ports: list[int], steps: list[Step]) -> Any:
    return asyncio.run(play(ports, steps))


def play_in_javascript(ports: list[int], steps: list[Step]) -> Any:
    player = os.path.join(os.path.dirname(os.path.abspath(__file__)), "nats_player.cjs")
    return json.loads(run("node", player, stdin=json.dumps({"ports": ports, "steps": steps, "deaf": DEAF, "patience": PATIENCE}).encode()))


def test_scripts(mesh: BrokerMesh, nodes: list[Broker], seeds: range) -> None:
    real = mesh.reference("nats-server", "nats-server", "--addr", "127.0.0.1", "--port")
    ours = [nodes[number % len(nodes)].ports["nats"] for number in range(CLIENTS)]
    seen: Counter[str] = Counter()
    for seed in seeds:
        for player in (play_in_python, play_in_javascript):
            what = f"seed {seed}, {player.__name__}"
            expected, found = player([real] * CLIENTS, script(seed)), player(ours, script(seed))
            for name in sorted({*found["delivered"], *expected["delivered"]}):
                assert found["delivered"].get(name) == expected["delivered"].get(name), f"{what}: deliveries to {name}"
            assert found["answers"] == expected["answers"], f"{what}: answers"
            assert found["arrived"] == expected["arrived"], f"{what}: messages that arrived"
            for name, messages in found["delivered"].items():
                seen["plain" if name.startswith("plain") else "in groups"] += len(messages)
                seen["with headers"] += sum(bool(headers) for _, _, headers in messages)
            seen.update("no responders" if answer is None else "answers" for answer in found["answers"])
    assert sorted(+seen) == ["answers", "in groups", "no responders", "plain", "with headers"], "what the scripts have tested"
    print("deliveries agree:", dict(seen))


async def call(client: Client, method: str, arguments: bytes = b"") -> tuple[str | None, Any]:
    """Returns the error code, if any, and the response."""
    answer = await client.request(f"echo.Echo.{method}", arguments, PATIENCE)
    return (answer.headers or {}).get("Nats-Service-Error-Code"), json.loads(answer.data)


async def check_calls(node: Broker) -> None:
    client = await connect(node.ports["nats"])
    assert await call(client, "say", b'{"text":"hello"}') == (None, "hello"), "a call"
    code, error = await call(client, "fail", b'{"reason":"no pears"}')
    assert (code, "no pears" in json.dumps(error)) == ("422", True), "the service's own error"
    for method, arguments, code in [("say", b"hello", "400"), ("say", b'{"text":7}', "400"), ("sing", b"{}", "404")]:
        assert (await call(client, method, arguments))[0] == code, f"{method} with {arguments!r}"
    await client.close()


async def check_rules(mesh: BrokerMesh) -> None:
    """The service's node has no rules, but the listener's node does."""
    rules = '[[allow]]\ncallers = ["client/anonymous"]\ncalls = ["topics.Topics/subscribe", "echo.Echo/say"]\n'
    rules += '[[allow]]\ncallers = ["node/*", "client/cli"]\ncalls = ["*"]\n'
    node = mesh.serve("topic", "serve", "--name", "strict", "--nats", "0", "--without-proof", "anonymous", "--authorize", mesh.file("rules.toml", rules))
    wait("the node knows the service", lambda: "echo.Echo" in json.dumps(mesh.ask_at(node, "services")))
    client = await connect(node.ports["nats"])
    assert await call(client, "say", b'{"text":"hello"}') == (None, "hello"), "a call that the rules allow"
    assert (await call(client, "fail", b'{"reason":""}'))[0] == "403", "another call"
    assert await call(client, "Say", b'{"text":"hello"}') == (None, "hello"), "a capitalized method"
    denial = json.dumps((await call(client, "Fail", b'{"reason":""}'))[1])
    assert "client/anonymous call echo.Echo/fail" in denial, f"{denial} names a valid rule"
    await client.close()


async def check_used_up(nodes: list[Broker]) -> None:
    """Until a node learns that a subscription reached its limit, it sends it messages that another group member should get."""
    asker, taker = [await connect(node.ports["nats"]) for node in nodes]
    began, rounds = time.monotonic(), 10
    for _ in range(rounds):
        subscription = await taker.subscribe("once")
        await subscription.unsubscribe(1)
        await confirm(taker)
        await asker.publish("once")
        await subscription.next_msg(PATIENCE)
        with contextlib.suppress(NoRespondersError):
            while time.monotonic() < began + PATIENCE:
                with contextlib.suppress(TimeoutError):
                    await asker.request("once", timeout=0.05)
    # A listener that noticed this only in its once-per-second check would take twice as long.
    assert time.monotonic() - began < rounds / 2, "the other node soon knows that a subscription is used up"
    await asker.close()
    await taker.close()


async def name_of(mesh: BrokerMesh, node: Broker, **options: Any) -> str:
    """Returns the name under which the node lists this client's subscription, or the reason why the client was rejected."""
    try:
        client = await connect(node.ports["nats"], **options)
    except Error as error:
        return str(error)
    subject = client.new_inbox()
    await client.subscribe(subject)
    await confirm(client)
    [reports] = mesh.ask_at(node, "topic", "list")
    await client.close()
    return ", ".join(row["owner"] for report in reports for row in report["subscribers"] if row["filter"] == subject)


async def check_tokens(mesh: BrokerMesh) -> None:
    key, other = (rsa.generate_private_key(65537, 2048) for _ in range(2))
    keys = mesh.file("keys.json", json.dumps({"keys": [jwt.algorithms.RSAAlgorithm.to_jwk(key.public_key(), as_dict=True)]}))
    by_jwt = ["--jwt-keys", keys, "--jwt-issuer", "login", "--jwt-audience", "mesh"]
    node = mesh.serve("topic", "serve", "--nats", "0", "--tokens", mesh.file("tokens", f"billing {TOKEN}\n"), *by_jwt)

    def signed(by: rsa.RSAPrivateKey = key, **claims: object) -> str:
        return jwt.encode({"sub": "ada", "iss": "login", "aud": "mesh", "exp": int(time.time()) + 600, **claims}, by, "RS256")

    assert await name_of(mesh, node, token=TOKEN) == "client/billing", "a token"
    assert await name_of(mesh, node, user="whoever", password=TOKEN) == "client/billing", "a token as the password"
    assert await name_of(mesh, node, token=signed()) == "client/ada", "a JWT"
    wrong = {"no token": None, "a wrong token": TOKEN[::-1], "another key": signed(other), "an old JWT": signed(exp=1), "another audience": signed(aud="x")}
    for what, token in wrong.items():
        assert await name_of(mesh, node, token=token) == "nats: 'Authorization Violation'", what


async def check_tls(mesh: BrokerMesh) -> None:
    certificate, key = mesh.port_certificate()
    tokens = ["--tokens", mesh.file("tokens", f"billing {TOKEN}\n")]
    node = mesh.serve("topic", "serve", "--nats", "0", "--nats-cert", certificate, "--nats-key", key, *tokens)
    tls = ssl.create_default_context(cafile=certificate)
    assert await name_of(mesh, node, tls=tls, token=TOKEN) == "client/billing", "a token inside of TLS"
    assert await name_of(mesh, node, tls=tls) == "nats: 'Authorization Violation'", "TLS alone"
    mesh.run("ca", "issue", "ops", "--client", "--out", f"{mesh.folder}/ops")
    tls.load_cert_chain(f"{mesh.folder}/ops/ops.pem", f"{mesh.folder}/ops/ops.key.pem")
    assert await name_of(mesh, node, tls=tls) == "client/ops", "a certificate of the mesh"

    reader, writer = await asyncio.open_connection("127.0.0.1", node.ports["nats"])
    writer.write(f'CONNECT {{"auth_token":"{TOKEN}"}}\r\nPING\r\n'.encode())
    writer.write_eof()
    said = await asyncio.wait_for(reader.read(), PATIENCE)
    writer.close()
    assert (b'"tls_required":true' in said, b"PONG" in said) == (True, False), "plain text at a port with TLS"

    ended = subprocess.run(mesh.command("topic", "serve", "--nats", "0.0.0.0:0", *tokens), capture_output=True, text=True, timeout=PATIENCE)
    assert (ended.returncode, "without TLS" in ended.stdout + ended.stderr) == (2, True), "a port for other hosts without TLS"


@pytest.fixture
def nodes(mesh: BrokerMesh) -> list[Broker]:
    """Two nodes with a port for NATS, beside one that serves `echo.Echo`."""
    mesh.serve("serve", "echo.Echo")
    options = ["--nats", "0", "--without-proof", "anonymous"]
    nodes = [mesh.serve("topic", "serve", "--name", name, *options) for name in ("one", "two")]

    def knows_all(node: Broker) -> bool:
        return len(mesh.ask_at(node, "nodes")[0]) == 3 and len(mesh.ask_at(node, "topic", "list")[0]) == 2

    wait("the nodes know each other", lambda: all(map(knows_all, nodes)))
    return nodes


def test_tokens(mesh: BrokerMesh) -> None:
    asyncio.run(check_tokens(mesh))


def test_tls(mesh: BrokerMesh) -> None:
    asyncio.run(check_tls(mesh))


def test_calls(nodes: list[Broker]) -> None:
    asyncio.run(check_calls(nodes[0]))


def test_used_up(nodes: list[Broker]) -> None:
    asyncio.run(check_used_up(nodes))


@pytest.mark.usefixtures("nodes")
def test_rules(mesh: BrokerMesh) -> None:
    asyncio.run(check_rules(mesh))
