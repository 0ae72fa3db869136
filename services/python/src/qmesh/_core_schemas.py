"""Derives validators and serializers from pydantic's core schemas. This module is imported only if a hint or a value needs it."""

import functools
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
    copy = {key: each if is_node and key in _DATA else _rewrite(each, change, keeps) for key, each in schema.items()}
    return change(copy) if is_node else copy


def _compile(kind: Any, schema: Any) -> Any:
    # Newer versions would take a nested model's own validator or serializer, and ignore its changed schema.
    return kind(schema, _use_prebuilt=False) if "_use_prebuilt" in (kind.__text_signature__ or "") else kind(schema)


def annotations(hint: Any, classes: list[Any]) -> list[Any]:
    """All hints and notes within a hint, and within the fields of pydantic's classes."""
    found, pending = [], [hint]
    for cls in classes:
        for field in (getattr(cls, "__pydantic_fields__", None) or getattr(cls, "model_fields", {})).values():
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
    """A validator for values that have been validated before, which skips the user's validators. None if there are none."""
    functions = [note.func for note in notes if isinstance(note, _NOTES)]
    deriving = []
    for cls in classes:
        if decorators := getattr(cls, "__pydantic_decorators__", None):
            functions += [each.func for each in (*decorators.field_validators.values(), *decorators.model_validators.values())]
            if getattr(cls, "__private_attributes__", None) or (issubclass(cls, pydantic.BaseModel) and excluded(cls)):
                deriving += [each.func for each in decorators.model_validators.values() if each.info.mode == "after"]

    def change(node: Node) -> Node:
        if node["type"] == "str":
            return node | dict.fromkeys(_NORMALIZERS, False) if is_normalizing else node
        if node["type"] not in _VALIDATORS or (function := node["function"]["function"]) not in functions:
            return node
        if function in deriving:
            return node | {"function": node["function"] | {"function": _keeping_fields(function)}}
        if node["schema"]["type"] == "any":
            # Only the validator knows what the value is.
            return node
        # A chain of one step keeps the name by which other schemas refer to this one.
        return {"type": "chain", "steps": [node["schema"]], "ref": node["ref"]} if "ref" in node else dict(node["schema"])

    is_normalizing = any(node.get(name) or node.get("config", {}).get(f"str_{name}") for node in nodes(schema) for name in _NORMALIZERS)
    return _compile(pydantic_core.SchemaValidator, _rewrite(schema, change, _has_serializer)) if functions or is_normalizing else None


def _has_serializer(node: Node) -> bool:
    """Whether the user writes this value in a form of their own, which its validators then have to read."""
    while True:
        function = node.get("serialization", {}).get("function")
        if function is not None and not (getattr(function, "__module__", None) or "").startswith("pydantic"):
            return True
        if node["type"] not in _VALIDATORS:
            return False
        node = node["schema"]


def _keeping_fields(validate: Callable[..., Any]) -> Callable[..., Any]:
    """Lets a model's validator derive what is not stored, such as private attributes."""

    def derive(model: Any, *info: Any) -> Any:
        stored = {name: value for name, value in vars(model).items() if name in model.model_fields_set}
        model = validate(model, *info)
        vars(model).update(stored)
        return model

    return derive


@functools.cache
def excluded(cls: Any) -> frozenset[str]:
    """The fields that a class may leave out of its public form."""
    fields = getattr(cls, "__pydantic_fields__", None) or getattr(cls, "model_fields", {})
    return frozenset(name for name, field in fields.items() if field.exclude or getattr(field, "exclude_if", None))


@functools.cache
def serializer(cls: Any, is_whole: bool) -> Any:
    """Writes sets as sorted lists, and excluded fields too if `is_whole`."""

    def change(node: Node) -> Node:
        if node["type"] in ("set", "frozenset") and "serialization" not in node:
            items = core_schema.list_schema(node.get("items_schema"))
            return node | {"serialization": core_schema.plain_serializer_function_ser_schema(_listed, return_schema=items)}
        return {key: each for key, each in node.items() if not (is_whole and key in ("serialization_exclude", "serialization_exclude_if"))}

    schema = cls.__pydantic_core_schema__
    if not isinstance(schema, dict) or (changed := _rewrite(schema, change)) == schema:
        return cls.__pydantic_serializer__
    return _compile(pydantic_core.SchemaSerializer, changed)


def _listed(items: Any) -> list[Any]:
    if isinstance(items, list | tuple):
        return list(items)
    if not isinstance(items, set | frozenset):
        # A union then tries its next variant.
        raise pydantic_core.PydanticSerializationUnexpectedValue("expected a set")
    return in_order(items)
