"""Runs the shop's consumer as a node of its own. With `hangs`, it never acknowledges."""

import asyncio
import sys

import qmesh
from shop import take_order


@qmesh.mailbox("orders", lease=1)
async def consume(message: qmesh.Message) -> None:
    await take_order(message)
    print("booked")
    if sys.argv[2] == "hangs":
        await asyncio.Event().wait()


async def main() -> None:
    async with qmesh.serve(consume, name=sys.argv[1]) as node:
        print(node.pid)
        await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(main())
