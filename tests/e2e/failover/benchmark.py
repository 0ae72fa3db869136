"""The figures of docs/operate/shards.md. `tests/long shards` runs this, and pytest collects it only by name."""

import asyncio
import contextlib
import threading
import time

import pytest

from e2e.failover.application import BANKS, Application
from e2e.failover.servers import Server, url
from e2e.support.processes import python, run

pytestmark = pytest.mark.isolated

BYTES_PER_SECOND = 100_000
PROXY_PORT = 6432


class Proxy:
    """Forwards to a server, and caps the bytes that all connections together send to it. It listens on the server's router."""

    def __init__(self, server: Server) -> None:
        self.target, self.free_at = server.host.ip, 0.0
        self.address = self.target.removesuffix("2") + "1"
        threading.Thread(target=asyncio.run, args=(self.serve(),), daemon=True).start()

    async def serve(self) -> None:
        await (await asyncio.start_server(self.forward, self.address, PROXY_PORT)).serve_forever()

    async def forward(self, from_node: asyncio.StreamReader, to_node: asyncio.StreamWriter) -> None:
        from_server, to_server = await asyncio.open_connection(self.target, 5432)
        await asyncio.gather(self.copy(from_node, to_server, is_capped=True), self.copy(from_server, to_node, is_capped=False))

    async def copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, is_capped: bool) -> None:
        with contextlib.suppress(ConnectionError), contextlib.closing(writer):
            while data := await reader.read(1 << 16):
                if is_capped:
                    self.free_at = max(self.free_at, time.monotonic()) + len(data) / BYTES_PER_SECOND
                    await asyncio.sleep(self.free_at - time.monotonic())
                writer.write(data)
                await writer.drain()


def saturate(application: Application, arguments: str) -> str:
    return run(*application.host.command(""), *python("e2e.failover.saturate"), *arguments.split())


def test_four_capped_servers_against_one() -> None:
    servers = [Server(shard + 1).create(f"spread_{shard}") for shard in range(4)]
    servers[0].add("plain", *(f"packed_{shard}" for shard in range(4)))
    hosts = [f"{Proxy(server).address}:{PROXY_PORT}" for server in servers]
    stores = {
        "one server": f"{hosts[0]}/plain?",
        "four shards on one server": f"{hosts[0]}/packed_{{shard}}?shards=4&",
        "four shards on four servers": f"{','.join(hosts)}/spread_{{shard}}?shards=4&",
    }
    application, rates = Application(), []
    for name, store in stores.items():
        application.start(f"postgres://mail@{store}sslmode=require", names=BANKS)
        rates.append(float(saturate(application, "512 1000 20")))
        print(f"{name}: {rates[-1]:.0f} calls/s, {rates[-1] / rates[0]:.2f} times one server")
        application.stop()
        application.forget_stores()
    print(f"the target of 3 times is {'met' if rates[-1] >= 3 * rates[0] else 'MISSED'}")


def test_bytes_per_entity() -> None:
    entities, server, application = 20_000, Server(1).create("shop_0", "shop_1"), Application()
    application.start(url(server, shards=2), names=BANKS)
    saturate(application, f"{entities} 200")
    for table in ("qmesh_entities", "qmesh_terms", "qmesh_replies"):
        size = sum(int(server.sql(f"SELECT pg_total_relation_size('{table}')", database)[0]) for database in server.databases())
        print(f"{table}: {size / entities:.0f} bytes per entity, with the table's indexes")
    print(f"a record has {application.host.ask('state list bank.Account --limit 1')[0]['bytes']} bytes")
