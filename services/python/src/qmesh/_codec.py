"""Encodes and decodes the values of one type, with msgspec alone where that is exact."""

import contextlib
import functools
from collections.abc import Callable
from typing import Any

import msgspec

from ._analysis import Analysis
from ._errors import InvalidValueError
from ._plain import foreign, plain, quickly
from ._shapes import Shape, invalid, reachable

_encode = msgspec.msgpack.Encoder(enc_hook=foreign).encode
_decode_plain = msgspec.msgpack.Decoder().decode


class Codec:
    def __init__(self, hint: Any, shape: Shape) -> None:
        self.shape = shape
        self.read = shape.read
        parts = reachable(shape)
        self._decode: Callable[[Any], Any] = lambda raw: shape.read(_decode_plain(raw))
        if not any(part.is_foreign for part in parts):
            # msgspec rejects some unions, such as one of two dataclasses, and names that only a class's own scope has.
            with contextlib.suppress(TypeError, NameError):
                self._decode = msgspec.msgpack.Decoder(hint).decode
        self._prepare: Callable[[Any], Any] | None = None
        if hint is Any or any(part.is_renamed for part in parts):
            self._prepare = plain
        elif any(part.has_extension for part in parts):
            self._prepare = quickly

    def decode(self, raw: msgspec.Raw) -> Any:
        try:
            return self._decode(raw)
        except (msgspec.DecodeError, msgspec.ValidationError) as error:
            raise invalid(error) from None
        except RecursionError:
            raise InvalidValueError("the value is nested too deeply") from None

    def encode(self, value: Any) -> msgspec.Raw:
        try:
            try:
                return msgspec.Raw(_encode(value if self._prepare is None else self._prepare(value)))
            except OverflowError:
                return msgspec.Raw(_encode(plain(value)))
        except (TypeError, ValueError, AttributeError, OverflowError, RecursionError) as error:
            raise InvalidValueError(str(error)) from None


@functools.lru_cache(maxsize=1024)
def codec_of(hint: Any) -> Codec:
    return Codec(hint, Analysis().shape(hint, "the type"))


UNTYPED = codec_of(Any)
