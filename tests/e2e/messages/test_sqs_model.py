"""A mailbox delivers the same messages as an SQS queue, and dead-letters the same messages.

The Python package moto serves SQS on the loopback interface, and boto3 calls it.

Each seed is a random script of the operations that both support: send, delay, fetch, ack, fail, dead letters and purge. SQS does not
guarantee order, so a fetch takes all messages that are ready. A receiver may hold a message across many steps.
"""

import json
import random
import sys
from collections import Counter
from dataclasses import dataclass, field
from typing import Any

import boto3
import pytest
from botocore.config import Config

from e2e.messages.nodes import Broker, BrokerMesh

ATTEMPTS = 3
STEPS = 40
SEEDS = 3
# Longer than any script takes, so no lease expires and no delayed message becomes ready.
LONG_SECONDS = 900


@dataclass
class Delivery:
    attempt: int
    lease: Any


@dataclass
class Outcome:
    """The results of a script. Messages are identified by their payloads."""

    # For each fetch, its messages with the number of their attempt.
    fetches: list[list[tuple[str, int]]] = field(default_factory=list)
    acknowledged: set[str] = field(default_factory=set)
    dead: list[str] = field(default_factory=list)
    # The number of messages left at the end, which are the delayed ones.
    left: int = 0


class Queue:
    """An SQS queue, with a dead-letter queue."""

    def __init__(self, port: int, name: str) -> None:
        keys = boto3.Session(aws_access_key_id="dummy", aws_secret_access_key="dummy", region_name="us-east-1")
        self.sqs = keys.client("sqs", endpoint_url=f"http://127.0.0.1:{port}", config=Config(proxies={}))
        self.dead_url = self.sqs.create_queue(QueueName=f"{name}-dead")["QueueUrl"]
        target = self.sqs.get_queue_attributes(QueueUrl=self.dead_url, AttributeNames=["QueueArn"])["Attributes"]["QueueArn"]
        policy = json.dumps({"deadLetterTargetArn": target, "maxReceiveCount": ATTEMPTS})
        self.url = self.sqs.create_queue(QueueName=name, Attributes={"RedrivePolicy": policy})["QueueUrl"]

    def send(self, text: str, delay_seconds: int) -> None:
        self.sqs.send_message(QueueUrl=self.url, MessageBody=text, DelaySeconds=delay_seconds)

    def fetch(self) -> list[tuple[str, Delivery]]:
        return self.take_all(self.url)

    def settle(self, deliveries: list[Delivery], acks: list[bool]) -> None:
        for delivery, is_ack in zip(deliveries, acks, strict=True):
            if is_ack:
                self.sqs.delete_message(QueueUrl=self.url, ReceiptHandle=delivery.lease)
            else:
                self.sqs.change_message_visibility(QueueUrl=self.url, ReceiptHandle=delivery.lease, VisibilityTimeout=0)

    def purge(self) -> None:
        self.sqs.purge_queue(QueueUrl=self.url)

    def dead(self) -> list[str]:
        return [text for text, _ in self.take_all(self.dead_url)]

    def left(self) -> int:
        numbers = self.sqs.get_queue_attributes(QueueUrl=self.url, AttributeNames=["All"])["Attributes"]
        return sum(int(number) for name, number in numbers.items() if name.startswith("ApproximateNumberOfMessages"))

    def take_all(self, url: str) -> list[tuple[str, Delivery]]:
        taken = []
        while batch := self.sqs.receive_message(
            QueueUrl=url, MaxNumberOfMessages=10, VisibilityTimeout=LONG_SECONDS, MessageSystemAttributeNames=["ApproximateReceiveCount"]
        ).get("Messages"):
            taken += [(one["Body"], Delivery(int(one["Attributes"]["ApproximateReceiveCount"]), one["ReceiptHandle"])) for one in batch]
        return taken


class Mailbox:
    """A mailbox used through the CLI. `qmesh mailbox fetch` releases its own leases, so fetches use plain calls instead."""

    def __init__(self, mesh: BrokerMesh, node: Broker, name: str) -> None:
        self.mesh, self.node, self.name = mesh, node, f"cli/{name}"

    def call(self, method: str, **arguments: object) -> list[Any]:
        return self.mesh.ask_at(self.node, "call", f"mailbox.Mailbox/{method}", json.dumps(arguments))

    def send(self, text: str, delay_seconds: int) -> None:
        self.mesh.ask_at(self.node, "mailbox", "send", self.name, text, "--delay", f"{delay_seconds}s")

    def fetch(self) -> list[tuple[str, Delivery]]:
        request = {"mailbox": self.name, "prefetch": STEPS, "lease_ms": LONG_SECONDS * 1000}
        parts = self.call("fetch", request=request, receiver=random.getrandbits(53), wait_ms=0)
        leased = [part["message"] for part in parts]
        return [(bytes(one["envelope"]["message"]["payload"]).decode(), Delivery(one["envelope"]["attempts"], one["lease"])) for one in leased]

    def settle(self, deliveries: list[Delivery], acks: list[bool]) -> None:
        settlements = [{"lease": one.lease, "ending": "ack" if is_ack else {"fail": "by the script"}} for one, is_ack in zip(deliveries, acks, strict=True)]
        assert self.call("settle", mailbox=self.name, settlements=settlements) == [[True] * len(acks)], "the leases are valid"

    def purge(self) -> None:
        self.mesh.ask_at(self.node, "mailbox", "purge", self.name)

    def dead(self) -> list[str]:
        return [shown["payload"]["text"] for shown in self.mesh.ask_at(self.node, "mailbox", "dead", self.name)]

    def left(self) -> int:
        return len(self.mesh.ask_at(self.node, "mailbox", "peek", self.name))


def play(seed: int, queue: Queue | Mailbox) -> Outcome:
    rng, outcome = random.Random(seed), Outcome()
    held: dict[str, Delivery] = {}

    def fetch() -> None:
        batch = queue.fetch()
        outcome.fetches.append(sorted((text, delivery.attempt) for text, delivery in batch))
        held.update(batch)

    def settle(share: float) -> None:
        texts = [text for text in sorted(held) if rng.random() < share]
        acks = [rng.random() < 0.25 for _ in texts]
        if texts:
            queue.settle([held.pop(text) for text in texts], acks)
        outcome.acknowledged.update(text for text, is_ack in zip(texts, acks, strict=True) if is_ack)

    # SQS allows one purge in a minute.
    purge_at = rng.randrange(STEPS // 4, STEPS * 3 // 4)
    for step in range(STEPS):
        roll = rng.random()
        if step == purge_at:
            # SQS dead-letters a message at the fetch after its last attempt; a mailbox does so when that attempt fails.
            fetch()
            queue.send("purged", 0)
            queue.purge()
            held.clear()
        elif roll < 0.45:
            queue.send(f"message {step}", LONG_SECONDS if roll < 0.07 else 0)
        elif roll < 0.75:
            fetch()
        else:
            settle(0.7)
    # Each round uses up one attempt of every message.
    for _ in range(ATTEMPTS + 1):
        settle(1)
        fetch()
    outcome.dead, outcome.left = sorted(queue.dead()), queue.left()
    return outcome


def test_a_mailbox_agrees_with_sqs(mesh: BrokerMesh, seeds: range, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    mesh.environment["AWS_EC2_METADATA_DISABLED"] = "true"
    seen: Counter[str] = Counter()
    node = mesh.serve("mailbox", "serve", "--attempts", str(ATTEMPTS), "--first-pause", "0s")
    port = mesh.reference("moto", sys.executable, "-m", "moto.server", "--host", "127.0.0.1", "--port")
    for seed in seeds:
        expected, found = play(seed, Queue(port, f"seed-{seed}")), play(seed, Mailbox(mesh, node, f"seed-{seed}"))
        for part in ("fetches", "acknowledged", "dead", "left"):
            assert getattr(found, part) == getattr(expected, part), f"seed {seed}: {part}"
        seen.update(deliveries=sum(map(len, found.fetches)), acknowledged=len(found.acknowledged), dead=len(found.dead), delayed=found.left)
    assert seen["acknowledged"] > 0 and seen["dead"] > 0, f"the scripts have acknowledged messages and dead ones: {seen}"
    print("a mailbox and SQS agree:", dict(seen))
