# ruff: noqa: E501
"""Written by `qmesh contract show --as python`, for `qmesh.client(...)`."""

from __future__ import annotations

import datetime
from collections.abc import AsyncIterable, AsyncIterator
from dataclasses import dataclass
from typing import Literal, Protocol, TypeAlias

import qmesh


@dataclass(kw_only=True)
class Hop:
    caller: str
    remaining_seconds: float | None = None
    trace_id: str | None = None


@dataclass(kw_only=True)
class Status:
    """A gRPC-style error with a code and a message. Methods generated from `.proto` files return it, and any
    other method may.

    It can also end a stream: after `sender.fail(status.into())`, the receiver gets a [`Failure`] with this
    [code](Failure::code), and with the message as its [detail](Failure::detail).
    """

    code: Code
    """The error category."""
    message: str
    """A human-readable message."""


Code: TypeAlias = Literal["Cancelled", "Unknown", "InvalidArgument", "DeadlineExceeded", "NotFound", "AlreadyExists", "PermissionDenied", "ResourceExhausted", "FailedPrecondition", "Aborted", "OutOfRange", "Unimplemented", "Internal", "Unavailable", "DataLoss", "Unauthenticated"]
"""An error category: one of the 16 gRPC status codes other than `OK`.

Cancelled: The caller cancelled the call.

Unknown: No other code applies, or the outcome of the call is unknown.

InvalidArgument: The arguments are invalid, regardless of the service's state.

DeadlineExceeded: The deadline expired. The call may have taken effect.

NotFound: The requested resource does not exist.

AlreadyExists: The resource that the call tried to create already exists.

PermissionDenied: The caller is authenticated, but not authorized for this call.

ResourceExhausted: A quota or another limit was reached.

FailedPrecondition: The service is not in the state that the call requires.

Aborted: The service aborted the operation. This is the default for errors without a code.

OutOfRange: The call went past the valid range.

Unimplemented: The service does not support this operation.

Internal: The service had an internal error.

Unavailable: The service is temporarily unavailable. Clients retry such calls, so use it only if the call had no
effect.

DataLoss: Data was permanently lost or corrupted.

Unauthenticated: The caller is not authenticated.
"""


@qmesh.contract("languages.Middle")
class Middle(Protocol):
    @qmesh.reads
    async def visit(self) -> list[Hop]:
        """Returns what each handler from here on knows about its call.

        Raises qmesh.ServiceError; error.value_as(Status) reads its value.
        """
        ...

    @qmesh.reads
    async def hold(self) -> None:
        """Waits in the last handler until the call is cancelled.

        Raises qmesh.ServiceError; error.value_as(Status) reads its value.
        """
        ...


@dataclass(kw_only=True)
class Sample:
    int32: int
    uint32: int
    int64: int
    uint64: int
    real: float
    flag: bool
    text: str
    data: bytes
    reals: list[float | None]
    by_name: dict[str, int]
    by_number: dict[int, str]
    pair: tuple[int, str]
    color: Color
    shapes: list[Shape]
    tree: Tree
    day: datetime.date
    instant: datetime.datetime
    maybe: int | None = None


@dataclass(kw_only=True)
class ShapeCircle:
    kind: Literal["circle"] = "circle"
    radius: float


@dataclass(kw_only=True)
class ShapeBitmap:
    kind: Literal["bitmap"] = "bitmap"
    pixels: bytes
    serial: int


@dataclass(kw_only=True)
class ShapeEmpty:
    kind: Literal["empty"] = "empty"


@dataclass(kw_only=True)
class RustStatus:
    """A gRPC-style error with a code and a message. Methods generated from `.proto` files return it, and any
    other method may.

    It can also end a stream: after `sender.fail(status.into())`, the receiver gets a [`Failure`] with this
    [code](Failure::code), and with the message as its [detail](Failure::detail).
    """

    code: RustCode
    """The error category."""
    message: str
    """A human-readable message."""


@dataclass(kw_only=True)
class Tree:
    label: str
    children: list[Tree]


RustCode: TypeAlias = Literal["Cancelled", "Unknown", "InvalidArgument", "DeadlineExceeded", "NotFound", "AlreadyExists", "PermissionDenied", "ResourceExhausted", "FailedPrecondition", "Aborted", "OutOfRange", "Unimplemented", "Internal", "Unavailable", "DataLoss", "Unauthenticated"]
"""An error category: one of the 16 gRPC status codes other than `OK`.

Cancelled: The caller cancelled the call.

Unknown: No other code applies, or the outcome of the call is unknown.

InvalidArgument: The arguments are invalid, regardless of the service's state.

DeadlineExceeded: The deadline expired. The call may have taken effect.

NotFound: The requested resource does not exist.

AlreadyExists: The resource that the call tried to create already exists.

PermissionDenied: The caller is authenticated, but not authorized for this call.

ResourceExhausted: A quota or another limit was reached.

FailedPrecondition: The service is not in the state that the call requires.

Aborted: The service aborted the operation. This is the default for errors without a code.

OutOfRange: The call went past the valid range.

Unimplemented: The service does not support this operation.

Internal: The service had an internal error.

Unavailable: The service is temporarily unavailable. Clients retry such calls, so use it only if the call had no
effect.

DataLoss: Data was permanently lost or corrupted.

Unauthenticated: The caller is not authenticated.
"""
Color: TypeAlias = Literal["red", "dark_green"]
Shape: TypeAlias = ShapeCircle | ShapeBitmap | ShapeEmpty


@qmesh.contract("languages.Rust")
class Rust(Protocol):
    @qmesh.reads
    async def echo(self, route: list[str], sample: Sample) -> Sample:
        """Raises qmesh.ServiceError; error.value_as(RustStatus) reads its value."""
        ...

    @qmesh.reads
    async def spell(self, route: list[str], sample: Sample) -> list[str]:
        """Returns the scalars and keys as text, which shows a mistake that decoding and encoding share.

        Raises qmesh.ServiceError; error.value_as(RustStatus) reads its value.
        """
        ...

    @qmesh.reads
    def repeat(self, route: list[str], items: AsyncIterable[Sample]) -> AsyncIterator[Sample]:
        """Raises qmesh.ServiceError; error.value_as(RustStatus) reads its value."""
        ...

    @qmesh.reads
    def repeat_reals(self, route: list[str], items: AsyncIterable[float]) -> AsyncIterator[float]:
        """Raises qmesh.ServiceError; error.value_as(RustStatus) reads its value."""
        ...

    @qmesh.reads
    @qmesh.one_way
    async def note(self, route: list[str], sample: Sample) -> None: ...

    @qmesh.reads
    async def noted(self) -> Sample:
        """Waits for the next sample whose route has ended here."""
        ...

    @qmesh.reads
    async def fail(self, route: list[str], code: int, message: str) -> None:
        """Raises qmesh.ServiceError; error.value_as(RustStatus) reads its value."""
        ...
