"""Annotations for what Python's own types cannot say."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Annotated, Any, TypeAlias, TypeVar

from msgspec import Meta

F = TypeVar("F", bound=Callable[..., Any])


@dataclass(frozen=True)
class Width:
    """The JSON Schema format of an integer."""

    format: str


Int32: TypeAlias = Annotated[int, Width("int32"), Meta(ge=-(2**31), le=2**31 - 1)]
UInt32: TypeAlias = Annotated[int, Width("uint32"), Meta(ge=0, le=2**32 - 1)]
UInt64: TypeAlias = Annotated[int, Width("uint64"), Meta(ge=0)]
BigInt: TypeAlias = Annotated[int, Width("int128")]


@dataclass(frozen=True)
class Named:
    name: str

    def __call__(self, method: F) -> F:
        method.__dict__["__qmesh_name__"] = self.name
        return method


def named(name: str) -> Named:
    """Sets a name in the contract: as a decorator for a method, or in `Annotated` for a parameter or a dataclass's field."""
    return Named(name)


def wire_name(name: str, hint: object) -> str:
    return next((note.name for note in getattr(hint, "__metadata__", ()) if isinstance(note, Named)), name)
