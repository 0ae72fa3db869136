"""Turns values into plain data: what MessagePack has without extension types."""

import dataclasses
import enum
import functools
import sys
import typing
from collections.abc import Mapping
from typing import Any

import msgspec

from ._hints import wire_name

BINARY = (bytes, bytearray, memoryview)


def plain(value: Any, *, is_json: bool = False) -> Any:
    """Converts any supported value. `quickly` is faster, but knows neither renamed fields nor integers beyond 64 bits."""
    kind = type(value)
    if value is None or kind is str or kind is bool or kind is float:
        return value
    if kind is int:
        return value if -(2**63) <= value < 2**64 else str(value)
    if isinstance(value, BINARY):
        if is_json:
            raise TypeError("JSON has no bytes: encode them as a string")
        return value
    if isinstance(value, enum.Enum):
        return plain(value.value, is_json=is_json)
    if isinstance(value, Mapping):
        return {str(plain(key)) if is_json else plain(key): plain(item, is_json=is_json) for key, item in value.items()}
    if isinstance(value, list | tuple | set | frozenset):
        return [plain(item, is_json=is_json) for item in value]
    if hasattr(kind, "__pydantic_serializer__"):
        return plain(_dump(value), is_json=is_json)
    if isinstance(value, msgspec.Struct) or dataclasses.is_dataclass(kind):
        return _record(value, is_json)
    return quickly(value)


def quickly(value: Any) -> Any:
    return msgspec.to_builtins(value, builtin_types=BINARY, enc_hook=foreign)


def foreign(value: Any) -> Any:
    """Converts a value that msgspec does not know."""
    if hasattr(type(value), "__pydantic_serializer__"):
        return quickly(_dump(value))
    for base in (str, int, float):
        if isinstance(value, base):
            return base(value)
    if isinstance(value, Mapping):
        return quickly(dict(value))
    if core := sys.modules.get("pydantic_core"):
        try:
            return core.to_jsonable_python(value)
        except ValueError:
            pass
    raise TypeError(f"a value of the type {type(value).__qualname__} cannot be sent")


def _dump(model: Any) -> Any:
    return model.__pydantic_serializer__.to_python(model, by_alias=True, round_trip=True, warnings=False)


def _record(value: Any, is_json: bool) -> Any:
    fields = ((name, getattr(value, attribute)) for attribute, name in _names(value.__class__))
    record = {name: plain(item, is_json=is_json) for name, item in fields if item is not msgspec.UNSET}
    if not isinstance(value, msgspec.Struct):
        return record
    config = value.__struct_config__
    if config.tag_field is not None:
        record = {config.tag_field: config.tag, **record}
    return list(record.values()) if config.array_like else record


@functools.cache
def _names(cls: Any) -> list[tuple[str, str]]:
    """The attributes of a record, each with its name in the contract."""
    if issubclass(cls, msgspec.Struct):
        return list(zip(cls.__struct_fields__, cls.__struct_encode_fields__, strict=True))
    hints = typing.get_type_hints(cls, localns={cls.__name__: cls}, include_extras=True)
    return [(field.name, wire_name(field.name, hints[field.name])) for field in dataclasses.fields(cls)]
