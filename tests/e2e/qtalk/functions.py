"""A Python implementation of the `qtalk_interop` functions, plus three that report what they received.

    python -m e2e.qtalk.functions CODEC DIALECT MANNER

As a program, it serves them on its standard input and output.
"""

import asyncio
import sys
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from e2e.qtalk.carriers import of_this_process
from e2e.qtalk.manners import MANNERS
from e2e.qtalk.peer import Call, Function, RemoteError, talking
from e2e.qtalk.qmux import ClosedError
from e2e.qtalk.spelling import DIALECTS, Spelling


async def error(_: Call, arguments: Any) -> None:
    raise RemoteError(arguments[0] if isinstance(arguments, list) else arguments)


async def unary(selector: str, call: Call, arguments: object) -> None:
    await call.answer(await call.peer.call(selector, arguments))


async def relay(copy: Callable[[Call, Call], Awaitable[None]], selector: str, call: Call, arguments: object) -> None:
    async def direction(source: Call, target: Call) -> None:
        try:
            await copy(source, target)
            target.channel.close_write()
        except ClosedError:
            source.channel.close()

    first, back = await call.peer.stream(selector, arguments)
    try:
        await call.answer(first, continues=True)
        await asyncio.gather(direction(call, back), direction(back, call))
    finally:
        back.channel.close()


async def copy_frames(source: Call, target: Call) -> None:
    async for value in source.values():
        await target.send(value)


async def copy_bytes(source: Call, target: Call) -> None:
    while data := await source.channel.read():
        await target.channel.write(data)


def interop(callback_suffix: str) -> dict[str, Function]:
    """Returns the functions. Each calls back a function with its own name plus the suffix."""
    return {
        "Error": error,
        "Unary": partial(unary, f"Unary{callback_suffix}"),
        "Stream": partial(relay, copy_frames, f"Stream{callback_suffix}"),
        "Bytes": partial(relay, copy_bytes, f"Bytes{callback_suffix}"),
    }


async def wrap(call: Call, arguments: object) -> None:
    await call.answer({"got": arguments})


async def wrap_each(call: Call, arguments: object) -> None:
    await call.answer({"got": arguments}, continues=True)
    async for value in call.values():
        await call.send({"got": value})
    await call.send("after your end")


async def mirror(call: Call, arguments: object) -> None:
    await call.answer({"got": arguments}, continues=True)
    while data := await call.channel.read():
        await call.channel.write(data)
    await call.channel.write(b"after your end")


# These call nothing back, so any caller can use them.
WRAPPERS: dict[str, Function] = {"svc/Wrap": wrap, "svc/WrapEach": wrap_each, "svc/Mirror": mirror}


async def main(codec: str, dialect: str, manner: str) -> None:
    spelling = Spelling(codec, DIALECTS[dialect], MANNERS[manner])
    async with talking(await of_this_process(), spelling, interop(spelling.dialect.callback_suffix) | WRAPPERS) as peer:
        await peer.session.ended.wait()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
