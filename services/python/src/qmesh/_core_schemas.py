"""Derives validators and serializers from pydantic's core schemas. This module is imported only if a hint or a value needs it."""

import copy
import functools
import threading
from collections.abc import Callable, Iterator
from typing import Any, get_args

import pydantic
import pydantic_core
from pydantic_core import core_schema

from ._plain import in_order

Node = dict[str, Any]
_VALIDATORS = ("function-before", "function-after", "function-wrap")
_NOTES = (pydantic.BeforeValidator, pydantic.AfterValidator, pydantic.WrapValidator)
_NORMALIZERS = ("strip_whitespace", "to_lower", "to_upper")
#: The keys under which a schema holds the user's data, and no further schemas.
_DATA = ("default", "expected", "members", "metadata", "custom_error_context")
_MUTABLE = (list, dict, set)
_compiling = threading.Lock()


def nodes(schema: Any) -> Iterator[Node]:
    """A schema, and all schemas in it."""
    if isinstance(schema, list | tuple):
        for each in schema:
            yield from nodes(each)
    elif isinstance(schema, dict):
        is_node = isinstance(schema.get("type"), str)
        if is_node:
            yield schema
        yield from nodes([each for key, each in schema.items() if not (is_node and key in _DATA)])


def _rewrite(schema: Any, change: Callable[[Node], Node], keeps: Callable[[Node], bool] = lambda _: False) -> Any:
    """Copies a schema, and changes each part from the inside out, except those that it `keeps`."""
    if type(schema) in (list, tuple):
        return type(schema)(_rewrite(each, change, keeps) for each in schema)
    if not isinstance(schema, dict):
        return schema
    is_node = isinstance(schema.get("type"), str)
    if is_node and keeps(schema):
        return schema
    copied = {key: each if is_node and key in _DATA else _rewrite(each, change, keeps) for key, each in schema.items()}
    return change(copied) if is_node else copied


def _compile(kind: Any, schema: Any) -> Any:
    """Since 2.11, pydantic ignores the changed schema of a class that is marked as complete, and takes the class's own validator or serializer."""
    with _compiling:
        complete = {node["cls"] for node in nodes(schema) if "cls" in node and vars(node["cls"]).get("__pydantic_complete__")}
        try:
            for cls in complete:
                cls.__pydantic_complete__ = False
            return kind(schema)
        finally:
            for cls in complete:
                cls.__pydantic_complete__ = True


def annotations(hint: Any, classes: list[Any]) -> list[Any]:
    """All hints and notes within a hint, and within the fields of pydantic's classes."""
    found, pending = [], [hint]
    for cls in classes:
        for field in declared_fields(cls).values():
            pending += [field.annotation, *field.metadata]
    aliases = set()
    while pending:
        each = pending.pop()
        found.append(each)
        pending += get_args(each)
        if type(each).__name__ == "TypeAliasType" and each not in aliases:
            aliases.add(each)
            pending.append(each.__value__)
    return found


def trusting_validator(schema: Any, classes: list[Any], notes: list[Any]) -> Any:
    """A validator for values that have been validated before, which does not convert them twice. None if the user has no validators."""
    functions = [note.func for note in notes if isinstance(note, _NOTES)]
    of_instances = []
    for cls in classes:
        if decorators := getattr(cls, "__pydantic_decorators__", None):
            functions += [each.func for each in (*decorators.field_validators.values(), *decorators.model_validators.values())]
            of_instances += [each.func for each in decorators.model_validators.values() if each.info.mode == "after"]

    def change(node: Node) -> Node:
        if node["type"] == "str":
            return node | dict.fromkeys(_NORMALIZERS, False) if is_normalizing else node
        if node["type"] not in _VALIDATORS or (function := node["function"]["function"]) not in functions:
            return node
        if node["schema"]["type"] == "any":
            # Only the validator knows what the value is.
            return node
        settle: Any = _settle_type if node["type"] == "function-wrap" else _settle_fields if function in of_instances else _settle
        return node | {"function": node["function"] | {"function": functools.partial(settle, function)}}

    is_normalizing = any(node.get(name) or node.get("config", {}).get(f"str_{name}") for node in nodes(schema) for name in _NORMALIZERS)
    return _compile(pydantic_core.SchemaValidator, _rewrite(schema, change, _has_serializer)) if functions or is_normalizing else None


def _settle(validate: Callable[..., Any], value: Any, *info: Any) -> Any:
    """Takes a validator's result if it has another type, or if it is final and the value or the other fields may have changed in place."""
    try:
        once = validate(_snapshot(value), *info)
        if type(once) is not type(value) or once == value:
            return once
        return once if (info or isinstance(value, _MUTABLE)) and once == validate(_snapshot(once), *info) else value
    except Exception:
        # A validator need not accept its own result. A commit runs it unchanged, and reports its error.
        return value


def _settle_type(validate: Callable[..., Any], value: Any, handler: Callable[[Any], Any], *info: Any) -> Any:
    """Takes the result of a wrap validator only if it has another type."""
    read = handler(value)
    try:
        once = validate(_snapshot(value), lambda *_: _snapshot(read), *info)
    except Exception:
        # As in `_settle`.
        return read
    return read if type(once) is type(read) else once


def _settle_fields(validate: Callable[..., Any], model: Any, *info: Any) -> Any:
    """Lets a model's validator derive fields and private attributes. A field that it would change at each run keeps its value."""
    stored = _fields_of(model)
    model = validate(model, *info)
    if (once := _fields_of(model)) != stored:
        twice = _fields_of(validate(copy.deepcopy(model), *info))
        for name in once:
            if once[name] != twice[name]:
                object.__setattr__(model, name, stored[name])
    return model


def _fields_of(model: Any) -> dict[str, Any]:
    return {name: _snapshot(getattr(model, name)) for name in declared_fields(type(model))}


def _snapshot(value: Any) -> Any:
    return value.copy() if isinstance(value, _MUTABLE) else value


def declared_fields(cls: Any) -> dict[str, Any]:
    """The fields of a model or of a dataclass of pydantic."""
    return getattr(cls, "__pydantic_fields__", None) or getattr(cls, "model_fields", {})


@functools.cache
def has_serializers(cls: Any) -> bool:
    """Whether the user writes any part of a model in a form of their own."""
    return any(map(_has_serializer, nodes(cls.__pydantic_core_schema__)))


def _has_serializer(node: Node) -> bool:
    """Whether the user writes this value in a form of their own, which its validators then have to read."""
    while True:
        function = node.get("serialization", {}).get("function")
        if function is not None and not (getattr(function, "__module__", None) or "").startswith("pydantic"):
            return True
        if node["type"] not in _VALIDATORS:
            return False
        node = node["schema"]


@functools.cache
def excluded(cls: Any) -> frozenset[str]:
    """The fields that a class may leave out of its public form."""
    return frozenset(name for name, field in declared_fields(cls).items() if field.exclude or getattr(field, "exclude_if", None))


@functools.cache
def serializer(cls: Any, is_whole: bool) -> Any:
    """Writes sets as sorted lists, and excluded fields too if `is_whole`."""

    def change(node: Node) -> Node:
        if node["type"] in ("set", "frozenset") and "serialization" not in node:
            items = core_schema.list_schema(node.get("items_schema"))
            return node | {"serialization": core_schema.plain_serializer_function_ser_schema(_listed, return_schema=items)}
        return _including(node) if is_whole else node

    schema = cls.__pydantic_core_schema__
    if not isinstance(schema, dict) or (changed := _rewrite(schema, change)) == schema:
        return cls.__pydantic_serializer__
    if is_whole and any(node.get("serialization_exclude") for node in nodes(schema)) and not _can_write_excluded():
        raise TypeError(f"pydantic {pydantic.VERSION} would leave out the excluded fields of {cls.__name__}; upgrade qmesh-sdk, or remove `exclude`")
    return _compile(pydantic_core.SchemaSerializer, changed)


@functools.cache
def _can_write_excluded() -> bool:
    """Tries it, because pydantic does not promise that `_compile` works."""
    inner = pydantic.create_model("Inner", hidden=(int, pydantic.Field(default=0, exclude=True)))
    outer = pydantic.create_model("Outer", inner=(inner, inner()))
    schema = _rewrite(outer.__pydantic_core_schema__, _including)
    return bool(_compile(pydantic_core.SchemaSerializer, schema).to_python(outer()) == {"inner": {"hidden": 0}})


def _including(node: Node) -> Node:
    return {key: each for key, each in node.items() if key not in ("serialization_exclude", "serialization_exclude_if")}


def _listed(items: Any) -> list[Any]:
    if isinstance(items, list | tuple):
        return list(items)
    if not isinstance(items, set | frozenset):
        # A union then tries its next variant.
        raise pydantic_core.PydanticSerializationUnexpectedValue("expected a set")
    return in_order(items)
