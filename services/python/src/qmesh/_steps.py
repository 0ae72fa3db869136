"""A step's function with its arguments, their fingerprint, and the type of its result."""

import collections.abc
import contextlib
import copy
import dataclasses
import datetime
import decimal
import enum
import functools
import inspect
import sys
import types
import typing
import uuid
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import msgspec

from ._analysis import signature_of
from ._errors import DefinitionError
from ._plain import is_model, plain
from ._run_values import RecordedCodec, recorded_codec

if TYPE_CHECKING:
    from ._attempts import Attempt

_SIMPLE = frozenset((str, int, float, bool, types.NoneType, bytes))
_SCALARS = (
    str,
    int,
    float,
    types.NoneType,
    bytes,
    enum.Enum,
    uuid.UUID,
    decimal.Decimal,
    datetime.date,
    datetime.time,
    datetime.timedelta,
)
_encode = msgspec.msgpack.Encoder().encode


class Step:
    def __init__(
        self,
        name: str,
        function: Callable[..., Any],
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
        *,
        has_result: bool,
    ) -> None:
        if not callable(function):
            if inspect.iscoroutine(function):
                function.close()
            raise TypeError(
                f'a step takes a function and then its arguments: flow.step("{name}", charge, cents)'
            )
        self.name = name
        self.function = function
        #: None for a compensation, whose result is dropped.
        self.codec = _result_codec(function) if has_result else None
        is_simple = _SIMPLE.issuperset(map(type, (*args, *kwargs.values())))
        #: None unless there are arguments, and all of them are data.
        self.fingerprint = _fingerprint(args, kwargs, is_simple=is_simple)
        #: The result that this process has sent, which needs no check when it returns.
        self.sent: msgspec.Raw | None = None
        self.is_cancelled = False
        self.attempt: Attempt | None = None
        self._is_copied = not is_simple and self.fingerprint is not None
        self._arguments = args, kwargs
        self._arguments = self.arguments()

    def arguments(self) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """Data is copied, because a replay would not repeat what an attempt does to it."""
        return copy.deepcopy(self._arguments) if self._is_copied else self._arguments

    def cancel(self) -> None:
        self.is_cancelled = True
        if self.attempt is not None:
            self.attempt._cancel()


def _result_codec(function: Any) -> RecordedCodec:
    """The codec of a function's return hint, or of `Any`. The hints of its parameters may name anything."""
    while isinstance(function, functools.partial):
        function = function.func
    if isinstance(function, type):
        return recorded_codec(function, "the result of a step")
    if not inspect.isroutine(function) and not hasattr(function, "__wrapped__"):
        function = type(function).__call__
    try:
        annotation = getattr(function, "__annotations__", {}).get("return", Any)
    except NameError:
        # Python 3.14 evaluates all annotations at this point.
        annotation = signature_of(function).return_annotation
    if annotation is inspect.Signature.empty:
        annotation = Any
    return _codec_of(annotation, getattr(function, "__module__", None))


@functools.lru_cache(maxsize=1024)
def _codec_of(annotation: Any, module: str | None) -> RecordedCodec:
    holder = types.SimpleNamespace(__annotations__={"return": annotation})
    namespace = getattr(sys.modules.get(module or ""), "__dict__", {})
    try:
        hint = typing.get_type_hints(holder, namespace, include_extras=True)["return"]
    except NameError as error:
        raise DefinitionError(
            f"the result of a step: {error}; define that type at the top of the module"
        ) from None
    if typing.get_origin(hint) in (collections.abc.Awaitable, collections.abc.Coroutine):
        hint = typing.get_args(hint)[-1]
    if hint in (typing.NoReturn, typing.Never):
        hint = None
    return recorded_codec(hint, "the result of a step")


def _fingerprint(args: tuple[Any, ...], kwargs: dict[str, Any], *, is_simple: bool) -> msgspec.Raw | None:
    if not args and not kwargs:
        return None
    arguments = [args, dict(sorted(kwargs.items()))]
    try:
        if is_simple:
            # Only `plain` writes integers beyond 64 bits.
            with contextlib.suppress(OverflowError):
                return msgspec.Raw(_encode(arguments))
        return msgspec.Raw(_encode(plain(arguments, is_whole=True))) if _is_data(arguments) else None
    except (TypeError, ValueError, NameError, RecursionError):
        # Such as a dict with tuples as its keys, or a list that contains itself.
        return None


def _is_data(value: Any) -> bool:
    """`plain` takes more, depending on the imported modules, and would use up an iterator."""
    if isinstance(value, _SCALARS):
        return True
    if isinstance(value, list | tuple | set | frozenset):
        return all(map(_is_data, value))
    if isinstance(value, dict):
        return all(map(_is_data, value.items()))
    if isinstance(value, bytearray) or is_model(type(value)):
        return True
    if isinstance(value, msgspec.Struct):
        return _is_data(msgspec.structs.astuple(value))
    if dataclasses.is_dataclass(type(value)):
        return all(_is_data(getattr(value, field.name)) for field in dataclasses.fields(value))
    return False
