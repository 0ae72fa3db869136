"""A message takes effect once, and callers can share idempotency keys."""

import asyncio
import os
import signal

import qmesh
from qmesh.testing import TemporaryNode
from shop import Cart, Order, Prices, Stock
from support import PROGRAMS, Site, command, line_of
from worker import Counter


async def test_each_kind_of_call_in_a_consumer_has_the_scope_of_its_mailbox(
    qmesh_node: TemporaryNode,
) -> None:
    counts: asyncio.Queue[list[int]] = asyncio.Queue()

    @qmesh.mailbox("visits")
    async def visit(message: qmesh.Message) -> None:
        counter = qmesh.client(Counter, key="a", idempotency_key=message.id)
        await counts.put(
            [
                await counter.add(),
                await asyncio.create_task(counter.add()),
                await asyncio.to_thread(lambda: qmesh.wait(counter.add())),
                await asyncio.to_thread(lambda: asyncio.run(counter.add())),
                await qmesh.Map("visits", int, idempotency_key=message.id).add("a"),
            ]
        )

    async with qmesh.serve(Counter, visit):
        await qmesh.send("visits", "", id="m")
        assert await counts.get() == [1] * 5
        for scope, count in [("consumer/visits", 1), ("other", 2)]:
            assert (
                await qmesh.client(Counter, key="a", idempotency_key="m", idempotency_scope=scope).add()
                == count
            )
            assert (
                await qmesh.Map("visits", int, idempotency_key="m", idempotency_scope=scope).add("a") == count
            )
        # The node's other calls share the key, as they did before it had a scope.
        assert await qmesh.client(Counter, key="a", idempotency_key="m").add() == 1
        assert await qmesh.Map("visits", int, idempotency_key="m").add("a") == 1


async def test_a_redelivery_on_another_node_books_once(qmesh_node: TemporaryNode, site: Site) -> None:
    data_dir = str(qmesh_node.data_dir)
    command(qmesh_node.data_dir, "mailbox", "set", "orders", "--as=orders", "--receiver=node/*")
    async with qmesh.serve(Prices(), Cart, Stock):
        first = site.start(PROGRAMS / "consumer.py", "first", "hangs", QMESH_DATA_DIR=data_dir)
        node = int(await asyncio.to_thread(line_of, first))
        await qmesh.send("orders", Order("ada", "fig"))
        assert await asyncio.to_thread(line_of, first) == "booked"
        first.kill()
        os.kill(node, signal.SIGKILL)

        second = site.start(PROGRAMS / "consumer.py", "second", "ends", QMESH_DATA_DIR=data_dir)
        assert "booked" in await asyncio.to_thread(lambda: [line_of(second), line_of(second)])
        assert await qmesh.client(Cart, key="ada").total() == 80
