"""Measures how long `qmesh backup` delays durable calls: backup_hold.py [GIGABYTES…]

Four fifths of the data are waiting messages, and the rest are entities. Calls and sends go on during the backup.
"""

import asyncio
import json
import os
import shutil
import sys
import time
from dataclasses import dataclass

import qmesh
from qmesh.testing import temporary_node

#: The size of a message, and of an entity.
ITEM_BYTES = 500_000
MAILBOXES = 20
WRITERS = 4


@qmesh.entity("test.Shelf")
@dataclass
class Shelf:
    content: str = ""

    async def put(self, content: str) -> None:
        self.content = content


async def fill(items: range) -> None:
    async def write(numbers: range) -> None:
        for number in numbers:
            content = os.urandom(ITEM_BYTES // 2).hex()
            if number % 5 == 0:
                await qmesh.client(Shelf, key=str(number)).put(content)
            else:
                await qmesh.send(f"box-{number // 5 % MAILBOXES}", content)

    await asyncio.gather(*(write(items[writer::WRITERS]) for writer in range(WRITERS)))


async def back_up(data_dir: str) -> str:
    directory, started, longest = f"{data_dir}/backup", time.monotonic(), 0.0
    command = [os.environ["QMESH_BINARY"], "backup", directory, f"--data-dir={data_dir}", "--output=json"]
    backup = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
    output = asyncio.create_task(backup.communicate())
    while not output.done():
        before = time.monotonic()
        await qmesh.client(Shelf, key="busy").put(str(before))
        longest = max(longest, time.monotonic() - before)
        await qmesh.send("box-0", "new")
        await asyncio.sleep(0.01)
    if backup.returncode != 0:
        sys.exit("the backup has failed")
    took = time.monotonic() - started
    shutil.rmtree(directory)
    return f"backup {took:.0f} s, hold {json.loads(output.result()[0])['held_ms']} ms, slowest call {longest * 1000:.0f} ms"


async def measure(data_dir: str, sizes: list[float]) -> None:
    async with qmesh.serve(Shelf):
        stored = 0
        for gigabytes in sorted(sizes):
            items = int(gigabytes * 1e9 / ITEM_BYTES)
            await fill(range(stored, items))
            stored = items
            print(f"{gigabytes} GB: {await back_up(data_dir)}", flush=True)


if __name__ == "__main__":
    with temporary_node() as node:
        asyncio.run(measure(str(node.data_dir), [float(size) for size in sys.argv[1:]] or [0.05, 0.5, 5]))
