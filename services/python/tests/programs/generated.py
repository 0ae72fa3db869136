"""Contracts in the form of `qmesh contract show --as python`."""

from __future__ import annotations

import datetime
import uuid
from collections.abc import AsyncIterable, AsyncIterator
from dataclasses import dataclass, field
from typing import Annotated, Any, Literal, Protocol, TypeAlias

import msgspec
import qmesh


@dataclass(kw_only=True)
class Item:
    """A line of an order."""

    sku: str
    count: int = 1
    note: str | None = None
    tags: list[str] = field(default_factory=list)
    weight: float | msgspec.UnsetType = msgspec.UNSET
    from_: Annotated[str, qmesh.named("from")]
    content_type: Annotated[str | None, qmesh.named("content-type")] = None
    color: Color
    photo: bytes
    sizes: dict[int, tuple[float, str]]
    parts: list[Item]
    id: uuid.UUID
    added: datetime.datetime
    serial: qmesh.BigInt
    extra: Any


@dataclass(kw_only=True)
class ShapeCircle:
    kind: Literal["circle"] = "circle"
    radius: float


@dataclass(kw_only=True)
class ShapeEmpty:
    kind: Literal["empty"] = "empty"


@dataclass(kw_only=True)
class EventAdded:
    t: Literal["added"] = "added"
    c: Item


@dataclass(kw_only=True)
class EventCleared:
    t: Literal["cleared"] = "cleared"


@dataclass(kw_only=True)
class PaymentCard:
    Card: str


@dataclass(kw_only=True)
class PaymentSplit:
    Split: list[Payment]


Color: TypeAlias = Literal["red", "green"]
Shape: TypeAlias = ShapeCircle | ShapeEmpty
Event: TypeAlias = EventAdded | EventCleared
Payment: TypeAlias = Literal["Cash"] | PaymentCard | PaymentSplit
Lookup: TypeAlias = int | str | Item


@qmesh.contract("shop.Orders")
class Orders(Protocol):
    """The orders of a customer."""

    async def add_item(self, item: Item, count: int = ..., note: str | None = None) -> int:
        """Adds an item."""
        ...

    @qmesh.reads
    @qmesh.idempotent
    async def find(self, lookup: Lookup) -> Item | None: ...

    async def pay(self, payment: Payment, shape: Shape) -> Event: ...

    @qmesh.one_way
    async def touch(self) -> None: ...

    @qmesh.named("import")
    async def import_(self, from_: Annotated[str, qmesh.named("from")], items: AsyncIterable[Item]) -> int: ...

    @qmesh.reads
    def events(self, limit: int = ..., *, after: int) -> AsyncIterator[Event]: ...
