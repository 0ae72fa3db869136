"""A workflow whose function ends its process."""

import asyncio
import os

import qmesh


@qmesh.workflow("test.Fatal")
async def fatal(flow: qmesh.Flow) -> None:
    os._exit(1)


async def main() -> None:
    async with qmesh.serve(fatal):
        print("serving")
        await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(main())
