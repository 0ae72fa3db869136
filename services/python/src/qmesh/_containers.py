"""Gives a loaded field the kind of dict that its default has, such as a `defaultdict` or a `Counter`."""

import copy
import dataclasses
from collections.abc import Iterable, Mapping
from typing import Any

import msgspec

from ._analysis import hints_of
from ._comparison import attributes_of
from ._hints import classes_in
from ._plain import is_model


class ContainerRestorer:
    def __init__(self, classes: Iterable[type]) -> None:
        self._defaults = {cls: _special_defaults(cls) for cls in classes}
        self.is_needed = any(self._defaults.values())

    def restore(self, value: Any) -> None:
        if (defaults := self._defaults.get(type(value))) is not None:
            for name in attributes_of(value.__class__) or ():
                item = getattr(value, name)
                self.restore(item)
                if name in defaults and type(item) is dict:
                    assign: Any = msgspec.structs.force_setattr if isinstance(value, msgspec.Struct) else object.__setattr__
                    assign(value, name, _like(defaults[name], item))
        elif isinstance(value, dict | list | tuple):
            for item in value.values() if isinstance(value, dict) else value:
                self.restore(item)


def _like(default: dict[Any, Any], items: dict[Any, Any]) -> dict[Any, Any]:
    made = copy.copy(default)
    made.clear()
    factory = getattr(default, "default_factory", None)
    inner = factory() if factory and any(type(item) is dict for item in items.values()) else None
    for key, item in items.items():
        made[key] = _like(inner, item) if isinstance(inner, dict) and type(item) is dict else item
    return made


def _special_defaults(cls: Any) -> dict[str, dict[Any, Any]]:
    found = {}
    for name, hint, default, factory in _fields(cls):
        # Other factories do not run, because they may hand out ids.
        if any(issubclass(each, Mapping) for each in classes_in(hint)):
            made = factory() if callable(factory) else default
            if isinstance(made, dict) and type(made) is not dict:
                found[name] = made
    return found


def _fields(cls: Any) -> list[tuple[str, Any, Any, Any]]:
    """The name, hint, default and factory of each field."""
    if is_model(cls):
        from ._core_schemas import declared_fields

        fields = {name: each for name, each in declared_fields(cls).items() if not getattr(each, "default_factory_takes_validated_data", False)}
        return [(name, each.annotation, each.default, each.default_factory) for name, each in fields.items()]
    if issubclass(cls, msgspec.Struct):
        return [(each.name, each.type, each.default, each.default_factory) for each in msgspec.structs.fields(cls)]
    hints = hints_of(cls, cls)
    return [(each.name, hints[each.name], each.default, each.default_factory) for each in dataclasses.fields(cls)]
