"""Checks the values of messages, maps and untyped calls, whose receivers have no contract in this process."""

import contextlib
import functools
import math
from collections.abc import Mapping
from typing import Any

import msgspec

from ._analysis import Analysis
from ._checked import CheckedCodec, UploadCodec
from ._codec import Codec
from ._comparison import attributes_of
from ._errors import DefinitionError, InvalidValueError
from ._plain import plain


class UntypedCodec(Codec):
    """Encodes what an untyped client sends. The receiver has types of its own, so only the data of each record must tell what it was."""

    def __init__(self) -> None:
        super().__init__(Any, Analysis().shape(Any, "the value"))

    def encode(self, value: Any) -> msgspec.Raw:
        raw = self.write(value)
        _check_records(value, is_read_by_class=False)
        return raw


def message_json(payload: Any) -> bytes:
    """Encodes a message. Each record in it must be readable as its own class."""
    data = _json_data(payload, is_whole=False)
    _check_records(payload, is_read_by_class=True)
    return msgspec.json.encode(data)


def map_json(value: Any, hint: Any) -> Any:
    """The plain data of a map's value, which must be readable as the map's type."""
    data = _json_data(value, is_whole=hint is not Any)
    if hint is not Any:
        codec = _codec_of_map(hint)
        codec.compare(value, codec.read(data))
    return data


def _json_data(value: Any, *, is_whole: bool) -> Any:
    data = plain(value, is_json=True, is_whole=is_whole)
    _check_numbers(data)
    return data


def _check_numbers(data: Any) -> None:
    if isinstance(data, float) and not math.isfinite(data):
        raise InvalidValueError(f"JSON has no {data}, so it would be read as None; use None or a string")
    if isinstance(data, dict | list):
        for key, item in data.items() if isinstance(data, dict) else enumerate(data):
            try:
                _check_numbers(item)
            except InvalidValueError as error:
                raise error.within(f"[{key!r}]") from None


def _check_records(value: Any, *, is_read_by_class: bool) -> None:
    if attributes_of(value.__class__) is not None:
        if codec := _codec_of_record(value.__class__, is_read_by_class):
            codec.encode(value)
    elif isinstance(value, Mapping | list | tuple | set | frozenset):
        for key, item in value.items() if isinstance(value, Mapping) else enumerate(value):
            try:
                _check_records(item, is_read_by_class=is_read_by_class)
            except InvalidValueError as error:
                raise error.within(f"[{key!r}]") from None


@functools.lru_cache(maxsize=1024)
def _codec_of_record(cls: Any, is_read_by_class: bool) -> Codec | None:
    """None for a class that no receiver can read, and that only supplies data."""
    with contextlib.suppress(DefinitionError):
        shape = Analysis(is_trusted=not is_read_by_class).shape(cls, cls.__name__)
        return UploadCodec(cls, shape, is_whole=False) if is_read_by_class else CheckedCodec(cls, shape, is_whole=False)
    return None


@functools.lru_cache(maxsize=1024)
def _codec_of_map(hint: Any) -> UploadCodec:
    return UploadCodec(hint, Analysis().shape(hint, "the type"))
