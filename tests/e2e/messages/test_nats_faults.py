"""A NATS client survives the same faults with two qmesh nodes as with a real nats-server.

Has the same requirements as test_nats_clients.py. Each case runs with the Python and JavaScript clients against both servers. The qmesh-only
features are tested alongside: backpressure from subscribers, expiring credentials, and per-caller connection limits.
"""

import asyncio
import contextlib
import json
import os
import resource
import socket
import ssl
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import rsa
from nats.aio.client import Client
from nats.aio.msg import Msg

from e2e.messages.nats_client import TOKEN, confirm
from e2e.messages.nodes import Broker, BrokerMesh
from e2e.support.processes import run
from e2e.support.waiting import PATIENCE, wait

ODD = ["orders.", "a.*", "a.>", "a..b", "a." * 1000 + "a"]
LONG = ["a" * 302, ".".join("b" * 40), "c" * 3000]
MANY = 1100
EXPECTED = {
    "odd_subjects": 1,
    "long_subjects": len(LONG),
    "many_subscriptions": MANY,
    "maximum_beside": [100, 100],
    "maximum_elsewhere": [100, 100],
    "drain": [100, 100],
    "slow_consumer": "reconnected",
    "info": ["127.0.0.1", True],
}


@pytest.fixture(scope="module", autouse=True)
def many_open_files() -> None:
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))


async def connect(port: int, errors: list[str] | None = None) -> Client:
    async def note(error: Exception) -> None:
        if errors is not None:
            errors.append(str(error))

    client = Client()
    await client.connect(f"nats://127.0.0.1:{port}", connect_timeout=PATIENCE, reconnect_time_wait=0, error_cb=note)
    return client


async def until(is_done: Callable[[], object]) -> None:
    end = time.monotonic() + PATIENCE
    while not is_done() and time.monotonic() < end:
        await asyncio.sleep(0.01)


async def answer(message: Msg) -> None:
    await message.respond(b"")


async def odd_subjects(here: Client, there: Client) -> Any:
    await there.subscribe("alive", cb=answer)
    await confirm(there)
    for subject in ODD:
        await here.publish(subject)
    await here.request("alive", timeout=PATIENCE)
    return here.stats["in_msgs"]


async def long_subjects(here: Client, there: Client) -> Any:
    for subject in LONG:
        await there.subscribe(subject, cb=answer)
    await confirm(there)
    return len([await here.request(subject, timeout=PATIENCE) for subject in LONG])


async def many_subscriptions(here: Client, there: Client) -> Any:
    for number in range(MANY):
        await there.subscribe(f"many.{number}")
    await confirm(there)
    for number in range(MANY):
        await here.publish(f"many.{number}")
    await until(lambda: there.stats["in_msgs"] >= MANY)
    return there.stats["in_msgs"]


async def group(here: Client, there: Client, subject: str, stays: Client, drains: bool) -> Any:
    """Ten members leave while 100 messages are published, and one stays."""
    taken = []

    async def take(message: Msg) -> None:
        taken.append(message.data)

    await stays.subscribe(subject, "workers", take)
    members = [await there.subscribe(subject, "workers", take) for _ in range(10)]
    for member in [] if drains else members:
        await member.unsubscribe(1)
    await asyncio.gather(confirm(there), confirm(stays))
    for number in range(100):
        await here.publish(subject, str(number).encode())
        if drains and number % 10 == 5:
            # The client's own `drain` writes its ping ahead of its UNSUB, and so loses messages at any server.
            await there._send_unsubscribe(members.pop()._id)
            await confirm(there)
    await until(lambda: len(taken) >= 100)
    return [len(taken), len(set(taken))]


async def slow_consumer(port: int, _here: Client, there: Client) -> Any:
    slow = await connect(port)
    await slow.subscribe("flood")
    await confirm(slow)
    transport: Any = slow._transport
    transport._io_writer.transport.pause_reading()
    for _ in range(100):
        await there.publish("flood", bytes(1_000_000))
    await confirm(there)
    transport._io_writer.transport.resume_reading()
    await until(lambda: slow.stats["reconnects"] or slow.is_closed)
    outcome = "reconnected" if slow.stats["reconnects"] else "not reconnected"
    await slow.close()
    return outcome


async def info(port: int, here: Client, _there: Client) -> Any:
    other = await connect(port)
    outcome = [here._server_info.get("client_ip"), (other.client_id or 0) > (here.client_id or 0)]
    await other.close()
    return outcome


async def in_python(ports: list[int]) -> Any:
    cases: dict[str, Callable[[Client, Client], Awaitable[Any]]] = {
        "odd_subjects": odd_subjects,
        "long_subjects": long_subjects,
        "many_subscriptions": many_subscriptions,
        "maximum_beside": lambda here, there: group(here, there, "beside", there, False),
        "maximum_elsewhere": lambda here, there: group(here, there, "elsewhere", here, False),
        "drain": lambda here, there: group(here, there, "drain", here, True),
        "slow_consumer": partial(slow_consumer, ports[1]),
        "info": partial(info, ports[0]),
    }
    outcomes = {}
    for name, case in cases.items():
        clients = [await connect(port) for port in ports]
        outcomes[name] = await case(*clients)
        assert [client.stats["reconnects"] for client in clients] == [0, 0], f"{name}: connections that were cut"
        for client in clients:
            await client.close()
    return outcomes


def in_javascript(ports: list[int]) -> Any:
    script = os.path.join(os.path.dirname(os.path.abspath(__file__)), "nats_faults.cjs")
    return json.loads(run("node", script, stdin=json.dumps({"ports": ports, "odd": ODD, "long": LONG, "many": MANY, "patience": PATIENCE}).encode()))


def check_refused_commands(port: int) -> None:
    """Commands that the public clients do not send."""
    commands = [b"PUB \xff 1\r\nx", b"HPUB a 3 4\r\nabcd", b"PUB a b.* 0\r\n", b"SUB a " + b"s" * 300, b"SUB a " + b"g" * 300 + b" 1", b"UNSUB 1 -1"]
    with socket.create_connection(("127.0.0.1", port), PATIENCE) as client, client.makefile("rb") as lines:
        client.sendall(b"\r\n".join([b'CONNECT {"verbose":false,"headers":true}', *commands, b"PING", b""]))
        lines.readline()
        while (line := lines.readline()) != b"PONG\r\n":
            assert line[:27] == b"-ERR 'Permissions Violation", "an error that clients survive"


def test_cases(mesh: BrokerMesh) -> None:
    nodes = [mesh.serve("topic", "serve", "--name", name, "--nats", "0", "--without-proof", "anonymous") for name in ("one", "two")]
    wait("the nodes know each other", lambda: all(len(mesh.ask_at(node, "topic", "list")[0]) == 2 for node in nodes))
    real = mesh.reference("nats-server", "nats-server", "--addr", "127.0.0.1", "--port")
    for server, ports in {"nats-server": [real, real], "qmesh": [node.ports["nats"] for node in nodes]}.items():
        assert asyncio.run(in_python(ports)) == EXPECTED, f"{server} with Python"
        assert in_javascript(ports) == EXPECTED, f"{server} with JavaScript"
        check_refused_commands(ports[0])


async def flood(node: Broker) -> list[str]:
    errors: list[str] = []
    client = await connect(node.ports["nats"], errors)
    await client.subscribe("alive", cb=answer)
    for _ in range(1500):
        await client.publish("orders.eu")
    await client.request("alive", timeout=10 + PATIENCE)
    await client.close()
    return errors


def test_full_mailbox(mesh: BrokerMesh) -> None:
    node = mesh.serve("mailbox", "serve", "--name", "post", "--messages-max", "20", "--nats", "0", "--without-proof", "anonymous")
    mesh.ask_at(node, "mailbox", "set", "cli/audit", "--topic", "orders.>")
    errors = asyncio.run(flood(node))
    assert {"mailbox cli/audit on post" in error for error in errors} == {True}, "the errors name the mailbox"
    log = node.log.read_text().splitlines()
    for warning in ("publishing fails", "a full mailbox"):
        assert ["cli/audit" in line for line in log if warning in line] == [True], warning


def test_callers(mesh: BrokerMesh) -> None:
    with contextlib.ExitStack() as sockets:
        key, (certificate, own_key) = rsa.generate_private_key(65537, 2048), mesh.port_certificate()
        keys = mesh.file("keys.json", json.dumps({"keys": [jwt.algorithms.RSAAlgorithm.to_jwk(key.public_key(), as_dict=True)]}))
        callers = ["--jwt-keys", keys, "--jwt-issuer", "login", "--jwt-audience", "mesh", "--tokens", mesh.file("tokens", f"billing {TOKEN}\n")]
        plain = mesh.serve("topic", "serve", "--nats", "0", "--without-proof", "anonymous", *callers)
        secure = mesh.serve("topic", "serve", "--nats", "0", "--without-proof", "anonymous", "--nats-cert", certificate, "--nats-key", own_key)

        def dial(node: Broker) -> socket.socket:
            client = sockets.enter_context(socket.create_connection(("127.0.0.1", node.ports["nats"]), PATIENCE))
            with client.makefile("rb") as greeting:
                greeting.readline()
            return client

        def greet(client: socket.socket, token: str = "") -> bytes:
            client.sendall(f'CONNECT {{"verbose":false,"auth_token":"{token}"}}\r\nPING\r\n'.encode())
            return client.recv(100)

        expiring = dial(plain)
        token = jwt.encode({"sub": "ada", "iss": "login", "aud": "mesh", "exp": int(time.time()) + 4}, key, "RS256")
        assert greet(expiring, token) == b"PONG\r\n", "a token in time"

        mesh.run("ca", "issue", "ops", "--client", "--out", f"{mesh.folder}/ops")
        tls = ssl.create_default_context(cafile=certificate)
        tls.load_cert_chain(f"{mesh.folder}/ops/ops.pem", f"{mesh.folder}/ops/ops.key.pem")
        idle, mute = (sockets.enter_context(tls.wrap_socket(dial(secure), server_hostname="127.0.0.1")) for _ in range(2))
        assert greet(idle) == b"PONG\r\n", "a certificate"
        mesh.run("ca", "revoke", "ops", "--client")
        for client, error in [(idle, "Authorization Violation"), (mute, "Authorization Violation"), (expiring, "User Authentication Expired")]:
            assert (client.recv(100), client.recv(100)) == (f"-ERR '{error}'\r\n".encode(), b""), "the end of an idle client"

        greetings = [greet(dial(plain)) for _ in range(1025)]
        assert greetings == [b"PONG\r\n"] * 1024 + [b"-ERR 'maximum connections exceeded'\r\n"], "the share of one caller"
        assert greet(dial(plain), TOKEN) == b"PONG\r\n", "another caller"
