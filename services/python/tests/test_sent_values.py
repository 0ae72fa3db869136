"""Messages, maps and untyped calls keep their values, and an idempotency key belongs to its arguments."""

import asyncio
import math
from dataclasses import dataclass, field
from typing import Any

import pytest
import qmesh
from test_fidelity import Comment, Deposit, Login, Paid, Patch, Pending, Urgent, Withdrawal

pytestmark = pytest.mark.usefixtures("node")


@dataclass
class Booking:
    change: Deposit | Withdrawal


@dataclass
class Order:
    status: Pending | Paid


@pytest.mark.parametrize(
    ("payload", "words"),
    [
        (Booking(Withdrawal(5)), "change: .*Withdrawal"),
        ({"all": [Booking(Withdrawal(5))]}, r"\['all'\]\[0\].change: .*Withdrawal"),
        (Order(Urgent("a", 1)), "status: .*Urgent"),
        (Comment(text="a&b"), "text: .*validator"),
        ({"mean": math.nan}, r"\['mean'\]: JSON has no nan"),
    ],
)
async def test_a_message_that_would_change_is_not_sent(payload: Any, words: str) -> None:
    for send in (qmesh.send, qmesh.publish):
        with pytest.raises(ValueError, match=words):
            await send("orders", payload)


async def test_a_message_arrives_as_it_was() -> None:
    orders: asyncio.Queue[Order] = asyncio.Queue()

    @qmesh.mailbox("paid")
    async def take(message: qmesh.Message) -> None:
        await orders.put(message.json(Order))

    async with qmesh.serve(take):
        await qmesh.send("paid", Order(Paid("a", 5)))
        assert await orders.get() == Order(Paid("a", 5))


@pytest.mark.parametrize(("hint", "value"), [(Pending | Paid, Paid("a", 5)), (Login, Login(name="a", digest="x")), (dict[int, set[str]], {1: {"a"}})])
async def test_a_map_keeps_its_value(hint: Any, value: Any) -> None:
    values = qmesh.Map("kept", hint)
    await values.set("a", value)
    assert await values.get("a") == value


@pytest.mark.parametrize(
    ("hint", "value", "words"),
    [
        (Deposit | Withdrawal, Withdrawal(5), "Withdrawal"),
        (Pending, Urgent("a", 1), "Urgent"),
        (Comment, Comment(text="a&b"), "text: .*validator"),
        (Any, [math.inf], "JSON has no inf"),
        (int, "a", "expected `int`"),
    ],
)
async def test_a_map_refuses_a_value_that_would_change(hint: Any, value: Any, words: str) -> None:
    with pytest.raises(ValueError, match=words):
        await qmesh.Map("refused", hint).set("a", value)
    assert await qmesh.Map("refused").get("a") is None


async def test_an_untyped_client_refuses_an_ambiguous_variant() -> None:
    with pytest.raises(qmesh.Failure, match=r"change: .*Withdrawal"):
        await qmesh.client("test.Absent", fail_fast=True).book(booking=Booking(Withdrawal(5)))


@qmesh.entity("test.Patched")
@dataclass
class Patched:
    names: list[str | None] = field(default_factory=list)

    async def update(self, patch: Patch, ids: set[int], data: bytes | None = None) -> int:
        self.names.append(patch.name)
        return len(self.names)


@pytest.mark.parametrize("data", [None, b"\xff"])
async def test_a_repeated_call_needs_equal_arguments(data: bytes | None) -> None:
    patch, ids, key = Patch(name="a"), {8, 1}, repr(data)
    async with qmesh.serve(Patched):
        for _ in range(2):
            assert await qmesh.client(Patched, key=key, idempotency_key="1").update(patch, ids, data) == 1
        with pytest.raises(qmesh.Failure, match="other arguments"):
            await qmesh.client(Patched, key=key, idempotency_key="1").update(patch, {2}, data)
