"""A worker that tests stop, block and kill. It prints the process id of its node when it serves."""

import asyncio
import os
import sys
import time
from dataclasses import dataclass
from pathlib import Path

import qmesh

LEASE_SECONDS = 1


def block_until(file: str) -> None:
    """Blocks the event loop."""
    print("blocked")
    while not Path(file).exists():
        time.sleep(0.02)


@qmesh.service("test.Process")
class Process:
    @qmesh.idempotent
    async def pid(self) -> int:
        return os.getpid()

    async def block(self, file: str) -> None:
        block_until(file)

    async def wait(self, file: str) -> str:
        print("waiting")
        await asyncio.to_thread(block_until, file)
        return "finished"

    async def fork(self, file: str) -> int:
        if (child := os.fork()) == 0:
            block_until(file)
            os._exit(0)
        return child


@qmesh.entity("test.Counter")
@dataclass
class Counter:
    count: int = 0

    async def add(self) -> int:
        self.count += 1
        return self.count

    async def hang(self) -> None:
        self.count += 100
        qmesh.after_commit(qmesh.client(Counter, key="other").add)
        print("in the turn")
        await asyncio.Event().wait()

    @qmesh.reads
    @qmesh.idempotent
    async def get(self) -> int:
        return self.count


@qmesh.mailbox("jobs", lease=LEASE_SECONDS)
async def work(message: qmesh.Message) -> None:
    print(f"attempt {message.attempts} of {message.text}")
    block_until(message.text)


async def main() -> None:
    consumers = [work] if "--with=mailboxes" in sys.argv else []
    async with qmesh.serve(Process(), Counter, *consumers, flags=sys.argv[1:]) as node:
        print(node.pid)
        await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(main())
