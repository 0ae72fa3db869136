"""Entities and unfinished runs that 0.1.4 has stored. `programs/released.py` has written them."""

import asyncio
from datetime import timedelta

import qmesh
import released
from qmesh.testing import TemporaryNode
from released import FIRST_DEPOSIT, Account, trip
from support import TESTS, command


async def restore(node: TemporaryNode) -> None:
    await asyncio.to_thread(command, node.data_dir, "restore", str(TESTS / "released/0.1.4"))


async def test_an_entity_keeps_its_state_index_reply_and_reminder(qmesh_node: TemporaryNode) -> None:
    async with qmesh.serve(Account, trip):
        await restore(qmesh_node)
        assert await qmesh.find(Account, "city", "Oslo").page(10) == ["ada"]
        repeat = qmesh.client(Account, key="ada", idempotency_key="first")
        assert await repeat.deposit("Oslo", FIRST_DEPOSIT) == 1
        assert await qmesh.client(Account, key="ada").statement() == ([FIRST_DEPOSIT], 2**60)
        await qmesh_node.run_reminder(Account, "ada", Account.reward)
        assert await qmesh.client(Account, key="ada").statement() == ([FIRST_DEPOSIT], 2**60 + 1)


async def test_runs_continue_with_their_ids_and_repeat_no_step(qmesh_node: TemporaryNode) -> None:
    async with qmesh.serve(Account, trip):
        await restore(qmesh_node)
        assert await qmesh.find(trip, "status", "waiting").page(10) == ["sleeping", "waiting"]

        await trip.run("waiting").signal("extra", "museum")
        assert await trip.run("waiting").result() == [
            "flight f8db46328c32c73557e7479460d0c653",
            "hotel e456565e5b2b270862d4507d9f965c8d",
            "7 points",
            "museum d64e3d9a73f965b06e8de17572aaccde",
        ]
        assert (await trip.run("sleeping").status()).status == "waiting"

        await qmesh_node.skip_time(timedelta(days=100 * 365))
        assert await trip.run("sleeping").result() == [
            "flight a1cc86b8130133b17db77198f05aef66",
            "hotel 64cd16333dedb82810397c1b26fe8740",
            "7 points",
            "taxi 06a59d79e1bf65ff4c350b88a0118a5c",
        ]
        assert released.steps == ["museum", "taxi"]
        for key in ("sleeping", "waiting"):
            assert await qmesh.client(Account, key=key).statement() == ([], 7)
