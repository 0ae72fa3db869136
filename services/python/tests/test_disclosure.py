"""What external clients read of the errors that a handler passes on."""

import http.client
import json
from contextlib import closing

from support import PATIENCE_SECONDS, Site, free_port, line_of, until

RELAY = """
import asyncio, qmesh
from collections.abc import AsyncIterator

@qmesh.service("test.Relay")
class Relay:
    async def fail(self, code: int, hops: int) -> None:
        if hops == 0:
            raise qmesh.Error(qmesh.Code(code), "a secret")
        await qmesh.client(Relay).fail(code, hops - 1)

    async def cut(self, code: int, hops: int) -> AsyncIterator[int]:
        yield 1
        await self.fail(code, hops)

async def main():
    async with qmesh.serve(Relay(), gateway={port}, gateway_allow=["test.Relay/*"], without_proof="anonymous"):
        print("serving")
        await asyncio.Event().wait()
asyncio.run(main())
"""
UNKNOWN = 2
INTERNAL = 13


def test_only_an_uncaught_unknown_is_withheld(site: Site) -> None:
    port = free_port()
    assert line_of(site.start("-c", RELAY.format(port=port))) == "serving"

    def error_of(method: str, code: int, hops: int) -> str:
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE_SECONDS)
        with closing(connection):
            body = json.dumps({"code": code, "hops": hops})
            connection.request("POST", f"/test.Relay/{method}", body, {"content-type": "application/json"})
            return connection.getresponse().read().decode()

    until(lambda: "secret" in error_of("Fail", UNKNOWN, 0))
    for method in ("Fail", "Cut"):
        withheld = error_of(method, UNKNOWN, 2)
        assert "(error id " in withheld and "secret" not in withheld
        for code, hops in ((UNKNOWN, 0), (INTERNAL, 0), (INTERNAL, 2)):
            assert "a secret" in error_of(method, code, hops)
