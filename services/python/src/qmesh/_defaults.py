"""Fields that have their default: which of them are written, and which are left out."""

import dataclasses
from collections.abc import Iterable
from typing import Any, Literal, get_origin

from ._shapes import Record, Shape, reachable

_COLLECTIONS = (list, tuple, set, frozenset)


class DefaultFiller:
    """Gives decoded dataclasses their absent fields. msgspec leaves them to the class, and would then not write them."""

    def __init__(self, shape: Shape) -> None:
        records = [part for part in reachable(shape) if isinstance(part, Record)]
        self._defaults = {cls: defaults for record in records for cls in record.classes() if (defaults := _inherited(cls))}
        #: For each class, the fields that may hold further records.
        self._nested: dict[type, set[str]] = {}
        for record in records:
            for cls in record.classes():
                nested = {each.attribute for each in record.fields if any(isinstance(part, Record) for part in reachable(each.shape))}
                self._nested.setdefault(cls, set()).update(nested)
        self.is_needed = bool(self._defaults)

    def fill(self, values: Iterable[Any]) -> None:
        for value in values:
            kind = type(value)
            if (nested := self._nested.get(kind)) is not None:
                if kind in self._defaults and len(value.__dict__) != len(kind.__dataclass_fields__):
                    value.__dict__.update(self._defaults[kind] | value.__dict__)
                if nested:
                    self.fill([getattr(value, name) for name in nested])
            elif kind is dict:
                self.fill(value.values())
            elif isinstance(value, _COLLECTIONS):
                self.fill(value)


def _inherited(cls: Any) -> dict[str, Any]:
    """The defaults that an instance of a dataclass can take from its class."""
    fields = dataclasses.fields(cls) if cls.__dictoffset__ and dataclasses.is_dataclass(cls) else ()
    return {each.name: each.default for each in fields if each.default is not dataclasses.MISSING and getattr(cls, each.name, None) is each.default}


def drop_unset(value: Any, data: Any) -> None:
    """Removes the fields that were never set from the plain data of pydantic models, unless the receiver needs them."""
    if isinstance(value, list | tuple) and isinstance(data, list):
        for item, written in zip(value, data, strict=False):
            drop_unset(item, written)
    elif isinstance(value, dict) and isinstance(data, dict):
        for item, written in zip(value.values(), data.values(), strict=False):
            drop_unset(item, written)
    elif hasattr(value, "__pydantic_fields_set__") and isinstance(data, dict):
        for name, field in type(value).model_fields.items():
            key, item = field.serialization_alias or name, getattr(value, name)
            if name not in value.model_fields_set and _is_default(field, item):
                data.pop(key, None)
            else:
                drop_unset(item, data.get(key))
    elif dataclasses.is_dataclass(value) and isinstance(data, dict):
        for each in dataclasses.fields(value):
            drop_unset(getattr(value, each.name), data.get(each.name))


def _is_default(field: Any, item: Any) -> bool:
    """A tag selects its variant, and a factory such as `uuid4` would give the receiver another value."""
    if get_origin(field.annotation) is Literal and len(field.annotation.__args__) == 1:
        return False
    if field.default_factory is not None:
        return field.default_factory in (list, dict, set) and not item
    return bool(item == field.default)
