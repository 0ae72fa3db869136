#!/usr/bin/env python3
"""A NATS client survives the same faults with two qmesh nodes as with a real nats-server.

    nats_faults.py QMESH

Has the same requirements as nats_clients.py. Each case runs with the Python and JavaScript clients against both servers. The qmesh-only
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
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

import jwt
from cryptography.hazmat.primitives.asymmetric import rsa
from nats.aio.client import Client
from nats.aio.msg import Msg
from nats_clients import TOKEN, confirm
from nodes import PATIENCE, Mesh, Node, agree, run, stage, wait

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
        agree(f"{name}: connections that were cut", [client.stats["reconnects"] for client in clients], [0, 0])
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
            agree("an error that clients survive", line[:27], b"-ERR 'Permissions Violation")


def check_cases() -> None:
    with stage(Mesh) as here:
        nodes = [here.serve("topic", "serve", "--name", name, "--nats", "0", "--without-proof", "anonymous") for name in ("one", "two")]
        wait("the nodes know each other", lambda: all(len(here.ask(node, "topic", "list")[0]) == 2 for node in nodes))
        real = here.reference("nats-server", "nats-server", "--addr", "127.0.0.1", "--port")
        for server, ports in {"nats-server": [real, real], "qmesh": [node.ports["nats"] for node in nodes]}.items():
            agree(f"{server} with Python", asyncio.run(in_python(ports)), EXPECTED)
            agree(f"{server} with JavaScript", in_javascript(ports), EXPECTED)
            check_refused_commands(ports[0])
    print("clients survive what they survive at nats-server, and queue groups lose nothing")


async def flood(node: Node) -> list[str]:
    errors: list[str] = []
    client = await connect(node.ports["nats"], errors)
    await client.subscribe("alive", cb=answer)
    for _ in range(1500):
        await client.publish("orders.eu")
    await client.request("alive", timeout=10 + PATIENCE)
    await client.close()
    return errors


def check_full_mailbox() -> None:
    with stage(Mesh) as here:
        node = here.serve("mailbox", "serve", "--name", "post", "--messages-max", "20", "--nats", "0", "--without-proof", "anonymous")
        here.ask(node, "mailbox", "set", "cli/audit", "--topic", "orders.>")
        errors = asyncio.run(flood(node))
        agree("the errors name the mailbox", {"mailbox cli/audit on post" in error for error in errors}, {True})
        log = Path(here.folder, "qmesh-0.log").read_text().splitlines()
        for warning in ("publishing fails", "a full mailbox"):
            agree(warning, ["cli/audit" in line for line in log if warning in line], [True])
    print("a full mailbox is named, and ends no publisher")


def check_callers() -> None:
    with stage(Mesh) as here, contextlib.ExitStack() as sockets:
        key, (certificate, own_key) = rsa.generate_private_key(65537, 2048), here.port_certificate()
        keys = here.file("keys.json", json.dumps({"keys": [jwt.algorithms.RSAAlgorithm.to_jwk(key.public_key(), as_dict=True)]}))
        callers = ["--jwt-keys", keys, "--jwt-issuer", "login", "--jwt-audience", "mesh", "--tokens", here.file("tokens", f"billing {TOKEN}\n")]
        plain = here.serve("topic", "serve", "--nats", "0", "--without-proof", "anonymous", *callers)
        secure = here.serve("topic", "serve", "--nats", "0", "--without-proof", "anonymous", "--nats-cert", certificate, "--nats-key", own_key)

        def dial(node: Node) -> socket.socket:
            client = sockets.enter_context(socket.create_connection(("127.0.0.1", node.ports["nats"]), PATIENCE))
            with client.makefile("rb") as greeting:
                greeting.readline()
            return client

        def greet(client: socket.socket, token: str = "") -> bytes:
            client.sendall(f'CONNECT {{"verbose":false,"auth_token":"{token}"}}\r\nPING\r\n'.encode())
            return client.recv(100)

        expiring = dial(plain)
        token = jwt.encode({"sub": "ada", "iss": "login", "aud": "mesh", "exp": int(time.time()) + 4}, key, "RS256")
        agree("a token in time", greet(expiring, token), b"PONG\r\n")

        run(*here.command("ca", "issue", "ops", "--client", "--out", f"{here.folder}/ops"))
        tls = ssl.create_default_context(cafile=certificate)
        tls.load_cert_chain(f"{here.folder}/ops/ops.pem", f"{here.folder}/ops/ops.key.pem")
        idle, mute = (sockets.enter_context(tls.wrap_socket(dial(secure), server_hostname="127.0.0.1")) for _ in range(2))
        agree("a certificate", greet(idle), b"PONG\r\n")
        run(*here.command("ca", "revoke", "ops", "--client"))
        for client, error in [(idle, "Authorization Violation"), (mute, "Authorization Violation"), (expiring, "User Authentication Expired")]:
            agree("the end of an idle client", (client.recv(100), client.recv(100)), (f"-ERR '{error}'\r\n".encode(), b""))

        greetings = [greet(dial(plain)) for _ in range(1025)]
        agree("the share of one caller", greetings, [b"PONG\r\n"] * 1024 + [b"-ERR 'maximum connections exceeded'\r\n"])
        agree("another caller", greet(dial(plain), TOKEN), b"PONG\r\n")
    print("a lapsed proof ends an idle connection, and one caller leaves room for others")


def main() -> None:
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    with ThreadPoolExecutor() as pool:
        for running in [pool.submit(check) for check in (check_cases, check_full_mailbox, check_callers)]:
            running.result()


if __name__ == "__main__":
    main()
