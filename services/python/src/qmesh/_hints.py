"""Annotations for what Python's own types cannot say."""

from collections.abc import Callable
from dataclasses import dataclass
from types import NoneType, UnionType
from typing import Annotated, Any, Literal, NewType, TypeAlias, TypeVar, Union, get_args, get_origin, is_typeddict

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


def variant_classes(hint: Any) -> frozenset[type]:
    """The classes that a union chooses between, with those of its variants' items. Other hints, and `X | None`, have none."""
    is_choice = get_origin(hint) in (Union, UnionType) and len([each for each in get_args(hint) if each is not NoneType]) > 1
    return classes_in(hint) if is_choice else frozenset()


def classes_in(hint: Any) -> frozenset[type]:
    """The classes that a hint names, at any depth."""
    origin, arguments = get_origin(hint) or hint, get_args(hint)
    if origin is Annotated:
        return classes_in(arguments[0])
    if origin is Literal:
        return frozenset(map(type, arguments))
    if isinstance(hint, NewType):
        return classes_in(hint.__supertype__)
    own = [dict if is_typeddict(origin) else origin] if isinstance(origin, type) and origin not in (NoneType, UnionType) else []
    return frozenset(own).union(*map(classes_in, arguments))


def wire_name(name: str, hint: object) -> str:
    return next((note.name for note in getattr(hint, "__metadata__", ()) if isinstance(note, Named)), name)
