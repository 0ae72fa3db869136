#!/usr/bin/env python3
"""Mailboxes and topics by HTTP, GraphQL, NATS and `receive --exec`, and one trace through them as OTLP exports it.

    languages.py QMESH

It needs the packages `nats-py`, `grpcio` and `opentelemetry-proto`.
"""

import asyncio
import json
import os
import signal
import subprocess
import sys
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import grpc
import nats
from opentelemetry.proto.collector.trace.v1.trace_service_pb2_grpc import add_TraceServiceServicer_to_server
from opentelemetry.proto.trace.v1.trace_pb2 import Span

sys.path.insert(0, str(Path(__file__).parents[1] / "telemetry"))
from nodes import PATIENCE, agree, stage, wait
from otlp import Traces, attributes
from post import TOKENS, Post, post, request

TEXT = {"text": "ein Stück"}


def by_http(here: Post) -> None:
    message = {"id": "7", "key": "k", "content_type": "a/b", "headers": {"a": "ü"}, "payload": {"base64": "AP8="}}
    sent = [here.call("shop", "Send", mailbox="billing", **message) for _ in range(2)]
    agree("receipts", sent, [{"id": "7", "is_repeat": False}, {"id": "7", "is_repeat": True}])
    for ending, attempts in [("Release", 1), ("Fail", 1), ("Reject", 2)]:
        (got,) = here.call("billing", "Fetch", mailbox="billing", wait_ms=5000)
        expected = {**message, "sender": "client/shop", "attempts": attempts, "traceparent": None}
        agree(f"before {ending}", {name: got[name] for name in expected}, expected)
        here.call("billing", "Extend", lease=got["lease"])
        here.call("billing", ending, lease=got["lease"], **({} if ending == "Release" else {"reason": "no"}))
    (dead,) = here.call("billing", "Fetch", mailbox="billing.dead")
    agree("the dead letter", dead["dead"], "rejected: no")
    here.call("billing", "Ack", lease=dead["lease"])
    for _ in range(20):
        here.call("shop", "Send", mailbox="billing/full", payload=TEXT)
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
        found, problem = post(here.url, "shop", path, arguments)
        agree(f"{path}: {problem}", (found, text in problem["detail"]), (status, True))
    status, problem = post(here.gateway("stranger"), "shop", "mailbox.Messages/Fetch", {"mailbox": "shop"})
    agree(f"another gateway: {problem}", (status, "--trust-gateway node/stranger" in problem["detail"]), (403, True))


def by_graphql(here: Post) -> None:
    query = 'mutation { mailboxMessages_send(mailbox: "billing/graphql", payload: {text: "hi"}, id: "1") { id } }'
    agree("GraphQL", post(here.url, "shop", "graphql", {"query": query}), (200, {"data": {"mailboxMessages_send": {"id": "1"}}}))


async def by_nats(here: Post) -> None:
    client = await nats.connect(f"nats://127.0.0.1:{here.a.ports['nats']}", token=TOKENS["billing"])

    async def ask(method: str, **arguments: Any) -> Any:
        return json.loads((await client.request(f"mailbox.Messages.{method}", json.dumps(arguments).encode(), timeout=PATIENCE)).data)

    for mailbox in (f"billing/nats-{number}" for number in range(10)):
        await ask("send", mailbox=mailbox, payload=TEXT)
        (got,) = await ask("fetch", mailbox=mailbox, wait_ms=1000)
        agree("by NATS", (got["sender"], got["payload"], await ask("ack", lease=got["lease"])), ("client/billing", TEXT, None))
    agree("a second ack", (await ask("ack", lease=got["lease"]))["kind"], "lease_lost")
    await client.close()


def receive(here: Post, mailbox: str, *flags: str) -> subprocess.Popen[bytes]:
    return here.start("receive", *here.command("mailbox", "receive", mailbox, "--as", "billing", *flags))


def attempts(here: Post, mailbox: str) -> list[int]:
    return [message["attempts"] for message in here.peek(mailbox)]


def exit_codes(here: Post) -> None:
    odd = "$(touch injected); 'ü\0"
    for code in ("0", "65", "1"):
        for mailbox in ("billing/codes", "billing/missing"):
            here.call("shop", "Send", mailbox=mailbox, payload={"text": code}, id=code + odd)
    agree("a missing command", receive(here, "billing/missing", "--exec", "./missing").wait(PATIENCE), 2)
    agree("attempts after it", attempts(here, "billing/missing"), [1, 0, 0])
    # The first command outlasts its lease.
    command = 'code=$(cat); echo "$MESSAGE_ID $MESSAGE_SENDER $MESSAGE_ATTEMPTS ${MESSAGE_KEY-none}"; [ $code != 0 ] || sleep 2; exit $code'
    output, _ = receive(here, "billing/codes", "--exec", command, "--count", "4", "--prefetch", "3", "--lease", "1500ms").communicate(timeout=PATIENCE)
    expected = [f"{code}{odd[:-1]}\ufffd client/shop {attempt} none" for code, attempt in [(0, 1), (65, 1), (1, 1), (1, 2)]]
    agree("what the commands saw", output.decode().splitlines(), expected)
    agree("what is left", [[message["payload"]["text"] for message in here.peek(name)] for name in ("billing/codes", "billing/codes.dead")], [["1"], ["65"]])
    assert not os.path.exists(f"{here.folder}/injected")


def signals(here: Post) -> None:
    """Idle workers share the jobs, and release them when they are signalled to stop."""
    for _ in range(4):
        here.call("shop", "Send", mailbox="billing/slow", payload={"text": "x" * 100_000})
    workers = [receive(here, "billing/slow", "--exec", "echo began; sleep 100; echo ended") for _ in range(3)]
    for worker in workers:
        assert worker.stdout and worker.stdout.readline() == b"began\n"
    agree("attempts at work", attempts(here, "billing/slow"), [1, 1, 1, 0])
    for worker in workers:
        worker.terminate()
    # The output closes only once `sleep` has exited too.
    agree("the workers", [(worker.communicate(timeout=PATIENCE)[0], worker.returncode) for worker in workers], [(b"", 143)] * 3)
    agree("attempts after SIGTERM", attempts(here, "billing/slow"), [0] * 4)
    printer = receive(here, "billing/slow")
    assert printer.stdout and printer.stdout.readline()
    # The second message is partly written, and does not fit in the pipe.
    assert printer.stdout.read(1)
    printer.send_signal(signal.SIGINT)
    agree("Ctrl-C", (printer.wait(PATIENCE), attempts(here, "billing/slow")), (130, [0] * 3))


def one_trace(here: Post, traces: Traces) -> None:
    trace, caller = "0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331"
    for mailbox in ("billing/http", "billing/exec"):
        here.ask(here.a, "mailbox", "set", mailbox, "--as", "billing", "--topic", "orders.>")
    subscribe = request(here.url, "billing", "topics.Topics/Subscribe", {"request": {"filter": "orders.*"}})
    with urllib.request.urlopen(subscribe, timeout=PATIENCE) as stream:
        assert "subscribed" in json.loads(stream.readline())["item"]
        published = post(here.url, "shop", "topics.Topics/Publish", {"topic": "orders.eu", "payload": TEXT}, traceparent=f"00-{trace}-{caller}-01")
        agree("the publication", published[1]["subscribers"], 3)
        message = json.loads(stream.readline())["item"]["message"]
    created = message["headers"][0]["value"]
    agree("the subscriber", (message["payload"], message["headers"][0]["name"]), (TEXT, "traceparent"))
    output, _ = receive(here, "billing/exec", "--count", "1", "--exec", 'echo "$TRACEPARENT"').communicate(timeout=PATIENCE)
    agree("TRACEPARENT", output.decode().strip(), created)
    (got,) = here.call("billing", "Fetch", mailbox="billing/http", wait_ms=5000)
    post(here.url, "billing", "mailbox.Messages/Send", {"mailbox": "billing/next", "payload": TEXT}, traceparent=got["traceparent"])
    post(here.url, "billing", "mailbox.Messages/Ack", {"lease": got["lease"]}, traceparent=got["traceparent"])
    spans: dict[str, Span] = {}

    def above(span: Span) -> list[str]:
        """Returns the messaging ancestors of this span, and the id at which the known spans end."""
        parent = spans.get(span.parent_span_id.hex())
        return [parent.name] * ("messaging.system" in attributes(parent)) + above(parent) if parent else [span.parent_span_id.hex()]

    def found() -> list[tuple[object, ...]]:
        spans.update((span.span_id.hex(), span) for _, _, span in traces.take() if span.trace_id.hex() == trace)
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
        agree("the spans", found(), expected)


def main() -> None:
    receiver, traces = grpc.server(ThreadPoolExecutor(4)), Traces()
    add_TraceServiceServicer_to_server(traces, receiver)
    endpoint = f"http://127.0.0.1:{receiver.add_insecure_port('127.0.0.1:0')}"
    receiver.start()
    # Only the traces of callers are sampled.
    os.environ |= {"OTEL_EXPORTER_OTLP_TRACES_ENDPOINT": endpoint, "OTEL_TRACES_SAMPLER": "parentbased_always_off", "OTEL_BSP_SCHEDULE_DELAY": "100"}
    with stage(Post) as here:
        here.open("--first-pause", "10ms", "--messages-max", "40")
        by_http(here)
        by_graphql(here)
        asyncio.run(by_nats(here))
        exit_codes(here)
        signals(here)
        one_trace(here, traces)
    receiver.stop(None)
    print("languages: HTTP, GraphQL, NATS and --exec work, and one trace runs through a topic and a mailbox")


main()
