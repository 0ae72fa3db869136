"""Codecs that decode what they have encoded, and refuse a value that would change on its way."""

import dataclasses
import decimal
from typing import Any

import msgspec

from ._analysis import Analysis
from ._codec import Codec
from ._comparison import Comparison, are_equal, has_own_equality
from ._defaults import drop_unset
from ._errors import InvalidValueError
from ._keys import KeyCheck
from ._shapes import Array, Record, Shape, reachable


class CheckedCodec(Codec):
    """The codec of results, and of the items of returned streams."""

    def __init__(self, hint: Any, shape: Shape, *, is_whole: bool) -> None:
        super().__init__(hint, shape, is_whole=is_whole)
        self._parts = reachable(shape)
        self._kinds = {kind for part in self._parts for kind in part.kinds()}
        classes = tuple(cls for part in self._parts for cls in part.classes())
        unions = [union for part in self._parts for union in part.unions() if len(union) > 1]
        self._comparison = Comparison(classes, unions, is_whole=is_whole)
        self._trusts_equality = not any(map(has_own_equality, classes))
        # The node takes no number for a Decimal, and `sum([])` is one.
        self._is_rewritten = decimal.Decimal in self._kinds
        self._can_change = bool(classes or unions or self._is_rewritten)

    def encode(self, value: Any) -> msgspec.Raw:
        raw = self.write(value)
        return self._checked(value, raw) if self._can_change else raw

    def _checked(self, value: Any, raw: msgspec.Raw) -> msgspec.Raw:
        try:
            read = self.read_back(raw)
        except InvalidValueError:
            # The node accepts more spellings than this decoder, and the receiver reports what is invalid.
            return raw
        self._compare(value, read)
        return self.write(read) if self._is_rewritten else raw

    def _compare(self, value: Any, read: Any) -> None:
        try:
            if not (self._trusts_equality and are_equal(value, read)):
                self._find_difference(value, read)
        except RecursionError:
            raise InvalidValueError("the value is nested too deeply") from None

    def _find_difference(self, value: Any, read: Any) -> None:
        self._comparison.check(value, read)


class UploadCodec(CheckedCodec):
    """The codec of what a caller sends, which the service validates."""

    def __init__(self, hint: Any, shape: Shape) -> None:
        super().__init__(hint, shape, is_whole=True)
        self._comparison = dataclasses.replace(self._comparison, is_unvalidated=any(part.validates_input for part in self._parts))
        # Writing the decoded value would run its validators twice.
        self._is_rewritten = False


class ArgumentsCodec(UploadCodec):
    """Encodes a dict of arguments. With `is_sparse`, the receiver has the same defaults, so a model's unset fields stay unset."""

    def __init__(self, hint: Any, shape: Record, *, is_sparse: bool) -> None:
        super().__init__(hint, shape)
        self._renamed = {each.attribute: each.name for each in shape.fields if each.attribute != each.name}
        self._is_sparse = is_sparse and any(hasattr(cls, "model_fields") for cls in self._comparison.classes)
        # A repeated call with an idempotency key must have the same bytes, so its sets are sorted.
        if self._is_sparse or Any in self._kinds or any(isinstance(part, Array) and part.build in (set, frozenset) for part in self._parts):
            self._prepare = self._plain

    def encode(self, value: Any) -> msgspec.Raw:
        named = {self._renamed.get(name, name): each for name, each in value.items()} if self._renamed else value
        raw = self.write(named)
        if not self._can_change:
            return raw
        if self._is_sparse:
            data = msgspec.msgpack.decode(raw)
            drop_unset(named, data)
            sparse = msgspec.Raw(msgspec.msgpack.encode(data))
            # An unset field may be all that tells the variants of a union apart.
            if sparse != raw and self._arrives(value, sparse):
                return sparse
        return self._checked(value, raw)

    def _find_difference(self, value: Any, read: Any) -> None:
        for name, each in value.items():
            self._comparison.check_at(each, read[name], f".{name}")

    def _arrives(self, value: Any, raw: msgspec.Raw) -> bool:
        try:
            self._compare(value, self.read_back(raw))
        except InvalidValueError:
            return False
        return True


class StateCodec(CheckedCodec):
    """Loads an entity without its validators, which only judge a new state."""

    def __init__(self, cls: type) -> None:
        super().__init__(cls, Analysis(is_trusted=True).shape(cls, cls.__name__), is_whole=True)
        self._comparison = dataclasses.replace(self._comparison, is_state=True)
        self._keys = KeyCheck(self.shape) if any(part.has_untyped_keys for part in self._parts) else None
        self._validating = Codec(cls, Analysis().shape(cls, cls.__name__)) if any(part.skips_validators for part in self._parts) else None
        fields = {each.attribute for each in self.shape.fields} if isinstance(self.shape, Record) else set(getattr(cls, "model_fields", ()))
        #: The attributes of the class that look like fields, but have no hint.
        self._unhinted = [name for name in dir(cls) if not name.startswith("_") and name not in fields and _is_data(cls, name)]

    def encode_changed(self, entity: Any, before: msgspec.Raw | None) -> msgspec.Raw | None:
        """Returns the stored form, unless it is `before`. Equal bytes are checked too, because they can stand for another variant."""
        for name in self._unhinted:
            if name in getattr(entity, "__dict__", ()) and not are_equal(getattr(entity, name), getattr(type(entity), name)):
                raise InvalidValueError("this attribute would not be stored; give it a type hint in the class", f".{name}")
        raw = self.write(entity)
        read = self.read_back(raw)
        self._compare(entity, read)
        if self._is_rewritten:
            raw = self.write(read)
        if raw == before:
            return None
        if self._keys:
            self._keys.check(raw)
        if self._validating:
            self._validating.read_back(raw)
        return raw

    def encode_new(self, entity: Any) -> msgspec.Raw:
        """Checks the defaults of the class."""
        raw = self.write(entity)
        dataclasses.replace(self._comparison, is_new=True).check(entity, self.read_back(raw))
        return raw


def _is_data(cls: type, name: str) -> bool:
    return any(name in vars(base) and not hasattr(vars(base)[name], "__get__") for base in cls.__mro__)
