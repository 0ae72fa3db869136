"""The load. Each workload records the effects that the mesh has confirmed, and those that it then finds."""

import json
import time
from collections.abc import Iterator
from typing import Any

from pycrdt import Doc, Text, create_sync_message, create_update_message, handle_sync_message
from websockets.sync.client import ClientConnection, connect

from e2e.soak.client import REPEAT_SECONDS, Client
from e2e.soak.cluster import FORWARDED_PORT, GATEWAY_PORT
from e2e.support.hosts import wait

KEYS = 4


class Workload(Client):
    """Runs once on each of its hosts, so that both sides of a partition write to the same keys."""

    hosts = "ac"
    interval = 1.0

    def step(self, number: int, id: str) -> None:
        raise NotImplementedError

    def receive(self) -> None:
        """Runs again and again beside the steps, on host `c`."""
        time.sleep(60)

    def audit(self) -> None:
        """Records the stored effects, after the last step."""


class Calls(Workload):
    interval = 0.3

    def step(self, number: int, id: str) -> None:
        self.compare(id, self.call("echo.Echo/Say", text=id))
        for _ in range(2):  # The judge of a canary needs five calls a second to each version.
            self.call("clock.Clock/Now")


class Streams(Workload):
    interval = 2

    def step(self, number: int, id: str) -> None:
        texts = [f"{id}.{item}".ljust(2000) for item in range(10)]

        def upload() -> Iterator[bytes]:
            for text in texts:
                yield f'"{text}"\n'.encode()
                time.sleep(0.15)

        echoed = list(self.stream("echo.Echo/Repeat", upload()))
        self.compare(id, id if echoed == texts else " ".join(map(str.strip, echoed)))


class Entities(Workload):
    """A lost increment makes a counter confirm a value twice, and a doubled one makes it skip a value."""

    def add(self, key: str, id: str) -> int:
        return int(self.repeat("test.Counter/Add", key, id))

    def step(self, number: int, id: str) -> None:
        self.record("confirmed", f"{number % KEYS}={self.add(str(number % KEYS), id)}")

    def audit(self) -> None:
        for key in range(KEYS if self.host == "a" else 0):
            for value in range(1, self.add(str(key), "audit")):
                self.record("effect", f"{key}={value}")


class Maps(Entities):
    """The released nodes store these counters in the table that has the triggers of the workflows' index."""

    def add(self, key: str, id: str) -> int:
        return int(self.repeat("replica.Maps/Add", "", id, name=f"map-{key}", key="count", amount=1)["value"])


class Workflows(Workload):
    """Each order has its own quantity, so a lost or doubled step or compensation shows in the balances."""

    interval = 4
    opening_cents, piece_cents, sold = 10**9, 7, 0

    def step(self, number: int, id: str) -> None:
        if number == 1:
            for account in (self.host, "shop"):
                self.repeat("bank.Account/Deposit", account, "open", cents=self.opening_cents)
        is_approved, is_undeliverable = number % 3 != 0, number % 5 == 0
        self.repeat("test.Order/Start", id, input={"customer": self.host, "article": self.host, "pieces": number, "is_undeliverable": is_undeliverable})
        self.repeat("test.Order/Signal", id, "approval", name="approval", value=is_approved)
        expected = "completed" if is_approved and not is_undeliverable else "failed"
        self.sold += number * (expected == "completed")
        wait(f"the run {id} ends", lambda: self.repeat("test.Order/Status", id)["status"] in ("completed", "failed"), seconds=REPEAT_SECONDS)
        self.compare(f"{id} {expected}", f"{id} {self.repeat('test.Order/Status', id)['status']}")

    def audit(self) -> None:
        pieces = {key: int(self.repeat("test.Stock/Pieces", key)) for key in (*self.hosts, "shipped")}
        cents = {key: int(self.repeat("bank.Account/Statement", key)["cents"]) - self.opening_cents for key in (*self.hosts, "shop")}
        assert (pieces[self.host], cents[self.host]) == (-self.sold, -self.sold * self.piece_cents), f"{self.host} has bought {self.sold}: {pieces}, {cents}"
        assert sum(pieces.values()) == sum(cents.values()) == 0, f"the books do not balance: {pieces}, {cents}"


class Mailboxes(Workload):
    """A message may come again only after an acknowledgement that has failed."""

    def __init__(self, workload: str, host: str) -> None:
        super().__init__(workload, host)
        self.unacknowledged: set[str] = set()

    def step(self, number: int, id: str) -> None:
        self.repeat("mailbox.Messages/Send", mailbox=f"box-{number % KEYS}", id=id, payload={"text": id})
        self.record("confirmed", id)

    def receive(self) -> None:
        for key in range(KEYS):
            time.sleep(0.5)
            for message in self.call("mailbox.Messages/Fetch", mailbox=f"box-{key}", max=8):
                if (id := message["payload"]["text"]) not in self.unacknowledged:
                    self.record("effect", id)
                self.unacknowledged.add(id)
                self.call("mailbox.Messages/Ack", lease=message["lease"])
                self.unacknowledged.remove(id)


class Workers(Workload):
    """Messages with one key reach the Python entity in order."""

    def step(self, number: int, id: str) -> None:
        self.repeat("mailbox.Messages/Send", mailbox="work", id=id, key=self.host, payload={"text": str(number)})
        self.record("confirmed", id)
        if number % 30 == 0:
            wait(f"a worker books {id}", lambda: str(number) in self.repeat("soak.Tally/Booked", self.host), seconds=REPEAT_SECONDS)

    def audit(self) -> None:
        booked = [int(number) for number in self.repeat("soak.Tally/Booked", self.host)]
        for number in booked:
            self.record("effect", f"{self.host}{number}")
        assert booked == sorted(booked), f"the messages of {self.host} are out of order"


class Topics(Workload):
    """Delivery is at-most-once, but the subscriber must learn of each gap."""

    def step(self, number: int, id: str) -> None:
        with self.attempt(id):
            if int(self.call("topics.Topics/Publish", topic=f"soak.{self.host}", payload={"text": id})["nodes"]):
                self.record("confirmed", id)
            else:
                self.record("failure", f"{self.host}: {id} has found no subscriber")

    def receive(self) -> None:
        for event in self.stream("topics.Topics/Subscribe", json.dumps({"request": {"filter": "soak.*"}})):
            if "message" in event:
                self.record("effect", event["message"]["payload"]["text"])
            else:
                self.record("gap", event)


class Documents(Workload):
    """Each host replaces its own text in one document. An edit is confirmed when a second editor gets it.

    That editor starts empty, and reads the last edit first: a writer that synchronizes would repair a loss.
    """

    interval = 3

    def __init__(self, workload: str, host: str) -> None:
        super().__init__(workload, host)
        self.document: Doc[Any] = Doc()
        self.is_unread = False

    def step(self, number: int, id: str) -> None:
        copy: Doc[Any] = Doc()
        with self.open() as reader, self.open() as writer:
            self.read(reader, copy)
            text = self.document.get(self.host, type=Text)
            text.clear()
            text.insert(0, id.ljust(2000))  # At this size, the owner compacts its log every minute.
            self.synchronize(writer, self.document)
            writer.send(create_update_message(self.document.get_update(copy.get_state())))
            while str(copy.get(self.host, type=Text)).strip() != id:
                self.handle(reader, copy)
            self.record("confirmed", id)
            self.is_unread = True

    def audit(self) -> None:
        with self.open() as reader:
            self.read(reader, Doc())

    def open(self) -> ClientConnection:
        return connect(f"ws://127.0.0.1:{GATEWAY_PORT}/qmesh/yjs/notes", proxy=None)

    def read(self, socket: ClientConnection, copy: Doc[Any]) -> None:
        self.synchronize(socket, copy)
        if self.is_unread:
            self.record("effect", str(copy.get(self.host, type=Text)).strip())
        self.is_unread = False

    def synchronize(self, socket: ClientConnection, document: Doc[Any]) -> None:
        socket.send(create_sync_message(document))
        while not self.handle(socket, document):
            pass

    def handle(self, socket: ClientConnection, document: Doc[Any]) -> bool:
        """Handles one message. Returns whether it was the second step of the Yjs sync protocol."""
        message = socket.recv(timeout=15, decode=False)
        if message[0] == 0 and (reply := handle_sync_message(message[1:], document)):
            socket.send(reply)
        return message[:2] == b"\0\1"


class Http(Workload):
    hosts, interval = "a", 0.4

    def step(self, number: int, id: str) -> None:
        with self.attempt(id), self.post("", json.dumps(id), {}, FORWARDED_PORT):
            self.record("confirmed", id)


WORKLOADS = {kind.__name__.lower(): kind for kind in (Calls, Streams, Entities, Maps, Workflows, Mailboxes, Workers, Topics, Documents, Http)}
