"""Turns values into plain data: what MessagePack has without extension types."""

import dataclasses
import enum
import functools
import sys
import typing
from collections.abc import Callable, Iterable, Mapping
from typing import Any

import msgspec

from ._hints import wire_name

BINARY = (bytes, bytearray, memoryview)


def plain(value: Any, *, is_json: bool = False, is_whole: bool = False) -> Any:
    """Converts any supported value, with the excluded fields of models if `is_whole`.

    `quickly` is faster, but knows neither renamed fields nor integers beyond 64 bits, and does not sort sets.
    """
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
        return {str(plain(key)) if is_json else plain(key): plain(item, is_json=is_json, is_whole=is_whole) for key, item in value.items()}
    if isinstance(value, list | tuple | set | frozenset):
        return [plain(item, is_json=is_json, is_whole=is_whole) for item in (in_order(value) if isinstance(value, set | frozenset) else value)]
    if is_model(kind):
        return plain(_dump(value, is_whole), is_json=is_json, is_whole=is_whole)
    if isinstance(value, msgspec.Struct) or dataclasses.is_dataclass(kind):
        return _record(value, lambda item: plain(item, is_json=is_json, is_whole=is_whole))
    return quickly(value, is_whole)


def in_order(items: Iterable[Any]) -> list[Any]:
    """The items of a set, in an order that does not depend on the process's hashes."""
    listed = list(items)
    if {type(item) for item in listed} in ({str}, {int}):
        return sorted(listed)
    return sorted(listed, key=lambda item: repr(plain(item, is_whole=True)))


def is_model(cls: type) -> bool:
    """Whether this is a model or a dataclass of pydantic. Its URLs have a serializer too, but no fields."""
    return hasattr(cls, "__pydantic_decorators__") and hasattr(cls, "__pydantic_serializer__")


def quickly(value: Any, is_whole: bool = False) -> Any:
    return msgspec.to_builtins(value, builtin_types=BINARY, enc_hook=whole_foreign if is_whole else foreign)


def foreign(value: Any, is_whole: bool = False) -> Any:
    """Converts a value that msgspec does not know."""
    if is_model(type(value)):
        return quickly(_dump(value, is_whole), is_whole)
    for base in (str, int, float):
        if isinstance(value, base):
            return base(value)
    if isinstance(value, Mapping):
        return quickly(dict(value), is_whole)
    if core := sys.modules.get("pydantic_core"):
        try:
            return core.to_jsonable_python(value)
        except ValueError:
            pass
    raise TypeError(f"a value of the type {type(value).__qualname__} cannot be sent")


def whole_foreign(value: Any) -> Any:
    return foreign(value, is_whole=True)


def _dump(model: Any, is_whole: bool) -> Any:
    from ._core_schemas import serializer

    return serializer(model.__class__, is_whole).to_python(model, by_alias=True, round_trip=True, warnings=False)


def _record(value: Any, convert: Callable[[Any], Any]) -> Any:
    fields = ((name, getattr(value, attribute)) for attribute, name in _names(value.__class__))
    record = {name: convert(item) for name, item in fields if item is not msgspec.UNSET}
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
