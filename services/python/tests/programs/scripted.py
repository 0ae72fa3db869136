"""A script that only calls, in the way that its argument names. It prints the process ids of its nodes."""

import asyncio
import sys

from qmesh import _worker, wait


async def attach() -> None:
    print((await _worker.current().connect()).attachment.address.pid)


if sys.argv[1] == "blocking":
    wait(attach())
elif sys.argv[1] == "loops":
    asyncio.run(attach())
    asyncio.run(attach())
else:
    loop = asyncio.new_event_loop()
    loop.run_until_complete(attach())
