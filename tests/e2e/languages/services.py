"""The Python services of the tests. src/values.rs and src/chain.rs document their contracts."""

import asyncio
import datetime
import enum
import os
from collections.abc import AsyncIterable, AsyncIterator
from dataclasses import dataclass
from typing import Literal

import qmesh

from e2e.languages import generated
from e2e.languages.spelling import spell
from e2e.languages.tracing import export_spans


class Color(enum.Enum):
    RED = "red"
    DARK_GREEN = "dark_green"


@dataclass
class Circle:
    kind: Literal["circle"]
    radius: float


@dataclass
class Bitmap:
    kind: Literal["bitmap"]
    pixels: bytes
    serial: qmesh.UInt64


@dataclass
class Empty:
    kind: Literal["empty"]


@dataclass
class Tree:
    label: str
    children: list["Tree"]


@dataclass
class Sample:
    int32: qmesh.Int32
    uint32: qmesh.UInt32
    int64: int
    uint64: qmesh.UInt64
    real: float
    flag: bool
    text: str
    data: bytes
    maybe: int | None
    reals: list[float | None]
    by_name: dict[str, int]
    by_number: dict[int, str]
    pair: tuple[qmesh.Int32, str]
    color: Color
    shapes: list[Circle | Bitmap | Empty]
    tree: Tree
    day: datetime.date
    instant: datetime.datetime


@qmesh.service("languages.Python")
class Values:
    def __init__(self) -> None:
        self._notes: asyncio.Queue[Sample] = asyncio.Queue()

    async def echo(self, route: list[str], sample: Sample) -> Sample:
        return await values(route[0]).echo(route[1:], sample) if route else sample

    async def spell(self, route: list[str], sample: Sample) -> list[str]:
        return await values(route[0]).spell(route[1:], sample) if route else spell(sample)

    async def repeat(self, route: list[str], samples: AsyncIterable[Sample]) -> AsyncIterator[Sample]:
        async for sample in values(route[0]).repeat(route[1:], samples) if route else samples:
            yield sample

    async def repeat_reals(self, route: list[str], reals: AsyncIterable[float]) -> AsyncIterator[float]:
        async for real in values(route[0]).repeat_reals(route[1:], reals) if route else reals:
            yield real

    @qmesh.one_way
    async def note(self, route: list[str], sample: Sample) -> None:
        await (values(route[0]).note(route[1:], sample) if route else self._notes.put(sample))

    async def noted(self) -> Sample:
        return await self._notes.get()

    async def fail(self, route: list[str], code: qmesh.UInt32, message: str) -> None:
        if not route:
            raise qmesh.Error(qmesh.Code(code), message)
        try:
            await values(route[0]).fail(route[1:], code, message)
        except qmesh.ServiceError as error:
            raise qmesh.Error(error.code, error.message) from None


@qmesh.contract("languages.Node")
class NodeValues(Values):
    pass


@qmesh.contract("languages.Rust")
class RustValues(Values):
    pass


def values(service: str) -> Values:
    return qmesh.client({"languages.Python": Values, "languages.Node": NodeValues, "languages.Rust": RustValues}[service])


inbox: asyncio.Queue[str] = asyncio.Queue()
holds: asyncio.Queue[str] = asyncio.Queue()


@qmesh.entity("languages.Back")
@dataclass
class Back:
    visits: int = 0

    async def visit(self) -> list[generated.Hop]:
        self.visits += 1
        context = qmesh.context()
        return [generated.Hop(caller=context.caller, remaining_seconds=context.remaining, trace_id=context.traceparent and context.traceparent.split("-")[1])]

    @qmesh.reads
    async def hold(self) -> None:
        holds.put_nowait("started")
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            holds.put_nowait("cancelled")
            raise


@qmesh.service("languages.PythonInbox")
class Inbox:
    async def take(self) -> str:
        """Waits for the next message of the topics `news.*`."""
        return await inbox.get()

    async def next_hold_event(self) -> str:
        """Waits until `Back.hold` has started or was cancelled."""
        return await holds.get()


@qmesh.topic("news.*")
async def read_news(publication: qmesh.Publication) -> None:
    inbox.put_nowait(publication.payload.decode())


async def main() -> None:
    async with qmesh.serve(Values(), Back, Inbox(), read_news, name="python"):
        print("serving all", flush=True)
        await asyncio.Event().wait()


if __name__ == "__main__":
    if "OTEL_EXPORTER_OTLP_ENDPOINT" in os.environ:
        export_spans("python-sdk")
    asyncio.run(main())
