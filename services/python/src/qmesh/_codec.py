"""Encodes and decodes the values of one type, with msgspec alone where that is exact."""

import contextlib
import functools
from collections.abc import Callable
from typing import Any

import msgspec

from ._analysis import Analysis
from ._defaults import DefaultFiller
from ._errors import InvalidValueError
from ._plain import foreign, plain, quickly, whole_foreign
from ._shapes import Shape, invalid, reachable

_decode_plain = msgspec.msgpack.Decoder().decode


class Codec:
    """With `is_whole`, it also writes the fields that pydantic models exclude."""

    def __init__(self, hint: Any, shape: Shape, *, is_whole: bool = False) -> None:
        self.shape = shape
        self.read = shape.read
        parts = reachable(shape)
        self._encode = msgspec.msgpack.Encoder(enc_hook=whole_foreign if is_whole else foreign).encode
        self._plain = functools.partial(plain, is_whole=is_whole)
        self._filler: DefaultFiller | None = None
        self._decode: Callable[[Any], Any] = lambda raw: shape.read(_decode_plain(raw))
        if not any(part.is_foreign for part in parts):
            # msgspec rejects some unions, such as one of two dataclasses, and names that only a class's own scope has.
            with contextlib.suppress(TypeError, NameError):
                self._decode = msgspec.msgpack.Decoder(hint).decode
                self._filler = filler if (filler := DefaultFiller(shape)).is_needed else None
        self._prepare: Callable[[Any], Any] | None = None
        if hint is Any or any(part.is_renamed for part in parts):
            self._prepare = self._plain
        elif any(part.has_extension for part in parts):
            self._prepare = functools.partial(quickly, is_whole=is_whole)

    def decode(self, raw: msgspec.Raw) -> Any:
        value = self.read_back(raw)
        if self._filler:
            self._filler.fill((value,))
        return value

    def read_back(self, raw: msgspec.Raw) -> Any:
        """Decodes a value that will not be written again."""
        try:
            return self._decode(raw)
        except (msgspec.DecodeError, msgspec.ValidationError) as error:
            raise invalid(error) from None
        except RecursionError:
            raise InvalidValueError("the value is nested too deeply") from None

    def encode(self, value: Any) -> msgspec.Raw:
        return self.write(value)

    def write(self, value: Any) -> msgspec.Raw:
        """Encodes without the checks that a subclass adds to `encode`."""
        try:
            try:
                return msgspec.Raw(self._encode(value if self._prepare is None else self._prepare(value)))
            except OverflowError:
                return msgspec.Raw(self._encode(self._plain(value)))
        except (TypeError, ValueError, AttributeError, OverflowError, RecursionError) as error:
            raise InvalidValueError(str(error)) from None


@functools.lru_cache(maxsize=1024)
def codec_of(hint: Any) -> Codec:
    return Codec(hint, Analysis().shape(hint, "the type"))


UNTYPED = codec_of(Any)
