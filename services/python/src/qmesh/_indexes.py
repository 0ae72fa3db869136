"""Finds entities and runs by the value of an index."""

from collections.abc import AsyncIterator
from typing import Any

from ._calls import Request, call, packed
from ._contract import contract_of
from ._plain import plain
from ._workflows import Workflow

PAGE_KEYS_MAX = 1000


class Keys:
    """The keys that have one value in an index, in byte order. `async for` reads all of them, in pages."""

    def __init__(self, service: str, index: str, value: str | int | bool) -> None:
        self._query = {"service": service, "index": index, "value": value}

    async def page(self, limit: int, *, after: str | None = None) -> list[str]:
        """Returns up to `limit` keys that follow `after`. Each page is a snapshot of its own."""
        if not 1 <= limit <= PAGE_KEYS_MAX:
            raise ValueError(f"a page has 1 to {PAGE_KEYS_MAX} keys, not {limit}; `async for` reads all keys")
        arguments = {**self._query, "limit": limit, **({} if after is None else {"after": after})}
        return list(await call(Request("", "find", None, packed(arguments))))

    async def __aiter__(self) -> AsyncIterator[str]:
        after = None
        while True:
            keys = await self.page(PAGE_KEYS_MAX, after=after)
            for key in keys:
                yield key
            if len(keys) < PAGE_KEYS_MAX:
                return
            after = keys[-1]


def find(service: type | Workflow[Any, Any] | str, index: str, value: object) -> Keys:
    """Finds the entities of a class, or the runs of a workflow, that have this value in an index."""
    sent = plain(value)
    if not isinstance(sent, str | int):
        raise TypeError(f"an index has strings, integers and booleans, and no {type(value).__name__}")
    if isinstance(service, str):
        return Keys(service, index, sent)
    return Keys(service.name if isinstance(service, Workflow) else contract_of(service).name, index, sent)
