"""Mailboxes, topics and maps."""

import asyncio
from dataclasses import dataclass
from datetime import UTC, datetime

import pytest
import qmesh

pytestmark = pytest.mark.usefixtures("node")


@dataclass
class Visit:
    at: datetime
    pages: dict[int, str]


VISIT = Visit(datetime.now(UTC), {1: "home"})


async def test_a_message_keeps_its_fields_and_is_stored_once() -> None:
    received: asyncio.Queue[qmesh.Message] = asyncio.Queue()

    @qmesh.service("test.Visits")
    class Visits:
        async def count(self) -> int:
            return received.qsize()

        @qmesh.mailbox("visits")
        async def take(self, message: qmesh.Message) -> None:
            await received.put(message)

    assert await qmesh.send("visits", VISIT, id="1", key="ada", headers={"a": "b"}, ttl=600) == qmesh.Receipt("1", is_repeat=False)
    assert (await qmesh.send("visits", VISIT, id="1")).is_repeat
    async with qmesh.serve(Visits()):
        message = await received.get()
    assert (message.json(Visit), message.key, message.headers, message.content_type) == (VISIT, "ada", {"a": "b"}, "application/json")
    assert (message.mailbox, message.id, message.sender) == ("visits", "1", "node/test")


async def test_an_exception_retries_and_a_declared_error_makes_a_dead_letter() -> None:
    attempts: list[int] = []
    dead: asyncio.Queue[bytes] = asyncio.Queue()

    @qmesh.mailbox("jobs")
    async def work(message: qmesh.Message) -> None:
        attempts.append(message.attempts)
        raise OSError if len(attempts) == 1 else qmesh.Error(qmesh.Code.INVALID_ARGUMENT, "never")

    @qmesh.mailbox("jobs.dead")
    async def bury(message: qmesh.Message) -> None:
        await dead.put(message.payload)

    async with qmesh.serve(work, bury):
        await qmesh.send("jobs", b"\xff")
        assert await dead.get() == b"\xff"
    assert attempts == [attempts[0], attempts[0] + 1]


async def test_subscribers_get_matching_messages_in_order_and_a_group_shares_them() -> None:
    seen: asyncio.Queue[qmesh.Publication] = asyncio.Queue()
    shared: asyncio.Queue[str] = asyncio.Queue()

    @qmesh.topic("news.*")
    async def read(publication: qmesh.Publication) -> None:
        await seen.put(publication)

    @qmesh.topic("news.>", group="archive")
    async def archive(publication: qmesh.Publication) -> None:
        await shared.put(publication.text)

    async with qmesh.serve(read, archive, archive):
        await qmesh.publish("weather", "rain")
        for text in "abc":
            await qmesh.publish("news.eu", text, headers={"n": text})
        publications = [await seen.get() for _ in "abc"]
        assert [(each.topic, each.text, each.headers) for each in publications] == [("news.eu", text, {"n": text}) for text in "abc"]
        assert sorted([await shared.get() for _ in "abc"]) == list("abc")
    assert shared.empty()


async def test_a_map_is_written_read_and_watched() -> None:
    visits = qmesh.Map("visits", Visit)
    revision = await visits.set("ada", VISIT, if_revision=0)
    assert (await visits.entry("ada"), await visits.get("bo")) == (qmesh.Entry("ada", VISIT, revision, None), None)
    with pytest.raises(qmesh.ServiceError) as raised:
        await visits.set("ada", VISIT, if_revision=0)
    assert raised.value.code == qmesh.Code.ABORTED
    changes = visits.watch()
    assert [(change.kind, change.value) for change in [await anext(changes) for _ in range(3)]] == [("reset", None), ("put", VISIT), ("current", None)]
    assert [await visits.delete("ada"), await visits.delete("ada")] == [True, False]
    assert (await anext(changes)).kind == "delete"
    await changes.aclose()
    with pytest.raises(TypeError, match="no bytes"):
        await qmesh.Map("raw").set("a", b"")


def test_a_function_has_one_source() -> None:
    with pytest.raises(qmesh.DefinitionError, match="already consumes 'orders'"):

        @qmesh.topic("news")
        @qmesh.mailbox("orders")
        async def handle(message: object) -> None: ...
