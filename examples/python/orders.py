"""An order process and a subscription as workflows. Run them with `python orders.py`."""

import asyncio
from dataclasses import dataclass
from datetime import timedelta

import qmesh

#: Stands in for a payment provider: the cents of each order.
charged: dict[str, int] = {}


@qmesh.entity("orders.Shelf")
@dataclass
class Shelf:
    reserved: int = 0

    async def reserve(self) -> None:
        self.reserved += 1

    async def release(self) -> None:
        self.reserved -= 1

    @qmesh.reads
    async def count(self) -> int:
        return self.reserved


@dataclass
class Order:
    skus: list[str]
    cents: int


@qmesh.workflow("orders.Order")
async def order(flow: qmesh.Flow, order: Order) -> str:
    """Returns the receipt."""
    await asyncio.gather(*(reserve(flow, sku) for sku in order.skus))

    if order.cents > 10_000 and not await flow.signal("approved", bool, within=timedelta(days=3)):
        raise qmesh.Error(qmesh.Code.ABORTED, "the order was rejected")

    flow.undo_step("refund", refund, flow.id)
    return await flow.with_policy(attempts=5).step("charge", charge, flow.id, order.cents)


async def reserve(flow: qmesh.Flow, sku: str) -> None:
    shelf = qmesh.client(Shelf, key=sku)
    await flow.call("reserve", shelf.reserve)
    flow.undo("release", shelf.release)


async def charge(order: str, cents: int) -> str:
    if cents > 1_000_000:
        raise qmesh.Error(qmesh.Code.FAILED_PRECONDITION, "the card was declined")
    charged[order] = cents
    return f"receipt {qmesh.attempt().id}"


async def refund(order: str) -> None:
    charged.pop(order, None)


@qmesh.workflow("orders.Subscription")
async def subscription(flow: qmesh.Flow, monthly: Order) -> None:
    """Orders every month, or earlier on a signal."""
    while not flow.is_long():
        flow.set_progress(await flow.child("order", order, monthly))
        month = asyncio.create_task(flow.sleep("month", timedelta(days=30)))
        early = asyncio.create_task(flow.signal("now"))
        await asyncio.wait([month, early], return_when=asyncio.FIRST_COMPLETED)
        month.cancel()
        early.cancel()
    flow.restart(monthly)


if __name__ == "__main__":
    qmesh.run(Shelf, order, subscription)
