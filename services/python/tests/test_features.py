"""Indexes, warm-ups, the data of errors, and messages in commits."""

import asyncio
import os
import signal
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Any, Literal

import pytest
import qmesh
from qmesh import Code, _indexes
from qmesh.testing import TemporaryNode
from support import eventually


@dataclass
class Overdrawn:
    missing: Decimal
    kind: Literal["overdrawn"] = "overdrawn"


@dataclass
class Frozen:
    kind: Literal["frozen"] = "frozen"


@qmesh.entity("test.Account")
@dataclass
class Account:
    tries: int = 0

    @qmesh.raises(Overdrawn | Frozen)
    async def withdraw(self, is_frozen: bool) -> None:
        self.tries += 1
        raise qmesh.Error(Code.ABORTED, "no", data=Frozen() if is_frozen else Overdrawn(Decimal("0.10")))

    async def forget(self) -> None:
        self.tries += 1
        raise qmesh.Error(Code.ABORTED, "no", data=Frozen())

    async def subclass(self) -> None:
        error = qmesh.Error(Code.ABORTED, "no")
        error.data = object()
        raise error

    async def notify(self, text: str, crashes: bool) -> None:
        qmesh.send_after_commit("notices", {"text": text}, key="k", headers={"a": "b"})
        assert not crashes

    @qmesh.reads
    async def count(self) -> int:
        return self.tries


async def test_an_error_carries_its_declared_data(node: TemporaryNode) -> None:
    account = qmesh.client(Account, key="errors")
    async with qmesh.serve(Account):
        for call, data in [
            (account.withdraw(False), Overdrawn(Decimal("0.10"))),
            (account.withdraw(True), Frozen()),
            (qmesh.client("test.Account", key="errors").withdraw(is_frozen=True), {"kind": "frozen"}),
            (account.subclass(), None),
        ]:
            with pytest.raises(qmesh.ServiceError) as raised:
                await call
            assert (raised.value.code, raised.value.message, raised.value.data) == (Code.ABORTED, "no", data)
        with pytest.raises(qmesh.Failure, match=r"add @qmesh.raises\(Frozen\)"):
            await account.forget()
        assert await account.count() == 3


async def test_only_a_stored_turn_sends_its_message(node: TemporaryNode) -> None:
    received: asyncio.Queue[qmesh.Message] = asyncio.Queue()

    @qmesh.mailbox("notices")
    async def take(message: qmesh.Message) -> None:
        await received.put(message)

    account = qmesh.client(Account, key="messages")
    async with qmesh.serve(Account, take):
        with pytest.raises(qmesh.Failure):
            await account.notify("lost", crashes=True)
        await account.notify("kept", crashes=False)
        message = await received.get()
    assert (message.json(), message.key, message.headers) == ({"text": "kept"}, "k", {"a": "b"})
    with pytest.raises(RuntimeError, match="only in a reminder"):
        qmesh.send_after_commit("notices", "")


@qmesh.entity("test.Person")
@dataclass
class OldPerson:
    town: str = ""

    async def move(self, town: str) -> None:
        self.town = town


@dataclass
class Address:
    city: str


def migrate(old: OldPerson) -> "Person":
    return Person([Address(old.town)])


@qmesh.entity("test.Person", version=2, migrations={1: migrate}, indexes={"city": "addresses.city"})
@dataclass
class Person:
    addresses: list[Address] = field(default_factory=list)

    async def move(self, town: str) -> None:
        self.addresses.append(Address(town))


async def test_an_index_finds_migrated_entities_in_pages(
    qmesh_node: TemporaryNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_indexes, "PAGE_KEYS_MAX", 2)

    async def in_oslo() -> list[str] | None:
        try:
            return [key async for key in qmesh.find(Person, "city", "Oslo")]
        except qmesh.CallError as error:
            assert error.code == Code.UNAVAILABLE
            return None

    async with qmesh.serve(OldPerson):
        for key in "abcd":
            await qmesh.client(OldPerson, key=key).move("Rome" if key == "b" else "Oslo")
    async with qmesh.serve(Person):
        await eventually(in_oslo, ["a", "c", "d"])
        await qmesh.client(Person, key="b").move("Oslo")
        assert await in_oslo() == ["a", "b", "c", "d"]
        with pytest.raises(qmesh.CallError, match="town"):
            await qmesh.find(Person, "town", "Oslo").page(1)


async def test_a_warm_up_is_retried_and_precedes_all_calls_once(qmesh_node: TemporaryNode) -> None:
    @qmesh.service("test.Cache")
    class Cache:
        tries = 0

        @qmesh.warm_up
        async def fill(self) -> None:
            with pytest.raises(qmesh.Failure):
                await qmesh.client(Cache, fail_fast=True).count()
            self.tries += 1
            assert self.tries > 1

        @qmesh.idempotent
        async def count(self) -> int:
            return self.tries

    async def count() -> int | None:
        try:
            return await qmesh.client(Cache).count()
        except qmesh.Failure:
            return None

    async with qmesh.serve(Cache()) as node:
        assert await qmesh.client(Cache, fail_fast=True).count() == 2
        os.kill(node.pid, signal.SIGKILL)
        await eventually(count, 2)


def test_a_mark_in_the_wrong_place_is_refused() -> None:
    def define(decorator: Any, mark: Any) -> None:
        async def job(self: object) -> None: ...

        decorator(dataclass(type("Marked", (), {"job": mark(job)})))

    with pytest.raises(qmesh.DefinitionError, match=r"needs @qmesh\.entity"):
        define(qmesh.service("test.Marked"), qmesh.schedule("* * * * *"))
    with pytest.raises(qmesh.DefinitionError, match="an entity has none"):
        define(qmesh.entity("test.Marked"), qmesh.warm_up)
    with pytest.raises(qmesh.DefinitionError, match="such as a dataclass"):
        qmesh.raises(KeyError)
    for indexes in ("owner", ["address.city"]):
        with pytest.raises(qmesh.DefinitionError, match="a list of fields, or a dict"):
            qmesh.entity("test.Marked", indexes=indexes)
