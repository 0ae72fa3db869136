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

    async def is_marked(self, code: int, hops: int) -> bool:
        try:
            async for _ in qmesh.client(Relay).cut(code, hops):
                pass
        except qmesh.CallError as error:
            return error.is_internal
        return False

async def main():
    async with qmesh.serve(Relay(), gateway={port}, gateway_allow=["test.Relay/*"], without_proof="anonymous"):
        print("serving")
        await asyncio.Event().wait()
asyncio.run(main())
"""
UNKNOWN = 2
INTERNAL = 13
# `qmesh.Code` raises a `ValueError`, which the handler does not catch.
NO_CODE = 99


def test_a_relayed_error_keeps_its_mark(site: Site) -> None:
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
        withheld = error_of(method, NO_CODE, 2)
        assert "(error id " in withheld and "ValueError" not in withheld
        for code, hops in ((UNKNOWN, 0), (UNKNOWN, 2), (INTERNAL, 0), (INTERNAL, 2)):
            assert "a secret" in error_of(method, code, hops)
    assert [json.loads(error_of("IsMarked", code, 2)) for code in (NO_CODE, UNKNOWN)] == [True, False]
