"""A pycrdt script for js/documents.test.mjs: it fills a document, leaves once it is synced, and prints what it has.

python documents.py URL CLIENT_ID
"""

import asyncio
import json
import sys
from typing import Any

from pycrdt import Array, Channel, Doc, Map, Provider, Text
from websockets.asyncio.client import ClientConnection, connect


class Socket(Channel):
    def __init__(self, connection: ClientConnection) -> None:
        self.connection = connection

    @property
    def path(self) -> str:
        return "document"

    async def __anext__(self) -> bytes:
        return await self.recv()

    async def send(self, message: bytes) -> None:
        await self.connection.send(message)

    async def recv(self) -> bytes:
        return await self.connection.recv(decode=False)


async def main(url: str, client: int) -> None:
    doc: Doc[Any] = Doc(client_id=client)
    text, values = doc.get("text", type=Text), doc.get("map", type=Map)
    text.insert(0, f"python {client} 😀", {"bold": True})
    del text[:2]
    values[f"k{client}"] = Array([1.5, None, {"nested": ["é"]}, Text("inner")])
    async with connect(url, proxy=None) as connection, Provider(doc, Socket(connection)) as provider:
        await provider.synced.wait()
    print(json.dumps([str(text), values.to_py()], sort_keys=True))


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], int(sys.argv[2])))
