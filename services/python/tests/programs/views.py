"""Async views under WSGI, which Django and Flask run with `async_to_sync`. It prints the process id of each request's node."""

import sys
from concurrent.futures import ThreadPoolExecutor

import qmesh
from asgiref.sync import async_to_sync
from qmesh import _worker
from shop import Prices


@async_to_sync
async def view(_: int) -> int:
    await qmesh.publish("viewed", "")
    return (await _worker.current().connect()).attachment.address.pid


@async_to_sync
async def serve() -> int:
    async with qmesh.serve(Prices(), name="views", zone="other") as node:
        return node.pid


print(view(0), view(1))
with ThreadPoolExecutor(4) as threads:
    print(*threads.map(view, range(8)))
if "serve" in sys.argv:
    print(serve())
