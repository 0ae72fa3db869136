"""Codecs that decode what they have encoded, and refuse a value that would change on its way."""

import dataclasses
import decimal
from typing import Any

import msgspec

from ._analysis import Analysis
from ._codec import Codec
from ._comparison import Comparison, are_equal, has_own_equality
from ._containers import ContainerRestorer
from ._defaults import drop_unset
from ._errors import InvalidValueError
from ._keys import KeyCheck
from ._plain import is_model
from ._shapes import Array, Record, Shape, reachable
from ._unhinted import UnhintedAttributes


class CheckedCodec(Codec):
    """The codec of results, and of the items of returned streams. With `is_whole`, a value must also keep its excluded fields and its class."""

    def __init__(self, hint: Any, shape: Shape, *, is_whole: bool) -> None:
        super().__init__(hint, shape, is_whole=is_whole)
        self._parts = reachable(shape)
        self._kinds = {kind for part in self._parts for kind in part.kinds()}
        classes = tuple(cls for part in self._parts for cls in part.classes())
        unions = [union for part in self._parts for union in part.unions() if len(union) > 1]
        self._comparison = Comparison(classes, unions, is_whole=is_whole, is_result=not is_whole)
        has_named_tuples = any(hasattr(cls, "_fields") for union in unions for cls in union)
        self._trusts_equality = not has_named_tuples and not any(map(has_own_equality, classes))
        self._has_hooks = any(part.has_hooks for part in self._parts)
        # The node takes no number for a Decimal, and `sum([])` is one. A serializer must not run twice.
        self._is_rewritten = decimal.Decimal in self._kinds and not any(map(_has_serializers, classes))
        self._can_change = bool(classes or unions or self._is_rewritten)

    def encode(self, value: Any) -> msgspec.Raw:
        raw = self.write(value)
        return self._checked(value, raw) if self._can_change else raw

    def _checked(self, value: Any, raw: msgspec.Raw) -> msgspec.Raw:
        try:
            read = self.read_back(raw)
        except Exception:
            # The node accepts more spellings than this decoder, and a validator may work only in the receiver, which reports what is invalid.
            return raw
        self.compare(value, read)
        return self.write(read) if self._is_rewritten else raw

    def compare(self, value: Any, read: Any) -> None:
        """Refuses a value that differs from its decoded form, unless hooks have changed it once and for all, as when they derive a total."""
        try:
            if not (self._trusts_equality and are_equal(value, read)):
                self._find_difference(self._comparison, value, read)
        except InvalidValueError:
            if not (self._has_hooks and self._is_settled(value, read)):
                raise
        except RecursionError:
            raise InvalidValueError("the value is nested too deeply") from None

    def _is_settled(self, value: Any, read: Any) -> bool:
        try:
            self._find_difference(dataclasses.replace(self._comparison, allows_hooks=True), value, read)
            self._find_difference(self._comparison, read, self.read_back(self.write(read)))
        except InvalidValueError:
            return False
        return True

    def _find_difference(self, comparison: Comparison, value: Any, read: Any) -> None:
        comparison.check(value, read)


class UploadCodec(CheckedCodec):
    """The codec of what a caller sends, which the service validates. With `is_whole`, the receiver has the same models."""

    def __init__(self, hint: Any, shape: Shape, *, is_whole: bool = True) -> None:
        super().__init__(hint, shape, is_whole=is_whole)
        is_unvalidated = any(part.validates_input for part in self._parts)
        self._comparison = dataclasses.replace(self._comparison, is_result=False, is_unvalidated=is_unvalidated)
        # Writing the decoded value would run its validators twice.
        self._is_rewritten = False


class ArgumentsCodec(UploadCodec):
    """Encodes a dict of arguments. With `is_sparse`, the receiver has the same models, so unset fields stay unset, and excluded ones are sent."""

    def __init__(self, hint: Any, shape: Record, *, is_sparse: bool) -> None:
        super().__init__(hint, shape, is_whole=is_sparse)
        self._renamed = {each.attribute: each.name for each in shape.fields if each.attribute != each.name}
        self._is_sparse = is_sparse and any(hasattr(cls, "model_fields") for cls in self._comparison.classes)
        # A repeated call with an idempotency key must have the same bytes, so its sets are sorted.
        if self._is_sparse or Any in self._kinds or any(isinstance(part, Array) and part.build in (set, frozenset) for part in self._parts):
            self._prepare = self._plain

    def write(self, value: Any) -> msgspec.Raw:
        return super().write(self._named(value))

    def encode(self, value: Any) -> msgspec.Raw:
        raw = self.write(value)
        if not self._can_change:
            return raw
        if self._is_sparse:
            data = msgspec.msgpack.decode(raw)
            drop_unset(self._named(value), data)
            sparse = msgspec.Raw(msgspec.msgpack.encode(data))
            # An unset field may be all that tells the variants of a union apart.
            if sparse != raw and self._arrives(value, sparse):
                return sparse
        return self._checked(value, raw)

    def _named(self, value: Any) -> Any:
        return {self._renamed.get(name, name): each for name, each in value.items()} if self._renamed else value

    def _find_difference(self, comparison: Comparison, value: Any, read: Any) -> None:
        for name, each in value.items():
            comparison.check_at(each, read[name], f".{name}")

    def _arrives(self, value: Any, raw: msgspec.Raw) -> bool:
        try:
            self.compare(value, self.read_back(raw))
        except Exception:
            # `_checked` then judges the full form.
            return False
        return True


class StateCodec(CheckedCodec):
    """Loads an entity without converting its values again. Its validators judge a new state."""

    def __init__(self, cls: type) -> None:
        super().__init__(cls, Analysis(is_trusted=True).shape(cls, cls.__name__), is_whole=True)
        self._comparison = dataclasses.replace(self._comparison, is_state=True)
        self._keys = KeyCheck(self.shape) if any(part.has_untyped_keys for part in self._parts) else None
        self._validating = Codec(cls, Analysis().shape(cls, cls.__name__)) if any(part.skips_validators for part in self._parts) else None
        self._containers = ContainerRestorer(self._comparison.classes)
        self._unhinted = UnhintedAttributes(cls)

    def decode(self, raw: msgspec.Raw) -> Any:
        entity = super().decode(raw)
        if self._containers.is_needed:
            self._containers.restore(entity)
        return entity

    def encode_changed(self, entity: Any, before: msgspec.Raw | None) -> msgspec.Raw | None:
        """Returns the stored form, unless it is `before`. Equal bytes are checked too, because they can stand for another variant."""
        raw = self.write(entity)
        validated = self._validating.read_back(raw) if self._validating and raw != before else None
        if validated is not None and self._trusts_equality and are_equal(entity, validated):
            # The validators change nothing, so loading without them need not be tried.
            read = validated
        else:
            read = self.read_back(raw)
            self.compare(entity, read)
        self._unhinted.check(entity, read)
        if self._is_rewritten:
            raw = self.write(read)
        if raw == before:
            return None
        if self._keys:
            self._keys.check(raw)
        return raw

    def encode_new(self, entity: Any) -> msgspec.Raw:
        """Checks the defaults of the class."""
        raw = self.write(entity)
        self.compare(entity, self.read_back(raw))
        return raw


def _has_serializers(cls: Any) -> bool:
    if not is_model(cls):
        return False
    from ._core_schemas import has_serializers

    return has_serializers(cls)
