"""Mailboxes and topics by HTTP, GraphQL, NATS and `receive --exec`, and one trace through them as OTLP exports it.

It needs the packages `nats-py`, `grpcio` and `opentelemetry-proto`.
"""

import asyncio
import json
import os
import signal
import subprocess
import urllib.request
from collections.abc import Iterator
from typing import Any

import nats
import pytest
from opentelemetry.proto.trace.v1.trace_pb2 import Span

from e2e.messages.post import TOKENS, Post, post, request
from e2e.support.waiting import PATIENCE, wait
from e2e.telemetry.otlp import Receiver, attributes, receiving

TEXT = {"text": "ein Stück"}


@pytest.fixture(scope="module")
def receiver() -> Iterator[Receiver]:
    with receiving() as receiver:
        yield receiver


@pytest.fixture(scope="module")
def mesh(receiver: Receiver) -> Iterator[Post]:
    with Post() as mesh:
        mesh.environment |= {
            "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT": receiver.endpoint,
            # Only the traces of callers are sampled.
            "OTEL_TRACES_SAMPLER": "parentbased_always_off",
            "OTEL_BSP_SCHEDULE_DELAY": "100",
        }
        mesh.open("--first-pause", "10ms", "--messages-max", "40")
        yield mesh


def test_by_http(mesh: Post) -> None:
    message = {"id": "7", "key": "k", "content_type": "a/b", "headers": {"a": "ü"}, "payload": {"base64": "AP8="}}
    sent = [mesh.call("shop", "Send", mailbox="billing", **message) for _ in range(2)]
    assert sent == [{"id": "7", "is_repeat": False}, {"id": "7", "is_repeat": True}], "receipts"
    for ending, attempts in [("Release", 1), ("Fail", 1), ("Reject", 2)]:
        (got,) = mesh.call("billing", "Fetch", mailbox="billing", wait_ms=5000)
        expected = {**message, "sender": "client/shop", "attempts": attempts, "traceparent": None}
        assert {name: got[name] for name in expected} == expected, f"before {ending}"
        mesh.call("billing", "Extend", lease=got["lease"])
        mesh.call("billing", ending, lease=got["lease"], **({} if ending == "Release" else {"reason": "no"}))
    (dead,) = mesh.call("billing", "Fetch", mailbox="billing.dead")
    assert dead["dead"] == "rejected: no", "the dead letter"
    mesh.call("billing", "Ack", lease=dead["lease"])
    for _ in range(20):
        mesh.call("shop", "Send", mailbox="billing/full", payload=TEXT)
    wrong: list[tuple[str, dict[str, Any], int, str]] = [
        ("mailbox.Messages/Send", {"mailbox": "a b", "payload": TEXT}, 400, "not a mailbox name"),
        ("mailbox.Messages/Send", {"mailbox": "a", "payload": {"base64": "?"}}, 400, "not base64"),
        ("mailbox.Messages/Send", {"mailbox": "billing/full", "payload": TEXT}, 429, "full"),
        ("mailbox.Messages/Fetch", {"mailbox": "billing"}, 403, "client/shop may not read"),
        ("mailbox.Messages/Fetch", {"mailbox": "front"}, 403, "client/shop may not read"),
        ("mailbox.Messages/Fetch", {"mailbox": "shop", "max": 0}, 400, "`max` must be 1 to 256"),
        ("mailbox.Messages/Ack", {"lease": "7"}, 400, "invalid lease"),
        ("mailbox.Messages/Ack", {"lease": dead["lease"]}, 409, "lease lost"),
        ("mailbox.Mailbox/Send", {}, 404, "call /mailbox.Messages/Send"),
        ("mailbox.Mailbox/Take", {}, 404, "it is for nodes"),
        ("topics.Topics/Follow", {}, 404, "it is for nodes"),
        ("topics.Topics/Publish", {"topic": "a b", "payload": TEXT}, 400, "a b"),
        ("topics.Topics/Subscribe", {"request": {"filter": ">", "when_slow": "wait"}}, 400, "make publishers wait"),
    ]
    for path, arguments, status, text in wrong:
        found, problem = post(mesh.url, "shop", path, arguments)
        assert (found, text in problem["detail"]) == (status, True), f"{path}: {problem}"
    status, problem = post(mesh.gateway("stranger"), "shop", "mailbox.Messages/Fetch", {"mailbox": "shop"})
    assert (status, "--trust-gateway node/stranger" in problem["detail"]) == (403, True), f"another gateway: {problem}"


def test_by_graphql(mesh: Post) -> None:
    query = 'mutation { mailboxMessages_send(mailbox: "billing/graphql", payload: {text: "hi"}, id: "1") { id } }'
    assert post(mesh.url, "shop", "graphql", {"query": query}) == (200, {"data": {"mailboxMessages_send": {"id": "1"}}}), "GraphQL"


async def by_nats(mesh: Post) -> None:
    client = await nats.connect(f"nats://127.0.0.1:{mesh.a.ports['nats']}", token=TOKENS["billing"])

    async def ask(method: str, **arguments: Any) -> Any:
        return json.loads((await client.request(f"mailbox.Messages.{method}", json.dumps(arguments).encode(), timeout=PATIENCE)).data)

    for mailbox in (f"billing/nats-{number}" for number in range(10)):
        await ask("send", mailbox=mailbox, payload=TEXT)
        (got,) = await ask("fetch", mailbox=mailbox, wait_ms=1000)
        assert (got["sender"], got["payload"], await ask("ack", lease=got["lease"])) == ("client/billing", TEXT, None), "by NATS"
    assert (await ask("ack", lease=got["lease"]))["kind"] == "lease_lost", "a second ack"
    await client.close()


def test_by_nats(mesh: Post) -> None:
    asyncio.run(by_nats(mesh))


def receive(mesh: Post, mailbox: str, *flags: str) -> subprocess.Popen[bytes]:
    return mesh.start("receive", *mesh.command("mailbox", "receive", mailbox, "--as", "billing", *flags), stdout=subprocess.PIPE)


def attempts(mesh: Post, mailbox: str) -> list[int]:
    return [message["attempts"] for message in mesh.peek(mailbox)]


def test_exit_codes(mesh: Post) -> None:
    odd = "$(touch injected); 'ü\0"
    for code in ("0", "65", "1"):
        for mailbox in ("billing/codes", "billing/missing"):
            mesh.call("shop", "Send", mailbox=mailbox, payload={"text": code}, id=code + odd)
    assert receive(mesh, "billing/missing", "--exec", "./missing").wait(PATIENCE) == 2, "a missing command"
    assert attempts(mesh, "billing/missing") == [1, 0, 0], "attempts after it"
    # The first command outlasts its lease.
    command = 'code=$(cat); echo "$MESSAGE_ID $MESSAGE_SENDER $MESSAGE_ATTEMPTS ${MESSAGE_KEY-none}"; [ $code != 0 ] || sleep 2; exit $code'
    output, _ = receive(mesh, "billing/codes", "--exec", command, "--count", "4", "--prefetch", "3", "--lease", "1500ms").communicate(timeout=PATIENCE)
    expected = [f"{code}{odd[:-1]}\ufffd client/shop {attempt} none" for code, attempt in [(0, 1), (65, 1), (1, 1), (1, 2)]]
    assert output.decode().splitlines() == expected, "what the commands saw"
    assert [[message["payload"]["text"] for message in mesh.peek(name)] for name in ("billing/codes", "billing/codes.dead")] == [["1"], ["65"]], "what is left"
    assert not os.path.exists(f"{mesh.folder}/injected")


def test_signals(mesh: Post) -> None:
    """Idle workers share the jobs, and release them when they are signalled to stop."""
    for _ in range(4):
        mesh.call("shop", "Send", mailbox="billing/slow", payload={"text": "x" * 100_000})
    workers = [receive(mesh, "billing/slow", "--exec", "echo began; sleep 100; echo ended") for _ in range(3)]
    for worker in workers:
        assert worker.stdout and worker.stdout.readline() == b"began\n"
    assert attempts(mesh, "billing/slow") == [1, 1, 1, 0], "attempts at work"
    for worker in workers:
        worker.terminate()
    # The output closes only once `sleep` has exited too.
    assert [(worker.communicate(timeout=PATIENCE)[0], worker.returncode) for worker in workers] == [(b"", 143)] * 3, "the workers"
    assert attempts(mesh, "billing/slow") == [0] * 4, "attempts after SIGTERM"
    printer = receive(mesh, "billing/slow")
    assert printer.stdout and printer.stdout.readline()
    # The second message is partly written, and does not fit in the pipe.
    assert printer.stdout.read(1)
    printer.send_signal(signal.SIGINT)
    assert (printer.wait(PATIENCE), attempts(mesh, "billing/slow")) == (130, [0] * 3), "Ctrl-C"


def test_one_trace(mesh: Post, receiver: Receiver) -> None:
    trace, caller = "0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331"
    for mailbox in ("billing/http", "billing/exec"):
        mesh.ask_at(mesh.a, "mailbox", "set", mailbox, "--as", "billing", "--topic", "orders.>")
    subscribe = request(mesh.url, "billing", "topics.Topics/Subscribe", {"request": {"filter": "orders.*"}})
    with urllib.request.urlopen(subscribe, timeout=PATIENCE) as stream:
        assert "subscribed" in json.loads(stream.readline())["item"]
        published = post(mesh.url, "shop", "topics.Topics/Publish", {"topic": "orders.eu", "payload": TEXT}, traceparent=f"00-{trace}-{caller}-01")
        assert published[1]["subscribers"] == 3, "the publication"
        message = json.loads(stream.readline())["item"]["message"]
    created = message["headers"][0]["value"]
    assert (message["payload"], message["headers"][0]["name"]) == (TEXT, "traceparent"), "the subscriber"
    output, _ = receive(mesh, "billing/exec", "--count", "1", "--exec", 'echo "$TRACEPARENT"').communicate(timeout=PATIENCE)
    assert output.decode().strip() == created, "TRACEPARENT"
    (got,) = mesh.call("billing", "Fetch", mailbox="billing/http", wait_ms=5000)
    post(mesh.url, "billing", "mailbox.Messages/Send", {"mailbox": "billing/next", "payload": TEXT}, traceparent=got["traceparent"])
    post(mesh.url, "billing", "mailbox.Messages/Ack", {"lease": got["lease"]}, traceparent=got["traceparent"])
    spans: dict[str, Span] = {}

    def above(span: Span) -> list[str]:
        """Returns the messaging ancestors of this span, and the id at which the known spans end."""
        parent = spans.get(span.parent_span_id.hex())
        return [parent.name] * ("messaging.system" in attributes(parent)) + above(parent) if parent else [span.parent_span_id.hex()]

    def found() -> list[tuple[object, ...]]:
        spans.update((span.span_id.hex(), span) for _, _, span in receiver.traces.take() if span.trace_id.hex() == trace)
        return sorted(
            (span.name, span.kind, about["messaging.operation.type"], above(span), [link.span_id.hex() for link in span.links][:1])
            for span in spans.values()
            if (about := attributes(span)).get("messaging.system") == "qmesh"
            and span.name == f"{about['messaging.operation.name']} {about['messaging.destination.name']}"
        )

    link, publish, fetch = [created.split("-")[2]], "publish orders.eu", "fetch billing/http"
    expected = [
        ("ack billing/http", Span.SPAN_KIND_CLIENT, "settle", [fetch, publish, caller], []),
        (fetch, Span.SPAN_KIND_CLIENT, "receive", [publish, caller], link),
        (publish, Span.SPAN_KIND_PRODUCER, "send", [caller], []),
        *[("receive orders.eu", Span.SPAN_KIND_CLIENT, "receive", [publish, caller], link)] * 3,
        ("send billing/next", Span.SPAN_KIND_PRODUCER, "send", [fetch, publish, caller], []),
    ]
    try:
        wait("the spans", lambda: found() == expected)
    finally:
        assert found() == expected, "the spans"
