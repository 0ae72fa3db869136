"""Compares a value with what was decoded from it, and names the first thing that has changed."""

import dataclasses
import enum
import functools
from collections import deque
from collections.abc import Mapping, Set
from typing import Any

import msgspec

from ._errors import InvalidValueError
from ._plain import in_order, is_model, plain

_SEQUENCES = (list, tuple, deque)
_UNTYPED = (str, list, dict, int)


@dataclasses.dataclass(frozen=True)
class Comparison:
    """A value that only stands for one of the declared type, such as a dict for a dataclass, may be converted."""

    #: The declared records.
    classes: tuple[type, ...]
    #: The classes of each union's variants.
    unions: list[frozenset[type]]
    #: State must also keep what has no declared type.
    is_state: bool = False
    #: A result needs only the fields of its declared type.
    is_result: bool = False
    #: Whether hooks may have changed values. Their classes must stay.
    allows_hooks: bool = False
    #: Whether excluded fields were written.
    is_whole: bool = True
    #: Whether the receiver is the first to validate what no pydantic model holds.
    is_unvalidated: bool = False
    #: Whether the enclosing model holds enums as their values.
    uses_enum_values: bool = False

    def check(self, written: Any, read: Any) -> None:
        if self.uses_enum_values and isinstance(written, enum.Enum) and not isinstance(read, enum.Enum):
            written = written.value
        if written is read or (self.allows_hooks and (written is None or read is None)):
            return
        if attributes_of(written.__class__) is not None:
            self._record(written, read)
        elif type(written) is not type(read) and self._are_variants(written, read) and (written != read or hasattr(written, "_fields")):
            raise self._other_type(written, read)
        elif isinstance(written, Mapping) and isinstance(read, Mapping):
            self._table(written, read)
        elif isinstance(written, _SEQUENCES) and isinstance(read, _SEQUENCES):
            self._items(list(written), list(read))
        elif isinstance(written, Set) and isinstance(read, Set):
            self._items(in_order(written), in_order(read))
        elif type(written) is type(read):
            # NaN, and an object without `__eq__`, equal nothing.
            if not self._may_differ() and not are_equal(written, read) and repr(plain(written)) != repr(plain(read)):
                raise _changed()
        elif self.is_state and type(read) in _UNTYPED and not are_equal(written, read):
            raise self._other_type(written, read)

    def check_at(self, written: Any, read: Any, step: str) -> None:
        try:
            self.check(written, read)
        except InvalidValueError as error:
            raise error.within(step) from None

    def _record(self, written: Any, read: Any) -> None:
        if attributes_of(read.__class__) is None:
            if self.is_state or self._are_variants(written, read):
                raise self._other_type(written, read)
            return
        if type(written) is not type(read) and not _is_same_class(type(written), type(read)):
            if not self.is_state and not isinstance(written, self.classes):
                return
            if not self._may_narrow(written, read):
                raise self._other_type(written, read)
        inner, names = self, attributes_of(read.__class__) or ()
        if is_model(type(written)):
            from ._core_schemas import excluded

            inner = self._within_model(written)
            names = names if self.is_whole else tuple(name for name in names if name not in excluded(written.__class__))
            if type(written) is type(read):
                inner.check(getattr(written, "__pydantic_extra__", None), getattr(read, "__pydantic_extra__", None))
        for name in names:
            inner.check_at(getattr(written, name), getattr(read, name, None), f".{name}")

    def _may_narrow(self, written: Any, read: Any) -> bool:
        """Whether a subclass may arrive as its declared base."""
        if self.is_state or not isinstance(written, type(read)) or self._are_variants(written, read):
            return False
        return self.is_result or attributes_of(written.__class__) == attributes_of(read.__class__)

    def _within_model(self, model: Any) -> "Comparison":
        from ._core_schemas import has_serializers

        is_custom = has_serializers(model.__class__)
        changes = {
            "uses_enum_values": getattr(model, "model_config", {}).get("use_enum_values", False),
            # A serializer chooses what callers see, but must lose nothing of a state.
            "is_unvalidated": is_custom and not self.is_whole,
            "allows_hooks": self.allows_hooks and not (is_custom and self.is_state),
        }
        return self if changes.items() <= vars(self).items() else dataclasses.replace(self, **changes)

    def _may_differ(self) -> bool:
        return self.is_unvalidated or self.allows_hooks

    def _table(self, written: Mapping[Any, Any], read: Mapping[Any, Any]) -> None:
        keys = {str(plain(key)): key for key in read}
        for key, item in written.items():
            found = key if key in read else keys.get(str(plain(key)))
            if found in read:
                self.check_at(key, found, f"[{key!r}]")
                self.check_at(item, read[found], f"[{key!r}]")
            elif self.is_state and not self.allows_hooks:
                raise InvalidValueError("this key would be lost; declare it in the type", f"[{key!r}]")

    def _items(self, written: list[Any], read: list[Any]) -> None:
        if len(written) != len(read):
            if self._may_differ():
                return
            raise _changed()
        if self.allows_hooks and list(map(type, written)) != list(map(type, read)):
            # A hook may have sorted the variants of a union.
            written, read = in_order(written), in_order(read)
        for index, (item, found) in enumerate(zip(written, read, strict=True)):
            self.check_at(item, found, f"[{index}]")

    def _are_variants(self, written: Any, read: Any) -> bool:
        return any(type(written) in union and type(read) in union for union in self.unions)

    def _other_type(self, written: Any, read: Any) -> InvalidValueError:
        name = type(written).__name__
        if self._are_variants(written, read):
            remedy = "make the variants of the union records, each with a tag such as `kind: Literal['a'] = 'a'`"
        elif isinstance(written, type(read)):
            remedy = f"declare a union with {name}, or convert the value"
        else:
            remedy = "declare its type in the hint, or convert the value"
        return InvalidValueError(f"the {name} would be read as {type(read).__name__}; {remedy}")


def are_equal(written: Any, read: Any) -> bool:
    try:
        return bool(written == read)
    except ArithmeticError:
        # A signalling NaN of Decimal.
        return False


def has_own_equality(cls: Any) -> bool:
    """Whether `==` may overlook a field of this record."""
    if dataclasses.is_dataclass(cls) and not all(field.compare for field in dataclasses.fields(cls)):
        return True
    owner = next(base for base in cls.__mro__ if "__eq__" in vars(base))
    code = getattr(vars(owner)["__eq__"], "__code__", None)
    if code is None or owner.__module__.startswith("pydantic."):
        return False
    is_generated = code.co_filename == "<string>"
    return not is_generated or attributes_of(owner) != attributes_of(cls)


def _changed() -> InvalidValueError:
    return InvalidValueError(
        "it would be read as another value; a validator or `__post_init__` must leave its own result alone, and a serializer must lose nothing"
    )


def _is_same_class(written: type, read: type) -> bool:
    """A generic model has a class for each argument, and a module that is also the script has its classes twice."""
    return written.__name__.partition("[")[0] == read.__name__.partition("[")[0] and attributes_of(written) == attributes_of(read)


@functools.cache
def attributes_of(cls: Any) -> tuple[str, ...] | None:
    """The fields of a record, or None for another class."""
    if dataclasses.is_dataclass(cls):
        return tuple(field.name for field in dataclasses.fields(cls))
    if issubclass(cls, msgspec.Struct):
        return tuple(cls.__struct_fields__)
    return tuple(cls.model_fields) if is_model(cls) else None
