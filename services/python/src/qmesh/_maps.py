"""Replicated maps, through the service `replica.Maps`."""

import contextlib
from collections.abc import AsyncGenerator
from dataclasses import dataclass
from typing import Any, Generic, Literal, TypeVar, Unpack, cast, overload

from ._calls import Duration, milliseconds
from ._client import CallOptions, client
from ._codec import codec_of
from ._untyped import map_json

T = TypeVar("T")


@dataclass(frozen=True)
class Entry(Generic[T]):
    """A value with the revision at which it was written, and its expiry in Unix milliseconds."""

    key: str
    value: T
    revision: int
    expires_ms: int | None


@dataclass(frozen=True)
class Change(Generic[T]):
    """An item of a watch. A snapshot is `reset`, a `put` for each entry, and then `current` or `stale`."""

    kind: Literal["reset", "put", "delete", "current", "stale"]
    key: str | None
    value: T | None
    revision: int | None


class Map(Generic[T]):
    """A replicated map with JSON values of one type. Reads and writes are linearizable."""

    @overload
    def __init__(self, name: str, values: type[T], /, **options: Unpack[CallOptions]) -> None: ...
    @overload
    def __init__(self: "Map[Any]", name: str, values: object = ..., /, **options: Unpack[CallOptions]) -> None: ...
    def __init__(self, name: str, values: object = Any, /, **options: Unpack[CallOptions]) -> None:
        self.name = name
        self._hint = values
        self._read, self._maps = codec_of(values).read, client("replica.Maps", **options)

    async def get(self, key: str) -> T | None:
        """Returns the value of a key, or None."""
        entry = await self.entry(key)
        return None if entry is None else entry.value

    async def entry(self, key: str) -> Entry[T] | None:
        """Returns the value with its revision, for a compare-and-set."""
        found = await self._maps.get(name=self.name, key=key)
        return None if found is None else Entry(key, self._read(found.get("value")), found["revision"], found.get("expires_ms"))

    async def set(self, key: str, value: T, *, if_revision: int | None = None, ttl: Duration | None = None) -> int:
        """Sets a value, and returns its revision. With `if_revision`, the key must have that revision, where 0 means absent."""
        return int(await self._maps.set(name=self.name, key=key, value=map_json(value, self._hint), if_revision=if_revision, ttl_ms=_optional(ttl)))

    async def add(self, key: str, amount: int = 1, *, ttl: Duration | None = None) -> int:
        """Adds to an integer atomically, and returns the sum. An absent key counts as 0, and only then `ttl` applies."""
        return int((await self._maps.add(name=self.name, key=key, amount=amount, ttl_ms=_optional(ttl)))["value"])

    async def delete(self, key: str, *, if_revision: int | None = None) -> bool:
        """Deletes a key, and returns whether it existed."""
        return await self._maps.delete(name=self.name, key=key, if_revision=if_revision) is not None

    async def items(self, prefix: str = "") -> AsyncGenerator[tuple[str, T], None]:
        """Yields keys and values in the order of the keys. It reads them in pages, so they are no snapshot."""
        after = None
        while True:
            page = await self._maps.list(name=self.name, prefix=prefix, after=after)
            for entry in page["entries"]:
                after = entry["key"]
                yield after, self._read(entry.get("value"))
            if not page["has_more"]:
                return

    async def watch(self) -> AsyncGenerator[Change[T], None]:
        """Yields a snapshot, and then every change."""
        async with contextlib.aclosing(cast(AsyncGenerator[Any, None], self._maps.watch.stream(name=self.name))) as notices:
            async for notice in notices:
                value = self._read(notice.get("value")) if notice["kind"] == "put" else None
                yield Change(notice["kind"], notice.get("key"), value, notice.get("revision"))


def _optional(duration: Duration | None) -> int | None:
    return None if duration is None else milliseconds(duration)
