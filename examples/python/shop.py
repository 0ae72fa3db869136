"""A service, two durable entities and a consumer. Run it with `python shop.py`."""

from collections.abc import AsyncIterable, AsyncIterator
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Annotated

import qmesh
from msgspec import Meta


@dataclass
class Price:
    sku: str
    cents: Annotated[int, Meta(ge=0)]


@qmesh.service("shop.Prices")
class Prices:
    """The price list."""

    def __init__(self) -> None:
        self._cents = {"pear": 120, "fig": 80}

    @qmesh.reads
    @qmesh.idempotent
    async def quote(self, sku: str) -> int:
        """Returns a price in cents."""
        if sku not in self._cents:
            raise qmesh.Error(qmesh.Code.NOT_FOUND, f"there is no {sku}")
        return self._cents[sku]

    @qmesh.reads
    async def export(self) -> AsyncIterator[Price]:
        for sku, cents in list(self._cents.items()):
            yield Price(sku, cents)

    async def update(self, prices: AsyncIterable[Price]) -> None:
        async for price in prices:
            self._cents[price.sku] = price.cents


@dataclass
class StockV1:
    reserved: int


def stock_from_v1(old: StockV1) -> "Stock":
    return Stock(reserved=old.reserved, orders=0)


@qmesh.entity("shop.Stock", version=2, migrations={1: stock_from_v1})
@dataclass
class Stock:
    reserved: int = 0
    orders: int = 0

    async def reserve(self, count: int) -> None:
        self.reserved += count
        self.orders += 1

    @qmesh.reads
    async def count(self) -> int:
        return self.reserved


@qmesh.entity("shop.Cart")
@dataclass
class Cart:
    """A customer's cart."""

    skus: list[str] = field(default_factory=list)
    cents: int = 0

    async def add(self, sku: str) -> int:
        self.cents += await qmesh.client(Prices).quote(sku)
        self.skus.append(sku)
        qmesh.after_commit(qmesh.client(Stock, key=sku).reserve, count=1)
        qmesh.remind(self.expire, timedelta(hours=1))
        return self.cents

    @qmesh.reads
    async def total(self) -> int:
        return self.cents

    @qmesh.reminder
    async def expire(self) -> None:
        qmesh.delete_entity()


@dataclass
class Order:
    customer: str
    sku: str


@qmesh.mailbox("orders")
async def take_order(message: qmesh.Message) -> None:
    order = message.json(Order)
    cents = await qmesh.client(Cart, key=order.customer, idempotency_key=message.id).add(order.sku)
    await qmesh.publish(f"carts.{order.customer}", cents)


if __name__ == "__main__":
    qmesh.run(Prices(), Cart, Stock)
