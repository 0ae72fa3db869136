"""Tests the tickets on a real node. It needs pytest and pytest-asyncio."""

import pytest
import qmesh
from qmesh.testing import TemporaryNode
from tickets import Answers, Taken, Ticket

pytestmark = pytest.mark.asyncio


async def test_tickets_are_assigned_and_found(qmesh_node: TemporaryNode) -> None:
    async with qmesh.serve(Ticket, Answers()):
        assert await qmesh.client(Answers).suggest("printer")
        for key in "abc":
            await qmesh.client(Ticket, key=key).assign("ada")

        with pytest.raises(qmesh.ServiceError) as raised:
            await qmesh.client(Ticket, key="a").assign("bob")
        assert raised.value.data == Taken("ada")

        assert [key async for key in qmesh.find(Ticket, "owner", "ada")] == ["a", "b", "c"]
        assert await qmesh.find(Ticket, "owner", "ada").page(1, after="a") == ["b"]

        await qmesh_node.run_reminder(Ticket, "b", Ticket.mark_overnight)
        assert await qmesh.client(Ticket, key="b").labels() == ["overnight"]
        assert await qmesh.find(Ticket, "tags", "overnight").page(10) == ["b"]
