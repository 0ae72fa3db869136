"""A worker with a workflow, which tests kill. It prints the process id of its node, and each step."""

import asyncio
from pathlib import Path

import qmesh


async def note(text: str) -> str:
    print(text)
    return text


async def hold() -> None:
    print("holding")
    while not Path("release").exists():
        await asyncio.sleep(0.02)


@qmesh.workflow("test.Relay")
async def relay(flow: qmesh.Flow) -> list[str]:
    first = await flow.step("first", note, "first")
    await flow.step("hold", hold)
    return [first, await flow.step("second", note, "second")]


async def main() -> None:
    async with qmesh.serve(relay) as node:
        print(node.pid)
        await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(main())
