"""The Python programs of speed.py: `speed_programs.py ROLE [PORT]`."""

import asyncio
import sys
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

import msgspec
import qmesh


class Item(msgspec.Struct):
    sku: str
    count: qmesh.Int32
    cents: qmesh.Int32


class Order(msgspec.Struct):
    id: qmesh.Int32
    customer: str
    items: list[Item]


@qmesh.service("speed.Orders")
class Orders:
    async def echo(self, order: Order) -> Order:
        return order


@qmesh.entity("speed.Ledger")
@dataclass
class Ledger:
    orders: qmesh.Int32 = 0
    cents: qmesh.Int32 = 0

    async def book(self, order: Order) -> qmesh.Int32:
        self.orders += 1
        self.cents += sum(item.count * item.cents for item in order.items)
        return self.orders


async def generate_load(call: Callable[[Any], Awaitable[Any]], order: Callable[..., Any], item: Callable[..., Any]) -> None:
    """Answers each line `CALLERS SECONDS KEYS` with a line `CALLS SECONDS P50_SECONDS`."""

    async def caller(end: float, latencies: list[float]) -> None:
        while (before := time.perf_counter()) < end:
            echoed = await call(order(id=4711, customer="ada", items=[item(sku="pear", count=2, cents=120), item(sku="fig", count=1, cents=80)]))
            assert echoed.id == 4711
            latencies.append(time.perf_counter() - before)

    while line := await asyncio.to_thread(sys.stdin.readline):
        callers, seconds, _ = line.split()
        latencies: list[float] = []
        start = time.perf_counter()
        await asyncio.gather(*(caller(start + float(seconds), latencies) for _ in range(int(callers))))
        print(len(latencies), time.perf_counter() - start, sorted(latencies)[len(latencies) // 2], flush=True)


async def server(served: object) -> None:
    async with qmesh.serve(served):
        print("serving", flush=True)
        await asyncio.Event().wait()


async def caller() -> None:
    await generate_load(qmesh.client(Orders).echo, Order, Item)


def load_grpc() -> tuple[Any, Any, Any]:
    """Returns grpcio, and the messages and services that it generates from orders.proto."""
    grpc: Any = __import__("grpc")
    return grpc, *grpc.protos_and_services("orders.proto")


async def grpc_server() -> None:
    grpc, _, services = load_grpc()

    class Servicer:
        async def Echo(self, order: object, _context: object) -> object:  # noqa: N802
            return order

    server = grpc.aio.server()
    services.add_OrdersServicer_to_server(Servicer(), server)
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    print("serving", port, flush=True)
    await server.wait_for_termination()


async def grpc_caller(port: str) -> None:
    grpc, messages, services = load_grpc()
    async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
        await generate_load(services.OrdersStub(channel).Echo, messages.Order, messages.Item)


if __name__ == "__main__":
    match sys.argv[1]:
        case "server":
            asyncio.run(server(Orders()))
        case "ledger":
            asyncio.run(server(Ledger))
        case "caller":
            asyncio.run(caller())
        case "grpc_server":
            asyncio.run(grpc_server())
        case "grpc_caller":
            asyncio.run(grpc_caller(sys.argv[2]))
