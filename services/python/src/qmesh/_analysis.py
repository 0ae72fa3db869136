"""Finds the shape of a type hint, or explains why it has none."""

import collections.abc
import dataclasses
import datetime
import decimal
import enum
import inspect
import sys
import types
import typing
import uuid
from typing import Annotated, Any, Literal, TypeVar, get_args, get_origin

import msgspec

from ._errors import DefinitionError
from ._hints import Width, variant_classes, wire_name
from ._shapes import NO_DEFAULT, Array, Choice, Constrained, Definitions, Field, Record, Scalar, Schema, Shape, Table, Tuple, WideInteger

_BYTES = {"type": "string", "contentEncoding": "base64"}
_SCALARS: dict[Any, Schema] = {
    Any: {},
    types.NoneType: {"type": "null"},
    bool: {"type": "boolean"},
    int: {"type": "integer", "format": "int64"},
    float: {"type": "number", "format": "double"},
    str: {"type": "string"},
    bytes: _BYTES,
    bytearray: _BYTES,
    datetime.datetime: {"type": "string", "format": "date-time"},
    datetime.date: {"type": "string", "format": "date"},
    datetime.time: {"type": "string", "format": "time"},
    datetime.timedelta: {"type": "string", "format": "duration"},
    uuid.UUID: {"type": "string", "format": "uuid"},
    decimal.Decimal: {"type": "string", "format": "decimal"},
}
_ARRAYS: dict[Any, Any] = {list: list, set: set, frozenset: frozenset, collections.abc.Sequence: list, collections.abc.Set: set}
_TABLES = (dict, collections.abc.Mapping, collections.abc.MutableMapping)
_KEYWORDS = {"gt": "exclusiveMinimum", "ge": "minimum", "lt": "exclusiveMaximum", "le": "maximum", "multiple_of": "multipleOf"}
_KEYWORDS |= {"pattern": "pattern", "description": "description"}
_REMEDY = "use a dataclass, a msgspec Struct, a pydantic model, a TypedDict, an enum, a collection, or a scalar such as str, bytes or datetime"


def hints_of(owner: Any, cls: type | None = None) -> dict[str, Any]:
    """Resolves the annotations of a class or a function."""
    try:
        return typing.get_type_hints(owner, localns={cls.__name__: cls} if cls else None, include_extras=True)
    except NameError as error:
        raise DefinitionError(f"{owner.__qualname__}: {error}; define or import that type at the top of the module, outside `if TYPE_CHECKING`") from None


def signature_of(function: Any) -> inspect.Signature:
    """Does not evaluate annotations, which since Python 3.14 may name later classes without quotes."""
    if sys.version_info >= (3, 14):
        import annotationlib

        return inspect.signature(function, annotation_format=annotationlib.Format.STRING)
    return inspect.signature(function)


def docs_of(owner: Any) -> str:
    docs = inspect.cleandoc(owner.__doc__ or "")
    # A dataclass without a docstring gets its signature as one.
    return "" if docs.startswith(f"{owner.__name__}(") else docs


class Analysis:
    """Remembers the records that it has seen, so that types may be recursive. `where` names a hint in errors.

    With `is_trusted`, the shapes read values that this program's models have already validated.
    """

    def __init__(self, *, is_trusted: bool = False) -> None:
        self._is_trusted = is_trusted
        self._records: dict[Any, Shape] = {}
        self._aliases: list[Any] = []

    def shape(self, hint: Any, where: str) -> Shape:
        hint = types.NoneType if hint is None else hint
        origin, arguments = get_origin(hint) or hint, get_args(hint)
        if origin is Annotated:
            return self._annotated(hint, where)
        if origin in (typing.Required, typing.NotRequired, typing.Final):
            return self.shape(arguments[0], where)
        if origin in (typing.Union, types.UnionType):
            variants = [self.shape(each, where) for each in arguments if each not in (types.NoneType, msgspec.UnsetType)]
            return Choice(variants, types.NoneType in arguments, variant_classes(hint)) if variants else self.shape(None, where)
        if origin is Literal:
            return _enumeration(hint, arguments, where)
        if isinstance(hint, TypeVar):
            return self.shape(hint.__bound__ or Any, where)
        if isinstance(hint, typing.NewType):
            return self.shape(hint.__supertype__, where)
        if type(origin).__name__ == "TypeAliasType":
            return self._alias(origin, arguments, where)
        if origin in _SCALARS:
            return Scalar(hint, _SCALARS[origin], has_extension=hint in (Any, datetime.datetime))
        if origin in _ARRAYS:
            return Array(_ARRAYS[origin], self.shape(arguments[0] if arguments else Any, where))
        if origin is tuple:
            if not arguments or arguments[-1] is ...:
                return Array(tuple, self.shape(arguments[0] if arguments else Any, where))
            return Tuple(tuple, [self.shape(each, where) for each in arguments])
        if origin in _TABLES:
            return self._table(*(arguments or (Any, Any)), where=where)
        if isinstance(origin, type):
            return self._records.get(hint) or self._class(hint, origin, where)
        raise DefinitionError(f"{where}: the type {hint!r} is not supported; {_REMEDY}")

    def _alias(self, alias: Any, arguments: tuple[Any, ...], where: str) -> Shape:
        if alias in self._aliases:
            raise DefinitionError(f"{where}: the alias {alias} contains itself; put the recursion into a dataclass")
        self._aliases.append(alias)
        shape = self.shape(alias.__value__[arguments] if arguments else alias.__value__, where)
        self._aliases.pop()
        return shape

    def _annotated(self, hint: Any, where: str) -> Shape:
        base, *notes = get_args(hint)
        if any(type(note).__module__.partition(".")[0] in ("pydantic", "annotated_types") for note in notes):
            return _model(hint, where, self._is_trusted)
        shape = WideInteger() if Width("int128") in notes else self.shape(base, where)
        for note in notes:
            if isinstance(note, Width):
                shape = Constrained(shape, {"format": note.format}, Any)
            elif isinstance(note, msgspec.Meta):
                shape = _constrained(shape, base, note, where)
        return shape

    def _table(self, key: Any, value: Any, *, where: str) -> Shape:
        shape, definitions = self.shape(str if key is Any else key, where), Definitions()
        schema = shape.schema(definitions)
        kind = next(iter(definitions.schemas.values()), schema).get("type")
        if kind not in ("string", "integer") or "contentEncoding" in schema:
            raise DefinitionError(f"{where}: keys of the type {key!r} are not supported; use str or int keys, or a list of pairs")
        return Table(shape, self.shape(value, where), kind == "integer", has_untyped_keys=key is Any)

    def _class(self, hint: Any, cls: Any, where: str) -> Shape:
        if hasattr(cls, "__get_pydantic_core_schema__") or hasattr(cls, "__pydantic_validator__"):
            return _model(hint, where, self._is_trusted)
        if issubclass(cls, enum.Flag):
            raise DefinitionError(f"{where}: the flags {cls.__name__} are not supported; use a set of an enum")
        if issubclass(cls, enum.Enum):
            shape = _enumeration(cls, [member.value for member in cls], where)
            shape.name = cls.__name__
            shape.described |= {"description": docs} if (docs := docs_of(cls)) else {}
            return shape
        is_tuple = issubclass(cls, tuple) and hasattr(cls, "_fields")
        is_typed_dict = issubclass(cls, dict) and hasattr(cls, "__required_keys__")
        if not (is_tuple or is_typed_dict or dataclasses.is_dataclass(cls) or issubclass(cls, msgspec.Struct)):
            raise DefinitionError(f"{where}: the type {cls.__qualname__} is not supported; {_REMEDY}")
        bound = dict(zip(getattr(cls, "__parameters__", ()), get_args(hint), strict=False))
        hints = {name: _substitute(each, bound) for name, each in hints_of(cls, cls).items()}
        aliases, self._aliases = self._aliases, []
        try:
            if is_tuple:
                row = self._records[hint] = Tuple(cls._make, [])
                row.items = [self.shape(hints.get(name, Any), f"{cls.__name__}.{name}") for name in cls._fields]
                return row
            return self._record(hint, cls, hints)
        finally:
            self._aliases = aliases

    def _record(self, hint: Any, cls: Any, hints: dict[str, Any]) -> Record:
        name = "_".join(getattr(each, "__name__", "") for each in (cls, *get_args(hint)))
        record = self._records[hint] = Record(hint, name, docs_of(cls), cls)

        def add(attribute: str, name: str, is_required: bool, default: Any = NO_DEFAULT, factory: Any = None) -> None:
            default = factory() if factory in (list, dict, set) else default
            record.fields.append(Field(attribute, name, self.shape(hints[attribute], f"{cls.__name__}.{attribute}"), is_required, default))

        if issubclass(cls, msgspec.Struct):
            config = cls.__struct_config__
            if config.array_like:
                raise DefinitionError(f"{cls.__name__}: `array_like` is not supported; remove it, or use a NamedTuple")
            record.is_closed = config.forbid_unknown_fields
            if config.tag_field is not None:
                record.fields.append(Field("", config.tag_field, self.shape(Literal[config.tag], cls.__name__), is_required=False))
            for info in msgspec.structs.fields(cls):
                add(info.name, info.encode_name, info.required, NO_DEFAULT if info.default is msgspec.NODEFAULT else info.default, info.default_factory)
        elif dataclasses.is_dataclass(cls):
            if any(isinstance(each, dataclasses.InitVar) for each in hints.values()) or not all(each.init for each in dataclasses.fields(cls)):
                raise DefinitionError(f"{name}: InitVar and `init=False` are not supported; use an ordinary field, or a property")
            for each in dataclasses.fields(cls):
                default = NO_DEFAULT if each.default is dataclasses.MISSING else each.default
                is_required = default is NO_DEFAULT and each.default_factory is dataclasses.MISSING
                add(each.name, wire_name(each.name, hints[each.name]), is_required, default, each.default_factory)
            record.is_foreign = record.is_renamed = any(each.name != each.attribute for each in record.fields)
        else:
            for key, annotation in hints.items():
                # `__required_keys__` overlooks these marks in postponed annotations.
                mark = get_origin(annotation)
                add(key, key, mark is typing.Required or (mark is not typing.NotRequired and key in cls.__required_keys__))
        return record


def _substitute(hint: Any, bound: dict[Any, Any]) -> Any:
    if isinstance(hint, TypeVar):
        return bound.get(hint, hint)
    parameters = getattr(hint, "__parameters__", ()) if get_origin(hint) else ()
    return hint[tuple(bound.get(each, each) for each in parameters)] if parameters else hint


def _enumeration(hint: Any, values: collections.abc.Sequence[Any], where: str) -> Scalar:
    kinds = {type(value) for value in values}
    if kinds not in ({str}, {int}):
        raise DefinitionError(f"{where}: the values of {hint!r} must be all strings or all integers")
    is_constant = len(values) == 1 and get_origin(hint) is Literal
    return Scalar(hint, {"type": "string" if kinds == {str} else "integer", **({"const": values[0]} if is_constant else {"enum": list(values)})})


def _constrained(shape: Shape, base: Any, meta: msgspec.Meta, where: str) -> Shape:
    keywords = {keyword: getattr(meta, name) for name, keyword in _KEYWORDS.items() if getattr(meta, name) is not None}
    outer: Any = list if isinstance(shape, Array) else dict if isinstance(shape, Table) else base if isinstance(shape, Scalar | Constrained) else Any
    # The length of bytes has no keyword, because the schema describes their base64.
    if unit := {list: "Items", dict: "Properties", str: "Length"}.get(outer):
        keywords |= {f"{end}{unit}": length for end, length in (("min", meta.min_length), ("max", meta.max_length)) if length is not None}
    check = Annotated[outer, meta]
    try:
        msgspec.msgpack.Decoder(check)
    except (TypeError, ValueError) as error:
        raise DefinitionError(f"{where}: {error}") from None
    return Constrained(shape, keywords | (meta.extra_json_schema or {}), check)


def _model(hint: Any, where: str, is_trusted: bool) -> Shape:
    try:
        from ._pydantic import Model
    except ImportError:
        raise DefinitionError(f"{where}: these constraints need pydantic 2; install it, or use msgspec.Meta") from None
    return Model(hint, where, is_trusted)
