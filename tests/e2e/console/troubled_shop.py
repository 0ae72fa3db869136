"""The programs of a shop in which test_incidents.py stages its incidents.

    python -m e2e.console.troubled_shop front|orders|warehouse|visitors FLAGS

FLAGS are those of a node. `front` and `visitors` make the calls: for each line of their input, they run the
function of that name, and then print the name.
"""

import asyncio
import contextlib
import logging
import sys
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

import qmesh

QUOTES = 2000
DAMAGED_EVERY = 1000
HOT_KEY = "flash-sale"
log = logging.getLogger("shop")


@qmesh.service("shop.Stock")
class Stock:
    async def reserve(self, article: str) -> None:
        if article == "piano":
            log.warning("no index for %s: scanning all shelves", article)
            await asyncio.sleep(1.5)


@qmesh.service("shop.Prices")
class Prices:
    async def quote(self, row: int) -> int:
        if row % DAMAGED_EVERY == DAMAGED_EVERY // 2:
            raise qmesh.Error(qmesh.Code.DATA_LOSS, f"the checksum of row {row} is wrong")
        return 120


@qmesh.service("shop.Orders")
class Orders:
    async def place(self, article: str) -> None:
        await qmesh.client(Prices).quote(1)
        await qmesh.client(Stock).reserve(article)
        log.info("placed an order for %s", article)


@qmesh.entity("shop.Cart")
@dataclass
class Cart:
    articles: int = 0

    async def add(self) -> None:
        await asyncio.sleep(0.05)
        self.articles += 1


@qmesh.service("shop.Checkout")
class Checkout:
    async def buy(self, article: str) -> None:
        await qmesh.client(Orders).place(article)


@qmesh.service("shop.Front")
class Front:
    async def add(self, cart: str) -> None:
        await qmesh.client(Cart, key=cart, timeout=1).add()

    async def greet(self) -> None:
        await qmesh.client("echo.Echo", timeout=1).say(text="welcome")

    async def descend(self, levels: int, text: str) -> None:
        """Nests calls, and ends with `text` in a log event with a stack, and in an error."""
        if levels > 1:
            try:
                return await qmesh.client(Front).descend(levels - 1, text)
            except qmesh.ServiceError as error:
                raise qmesh.Error(error.code, error.message) from error
        try:
            int(text)
        except ValueError:
            log.exception(text)
        raise qmesh.Error(qmesh.Code.INTERNAL, text)


async def paced(count: int, per_second: int, call: Callable[[int], Awaitable[object]]) -> None:
    """Starts calls at a fixed rate, however they end."""

    async def one(number: int) -> None:
        await asyncio.sleep(number / per_second)
        with contextlib.suppress(qmesh.CallError):
            await call(number)

    await asyncio.gather(*map(one, range(count)))


async def slow_dependency() -> None:
    await paced(20, 5, lambda number: qmesh.client(Checkout).buy("piano" if number % 5 == 4 else "pear"))


async def rare_errors() -> None:
    for row in range(QUOTES):
        with contextlib.suppress(qmesh.ServiceError):
            await qmesh.client(Prices).quote(row)


async def hot_key() -> None:
    await paced(160, 40, lambda number: qmesh.client(Front).add(HOT_KEY if number % 4 else f"customer-{number}"))


async def greetings() -> None:
    await paced(40, 10, lambda _: qmesh.client(Front).greet())


async def backlog() -> None:
    await paced(100, 25, lambda number: qmesh.send("invoices", f"invoice {number}"))


async def play(name: str) -> None:
    await {each.__name__: each for each in (slow_dependency, rare_errors, hot_key, greetings, backlog)}[name]()
    print(name, flush=True)


async def play_input() -> None:
    async with asyncio.TaskGroup() as group:
        while name := (await asyncio.to_thread(sys.stdin.readline)).strip():
            group.create_task(play(name))


async def front(flags: list[str]) -> None:
    async with qmesh.serve(Front(), Checkout(), flags=flags):
        await play_input()


async def visitors(flags: list[str]) -> None:
    qmesh.configure(flags=flags)
    await qmesh.client(Prices, timeout=60).quote(0)
    await play_input()


if __name__ == "__main__":
    role, flags = sys.argv[1], ["--name", *sys.argv[1:]]
    logging.basicConfig(level=logging.INFO)
    if role == "front":
        asyncio.run(front(flags))
    elif role == "visitors":
        asyncio.run(visitors(flags))
    elif role == "orders":
        qmesh.run(Orders(), Cart, flags=flags)
    else:
        qmesh.run(Stock(), Prices(), flags=flags)
