"""Tests that external clients get neither the errors of stores, nor an operator's methods through a wildcard."""

import http.client
import json
import resource
import socket

from e2e.gateway.servers import GatewayMesh, Server, listening, wait_for_service
from e2e.support.ports import free_port
from e2e.support.waiting import PATIENCE, wait

ANONYMOUS = ("--without-proof", "anonymous")


def post(gateway: Server, path: str, body: object) -> str:
    connection = http.client.HTTPConnection(gateway.address, timeout=PATIENCE)
    connection.request("POST", f"/{path}", json.dumps(body), {"content-type": "application/json"})
    return connection.getresponse().read().decode()


def start_nats(mesh: GatewayMesh, *words: str) -> Server:
    port = free_port()
    return listening(mesh.spawn("topic", "serve", "--nats", str(port), *ANONYMOUS, *words), port)


def request(nats: Server, path: str, body: object) -> str:
    """Returns the headers and the payload of a NATS reply."""
    with socket.create_connection(("127.0.0.1", nats.port), PATIENCE) as client, client.makefile("rb") as replies:
        payload, start = json.dumps(body), 'CONNECT {"headers":true,"no_responders":true}\r\nSUB reply 1\r\n'
        client.sendall(f"{start}PUB {path.replace('/', '.')} reply {len(payload)}\r\n{payload}\r\n".encode())
        head = next(line for line in replies if line.startswith((b"MSG", b"HMSG")))
        return replies.read(int(head.split()[-1])).decode()


def wait_for_responder(nats: Server, service: str) -> None:
    wait(service, lambda: not request(nats, f"{service}/absent", {}).startswith("NATS/1.0 503"))


def test_store_errors(mesh: GatewayMesh) -> None:
    gateway, nats = mesh.gateway(), start_nats(mesh)
    for command, path, body, call, listener in (
        ("mailbox serve --trust-gateway node/gateway", "mailbox.Messages/Send", {"mailbox": "anonymous", "payload": {"text": "hi"}}, post, gateway),
        ("map serve", "replica.Maps/Set", {"name": "flags", "key": "a", "value": 1}, request, nats),
    ):
        # Without the signal, a write beyond the size limit fails. That limit does not apply to a pipe.
        line = f"trap '' XFSZ; exec {mesh.qmesh} {command} --data-dir {mesh.data_dir} &> >(cat)"
        owner, service = mesh.start(command.split()[0], "bash", "-c", line), path.split("/")[0]
        wait_for_service(gateway, service)
        wait_for_responder(nats, service)
        stored = call(listener, path, body)
        assert "error" not in stored.lower(), stored
        resource.prlimit(owner.pid, resource.RLIMIT_FSIZE, (1, 1))
        shown = call(listener, path, {**body, "value": 2} if "value" in body else body)
        later = post(gateway, path, body)
        assert [part for part in (str(mesh.folder), "File too large") if part in shown + later] == [], shown + later
        assert '"unknown"' in shown, "the kind of error"
        assert ("did not confirm the commit" if "value" in body else "File too large") in mesh.cause_of(shown), "the log"
        owner.kill()


def test_wildcards(mesh: GatewayMesh) -> None:
    calls = {"replica.Changes/list": {"kind": "map"}, "replica.Documents/delete": {"name": "a"}, "replica.Documents/forget": {"name": "b"}}
    mesh.spawn("map", "serve")
    for rules in (["replica.*/*"], ["replica.*/*", *calls]):
        gateway = mesh.gateway(*ANONYMOUS, *(f"--gateway-allow={rule}" for rule in rules))
        nats = start_nats(mesh, *(f"--nats-allow={rule}" for rule in rules))
        wait_for_service(gateway, "replica.Maps")
        for path, body in calls.items():
            wait_for_responder(nats, path.split("/")[0])
            for answer in (post(gateway, path, body), request(nats, path, body)):
                assert ("false" if path in rules else "a rule that names it") in answer, path
        assert "a rule that names it" in request(nats, "replica.DocumentOwner/remove", {"part": "Content"}), "the owner"
