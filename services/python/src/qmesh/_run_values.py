"""The codecs of a run's values: those that the node stores as JSON, and those that it records as they are."""

import dataclasses
import functools
from collections.abc import Callable
from typing import Any, NoReturn

import msgspec

from ._analysis import Analysis
from ._checked import CheckedCodec, UploadCodec
from ._codec import Codec
from ._comparison import are_equal
from ._errors import InvalidValueError
from ._shapes import Definitions


class JsonType:
    """The type of an input, an output, a signal or a progress. `text` describes it to the node."""

    def __init__(self, codec: Codec) -> None:
        definitions = Definitions()
        schema = codec.shape.schema(definitions)
        self.text = msgspec.json.encode({"schema": schema, "definitions": definitions.schemas}).decode()
        self.codec = codec

    def decode_recorded(self, raw: msgspec.Raw, refuse: Callable[[str], NoReturn]) -> Any:
        """Decodes an input or a signal, unless a replay would see another value."""
        value, again = self.codec.decode(raw), self.codec.decode(raw)
        if not are_equal(value, again) and self.codec.write(value) != self.codec.write(again):
            refuse(
                "an input or a signal gets another value each time it is read, as from a default like uuid4; "
                "make that field required, or compute it in a step"
            )
        return value


@functools.lru_cache(maxsize=1024)
def incoming_type(hint: Any, where: str) -> JsonType:
    """For a value that the run validates, as a method does its arguments."""
    return JsonType(UploadCodec(hint, Analysis().shape(hint, where)))


@functools.lru_cache(maxsize=1024)
def outgoing_type(hint: Any, where: str, *, is_trusted: bool = True) -> JsonType:
    """For a value that the run shows to its callers, as a method does its result."""
    return JsonType(CheckedCodec(hint, Analysis(is_trusted=is_trusted).shape(hint, where), is_whole=False))


class RecordedCodec(CheckedCodec):
    """The codec of a step's result and checkpoint. As in an entity's state, all of a value must survive."""

    def __init__(self, hint: Any, where: str) -> None:
        super().__init__(hint, Analysis(is_trusted=True).shape(hint, where), is_whole=True)
        self._comparison = dataclasses.replace(self._comparison, is_state=True)

    def encode(self, value: Any) -> msgspec.Raw:
        raw = self.write(value)
        read = self.read_back(raw)
        self.compare(value, read)
        return self.write(read) if self._is_rewritten else raw

    def decode_whole(self, raw: msgspec.Raw) -> Any:
        """Decodes what other code may have recorded, unless that would drop a field."""
        value = self.decode(raw)
        if (written := self.write(value)) != raw:
            _check_kept(msgspec.msgpack.decode(raw), msgspec.msgpack.decode(written), "")
        return value


@functools.lru_cache(maxsize=1024)
def recorded_codec(hint: Any, where: str) -> RecordedCodec:
    return RecordedCodec(hint, where)


def _check_kept(recorded: Any, kept: Any, path: str) -> None:
    if isinstance(recorded, dict) and isinstance(kept, dict):
        for name, item in recorded.items():
            if name in kept:
                _check_kept(item, kept[name], f"{path}.{name}")
            elif item is not None:
                raise InvalidValueError("the type no longer has this field", f"{path}.{name}")
    elif isinstance(recorded, list) and isinstance(kept, list):
        for index, (item, found) in enumerate(zip(recorded, kept, strict=False)):
            _check_kept(item, found, f"{path}[{index}]")
