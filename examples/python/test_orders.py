"""Tests the workflows on a real node. It needs pytest and pytest-asyncio."""

from datetime import timedelta
from pathlib import Path

import pytest
import qmesh
from orders import Order, Shelf, charged, order, subscription
from qmesh.testing import TemporaryNode

pytestmark = pytest.mark.asyncio


async def test_an_approved_order_is_charged(qmesh_node: TemporaryNode) -> None:
    async with qmesh.serve(Shelf, order):
        run = await order.start("o-1", Order(["desk"], 25_000))
        await run.signal("approved", True)
        assert (await run.result()).startswith("receipt")
        assert charged["o-1"] == 25_000

        declared = qmesh.Workflow("orders.Order", Order, str)
        assert await declared.run("o-1").result() == await run.result()


async def test_a_forgotten_order_is_undone(qmesh_node: TemporaryNode) -> None:
    async with qmesh.serve(Shelf, order):
        run = await order.start("o-2", Order(["desk"], 25_000))
        await qmesh_node.skip_time(timedelta(days=3))
        with pytest.raises(qmesh.RunError):
            await run.result()
        assert await qmesh.client(Shelf, key="desk").count() == 0


async def test_a_subscription_orders_monthly_and_on_request(qmesh_node: TemporaryNode) -> None:
    async with qmesh.serve(Shelf, order, subscription):
        run = await subscription.signal_with_start("ada", Order(["tea"], 500), "now")
        assert (await run.progress(str)).startswith("receipt")
        await qmesh_node.skip_time(timedelta(days=31))
        assert await qmesh.client(Shelf, key="tea").count() == 3


async def test_stored_runs_still_replay(qmesh_node: TemporaryNode) -> None:
    exported = Path(__file__).with_name("orders.jsonl").read_text()
    assert await qmesh_node.replay_runs(order, exported) == 2
