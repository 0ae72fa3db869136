"""Tests the shop on a real node. It needs pytest and pytest-asyncio."""

import asyncio
from typing import Protocol

import pytest
import qmesh
from qmesh.testing import TemporaryNode
from shop import Cart, Order, Prices, Stock, take_order

pytestmark = pytest.mark.asyncio


async def test_a_cart_expires(qmesh_node: TemporaryNode) -> None:
    async with qmesh.serve(Prices(), Cart, Stock):
        cart = qmesh.client(Cart, key="ada")
        assert await cart.add("pear") == 120
        await qmesh_node.run_reminder(Cart, "ada", Cart.expire)
        assert await cart.total() == 0


@qmesh.contract("shop.Prices")
class PriceList(Protocol):
    async def quote(self, sku: str) -> int: ...


async def test_clients_need_no_implementation(qmesh_node: TemporaryNode) -> None:
    async with qmesh.serve(Prices()):
        assert await qmesh.client(Prices, timeout=2).quote("pear") == 120
        assert await qmesh.client(PriceList).quote("pear") == 120
        assert await qmesh.client("shop.Prices").quote(sku="pear") == 120
        with pytest.raises(qmesh.ServiceError) as raised:
            await qmesh.client(Prices).quote("plum")
        assert raised.value.code == qmesh.Code.NOT_FOUND


async def test_an_order_is_announced(qmesh_node: TemporaryNode) -> None:
    totals: asyncio.Queue[int] = asyncio.Queue()

    @qmesh.topic("carts.*")
    async def note_total(publication: qmesh.Publication) -> None:
        await totals.put(publication.json(int))

    async with qmesh.serve(Prices(), Cart, Stock, note_total, take_order):
        await qmesh.send("orders", Order("ada", "fig"), id="order-7")
        assert await asyncio.wait_for(totals.get(), 10) == 80


async def test_a_map_holds_limits(qmesh_node: TemporaryNode) -> None:
    limits = qmesh.Map("limits", int)
    revision = await limits.set("ada", 5)
    await limits.set("ada", 6, if_revision=revision)
    assert await limits.add("ada", 2) == 8
    assert [each async for each in limits.items()] == [("ada", 8)]
