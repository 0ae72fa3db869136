"""The shapes of values. Each describes itself as JSON Schema, and reads plain data where msgspec alone cannot."""

import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any

import msgspec

from ._errors import InvalidValueError
from ._plain import plain

Schema = dict[str, Any]
NO_DEFAULT: Any = object()
INTEGER_KEY = r"^-?\d+$"
INTEGER_KEYS = {"propertyNames": {"type": "string", "pattern": INTEGER_KEY}}


class Definitions:
    """The named schemas of one service."""

    def __init__(self) -> None:
        self.schemas: dict[str, Schema] = {}
        self.names: dict[object, str] = {}

    def reserve(self, owner: object, wanted: str) -> str:
        name = stem = re.sub(r"\W+", "_", wanted).strip("_")
        number = 1
        while name in self.schemas:
            number += 1
            name = f"{stem}{number}"
        self.names[owner], self.schemas[name] = name, {}
        return name

    def refer(self, owner: object, wanted: str, describe: Callable[[], Schema]) -> Schema:
        if owner not in self.names:
            name = self.reserve(owner, wanted)
            self.schemas[name] = describe()
        return {"$ref": f"#/$defs/{self.names[owner]}"}


def invalid(error: msgspec.DecodeError | msgspec.ValidationError) -> InvalidValueError:
    """Moves the path of msgspec's message to its front."""
    problem, _, path = str(error).partition(" - at ")
    return InvalidValueError(problem[:1].lower() + problem[1:], path.rpartition("`$")[2].removesuffix("`"))


def convert(value: Any, hint: Any) -> Any:
    try:
        return msgspec.convert(value, hint)
    except msgspec.ValidationError as error:
        raise invalid(error) from None


def read_at(shape: "Shape", value: Any, step: str) -> Any:
    try:
        return shape.read(value)
    except InvalidValueError as error:
        raise error.within(step) from None


def with_default(schema: Schema, default: Any) -> Schema:
    if default is NO_DEFAULT or default is msgspec.UNSET or default is ...:
        return schema
    try:
        written = plain(default, is_json=True)
    except TypeError:
        return schema
    # JSON has no infinity, which would turn into null.
    return {**schema, "default": written} if msgspec.json.decode(msgspec.json.encode(written)) == written else schema


class Shape:
    #: Whether msgspec would misread it.
    is_foreign = False
    #: Whether msgspec would write it with an extension type.
    has_extension = False
    #: Whether msgspec would write it under other names.
    is_renamed = False
    #: Whether it reads values without the user's validators.
    skips_validators = False
    #: Whether it runs validators on values that no model has validated yet.
    validates_input = False
    #: Whether the user's code may change a value that it reads.
    has_hooks = False
    #: Whether it has a dict whose hint allows any key.
    has_untyped_keys = False

    def schema(self, definitions: Definitions) -> Schema:
        raise NotImplementedError

    def read(self, value: Any) -> Any:
        raise NotImplementedError

    def parts(self) -> Iterable["Shape"]:
        return ()

    def kinds(self) -> Iterable[Any]:
        """The hints of its scalars. Like `classes` and `unions`, this leaves out its parts."""
        return ()

    def classes(self) -> Iterable[type]:
        """The classes of its records."""
        return ()

    def unions(self) -> Iterable[frozenset[type]]:
        """The classes of the variants of each union."""
        return ()


@dataclass(eq=False)
class Scalar(Shape):
    hint: Any
    described: Schema
    has_extension: bool = False
    #: The name of an enum.
    name: str | None = None

    def schema(self, definitions: Definitions) -> Schema:
        return definitions.refer(self.hint, self.name, lambda: self.described) if self.name else dict(self.described)

    def read(self, value: Any) -> Any:
        return convert(value, self.hint)

    def kinds(self) -> Iterable[Any]:
        return (self.hint,)


class WideInteger(Shape):
    is_foreign = True

    def schema(self, definitions: Definitions) -> Schema:
        return {"type": "integer", "format": "int128"}

    def read(self, value: Any) -> Any:
        return int(value) if isinstance(value, str) and re.match(INTEGER_KEY, value) else convert(value, int)


@dataclass(eq=False)
class Constrained(Shape):
    """A shape with further keywords. `check` is a hint by which msgspec checks them."""

    inner: Shape
    keywords: Schema
    check: Any

    def schema(self, definitions: Definitions) -> Schema:
        return self.inner.schema(definitions) | self.keywords

    def read(self, value: Any) -> Any:
        convert(value, self.check)
        return self.inner.read(value)

    def parts(self) -> Iterable[Shape]:
        return (self.inner,)


@dataclass(eq=False)
class Array(Shape):
    build: Callable[[Iterable[Any]], Any]
    item: Shape

    def schema(self, definitions: Definitions) -> Schema:
        unique = {"uniqueItems": True} if self.build in (set, frozenset) else {}
        return {"type": "array", "items": self.item.schema(definitions), **unique}

    def read(self, value: Any) -> Any:
        return self.build(read_at(self.item, item, f"[{index}]") for index, item in enumerate(convert(value, list)))

    def parts(self) -> Iterable[Shape]:
        return (self.item,)


@dataclass(eq=False)
class Tuple(Shape):
    build: Callable[[Iterable[Any]], Any]
    items: list[Shape]

    def schema(self, definitions: Definitions) -> Schema:
        items = [item.schema(definitions) for item in self.items]
        return {"type": "array", "prefixItems": items, "minItems": len(items), "maxItems": len(items)}

    def read(self, value: Any) -> Any:
        if len(convert(value, list)) != len(self.items):
            raise InvalidValueError(f"expected {len(self.items)} items, got {len(value)}")
        return self.build(read_at(shape, value[index], f"[{index}]") for index, shape in enumerate(self.items))

    def parts(self) -> Iterable[Shape]:
        return self.items


@dataclass(eq=False)
class Table(Shape):
    key: Shape
    value: Shape
    has_integer_keys: bool
    has_untyped_keys: bool = False

    def schema(self, definitions: Definitions) -> Schema:
        value = self.value.schema(definitions)
        return {"type": "object", "additionalProperties": value, **(INTEGER_KEYS if self.has_integer_keys else {})}

    def read(self, value: Any) -> Any:
        return {self._key(key): read_at(self.value, item, f"[{key!r}]") for key, item in convert(value, dict).items()}

    def _key(self, key: Any) -> Any:
        is_spelled = self.has_integer_keys and isinstance(key, str) and re.match(INTEGER_KEY, key)
        return read_at(self.key, int(key) if is_spelled else key, f"[{key!r}]")

    def parts(self) -> Iterable[Shape]:
        return (self.key, self.value)


@dataclass(eq=False)
class Field:
    attribute: str
    name: str
    shape: Shape
    is_required: bool
    default: Any = NO_DEFAULT

    @property
    def constant(self) -> Any:
        """The only value of the field, if it can be a tag."""
        return self.shape.described.get("const") if isinstance(self.shape, Scalar) else None


@dataclass(eq=False)
class Record(Shape):
    """A dataclass, a Struct, a TypedDict, or the arguments of a method."""

    owner: object
    name: str
    docs: str
    build: Callable[..., Any]
    is_closed: bool = False
    fields: list[Field] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.has_hooks = hasattr(self.build, "__post_init__")

    def schema(self, definitions: Definitions) -> Schema:
        return definitions.refer(self.owner, self.name, lambda: self._describe(definitions))

    def _describe(self, definitions: Definitions) -> Schema:
        properties = {each.name: with_default(each.shape.schema(definitions), NO_DEFAULT if each.constant else each.default) for each in self.fields}
        required = [each.name for each in self.fields if each.is_required or each.constant]
        schema: Schema = {"type": "object", "properties": properties, "required": required}
        return schema | ({"description": self.docs} if self.docs else {}) | ({"additionalProperties": False} if self.is_closed else {})

    def read(self, value: Any) -> Any:
        found, values = convert(value, dict), {}
        for each in self.fields:
            if each.name in found:
                values[each.attribute] = read_at(each.shape, found[each.name], f".{each.name}")
            elif each.is_required:
                raise InvalidValueError(f"object missing required field `{each.name}`")
        if self.is_closed and (unknown := found.keys() - {each.name for each in self.fields}):
            raise InvalidValueError(f"object contains unknown field `{unknown.pop()}`")
        # A Struct's tag has no attribute.
        values.pop("", None)
        try:
            return self.build(**values)
        except (TypeError, ValueError) as error:
            raise InvalidValueError(str(error)) from None

    def parts(self) -> Iterable[Shape]:
        return (each.shape for each in self.fields)

    def classes(self) -> Iterable[type]:
        return (self.build,) if isinstance(self.build, type) and not issubclass(self.build, dict) else ()


@dataclass(eq=False)
class Choice(Shape):
    """A union. Without a tag, a value is the first variant that keeps the most of it."""

    variants: list[Shape]
    is_nullable: bool
    variant_classes: frozenset[type]

    def _tag(self) -> str | None:
        """The field whose constant differs in all variants."""
        if len(self.variants) < 2 or not all(isinstance(variant, Record) for variant in self.variants):
            return None
        constants = [_constants(variant) for variant in self.variants]
        return next((name for name in constants[0] if len({each.get(name) for each in constants} - {None}) == len(constants)), None)

    def schema(self, definitions: Definitions) -> Schema:
        variants = [variant.schema(definitions) for variant in self.variants]
        schema = variants[0] if len(variants) == 1 else {"oneOf" if self._tag() else "anyOf": variants}
        return {"anyOf": [schema, {"type": "null"}]} if self.is_nullable else schema

    def read(self, value: Any) -> Any:
        if value is None and self.is_nullable:
            return None
        if (tag := self._tag()) and isinstance(value, dict):
            for variant in self.variants:
                if _constants(variant)[tag] == value.get(tag):
                    return variant.read(value)
            raise InvalidValueError(f"expected one of {[_constants(variant)[tag] for variant in self.variants]}", f".{tag}")
        if isinstance(value, dict) and len({each.has_integer_keys for each in self.variants if isinstance(each, Table)}) > 1:
            # The node does not tell the key 1 from "1".
            value = {str(key): item for key, item in value.items()}
        errors, fits = [], []
        # Bytes also accept a string, as base64.
        for variant in sorted(self.variants, key=_is_binary) if isinstance(value, str) else self.variants:
            try:
                fits.append(variant.read(value))
            except InvalidValueError as error:
                errors.append(error)
            if fits and not isinstance(value, dict | list):
                break
        if fits:
            return fits[0] if len(fits) == 1 else min(fits, key=lambda fit: _distance(value, plain(fit, is_whole=True)))
        deepest = max(errors, key=lambda error: len(error.path))
        raise deepest if deepest.path or len(errors) == 1 else InvalidValueError(f"fits no variant: {'; '.join(map(str, errors))}")

    def parts(self) -> Iterable[Shape]:
        return self.variants

    def unions(self) -> Iterable[frozenset[type]]:
        return (self.variant_classes,)


def _is_binary(shape: Shape) -> bool:
    return _is_binary(shape.inner) if isinstance(shape, Constrained) else isinstance(shape, Scalar) and "contentEncoding" in shape.described


def _distance(given: Any, kept: Any) -> tuple[int, int, int]:
    """Counts the fields that a variant has dropped, the values that it has converted, and the fields that it has added."""
    if isinstance(given, dict) and isinstance(kept, dict):
        given, kept = ({str(key): item for key, item in each.items()} for each in (given, kept))
        own = (len(given.keys() - kept.keys()), 0, len(kept.keys() - given.keys()))
        inner = [_distance(item, kept[key]) for key, item in given.items() if key in kept]
    elif isinstance(given, list) and isinstance(kept, list):
        own = (max(len(given) - len(kept), 0), 0, 0)
        inner = [_distance(item, other) for item, other in zip(given, kept, strict=False)]
    else:
        return (0, int(isinstance(given, str) != isinstance(kept, str)), 0)
    dropped, converted, added = map(sum, zip(own, *inner, strict=True))
    return dropped, converted, added


def _constants(shape: Shape) -> dict[str, Any]:
    return {each.name: each.constant for each in shape.fields if each.constant is not None} if isinstance(shape, Record) else {}


def reachable(root: Shape) -> set[Shape]:
    found, pending = {root}, [root]
    while pending:
        new = set(pending.pop().parts()) - found
        found |= new
        pending += new
    return found
