"""The encodings of values and headers: the two codecs and the two dialects."""

import io
import json
import struct
from dataclasses import dataclass
from typing import Any

import cbor2

from e2e.qtalk.manners import Manner
from e2e.qtalk.qmux import ViolationError

CODECS = ("json", "cbor")
UINT8_ARRAY = 64


@dataclass(frozen=True)
class Dialect:
    name: str
    selector: str
    error: str
    continues: str
    # The suffix that the interop functions add to their own name when they call back.
    callback_suffix: str


SELECTOR = Dialect("selector", "Selector", "Error", "Continue", "")
SHORT = Dialect("short", "S", "E", "C", "Callback")
DIALECTS = {dialect.name: dialect for dialect in (SELECTOR, SHORT)}


@dataclass(frozen=True)
class Spelling:
    codec: str
    dialect: Dialect
    manner: Manner

    def __str__(self) -> str:
        return f"{self.codec}, {self.dialect.name}, {self.manner.name}"

    def encode(self, value: object) -> bytes:
        if self.codec == "cbor":
            return javascript_cbor(value) if self.manner.spells_as_javascript else cbor2.dumps(value)
        return json.dumps(value, separators=(",", ":"), ensure_ascii=False).encode() + (b"" if self.manner.spells_as_javascript else b"\n")

    def decode(self, body: bytes) -> Any:
        try:
            if self.codec == "json":
                return json.loads(body.decode())
            # Decode as a list that must have exactly one element, since a trailing item would otherwise go unnoticed.
            items = cbor2.CBORDecoder(io.BytesIO(b"\x9f" + body + b"\xff")).decode()
            (value,) = items
            return plain(value)
        except (ValueError, cbor2.CBORError) as error:
            raise ViolationError(f"a frame that is not one value in {self.codec}: {body[:80]!r}") from error

    def call_header(self, selector: str) -> object:
        return {self.dialect.selector: selector}

    def response_header(self, error: str | None, continues: bool) -> object:
        if error is None and self.manner.spells_as_javascript and self.dialect is SELECTOR:
            return ({"Error": cbor2.undefined} if self.codec == "cbor" else {}) | {"Continue": continues}
        return {self.dialect.error: error, self.dialect.continues: continues}

    def selector_of(self, header: object) -> str:
        if not isinstance(header, dict) or set(header) != {self.dialect.selector} or not isinstance(header[self.dialect.selector], str):
            raise ViolationError(f"no call header of the dialect {self.dialect.name}: {header!r}")
        return str(header[self.dialect.selector])

    def outcome_of(self, header: object) -> tuple[str | None, bool]:
        """Returns the error, and whether the call continues."""
        if isinstance(header, dict) and set(header) <= {self.dialect.error, self.dialect.continues}:
            error, continues = header.get(self.dialect.error), header.get(self.dialect.continues)
            if isinstance(error, str | None) and isinstance(continues, bool):
                return error, continues
        raise ViolationError(f"no response header of the dialect {self.dialect.name}: {header!r}")


def javascript_cbor(value: object) -> bytes:
    """CBOR as JavaScript's peer writes it: long lengths of maps, tagged bytes, and floats for large integers."""
    match value:
        case dict():
            return struct.pack(">BH", 0xB9, len(value)) + b"".join(cbor2.dumps(key) + javascript_cbor(item) for key, item in value.items())
        case list():
            # The head of an array is the head of an integer, with another major type.
            head = cbor2.dumps(len(value))
            return bytes([head[0] | 0x80]) + head[1:] + b"".join(map(javascript_cbor, value))
        case bytes():
            return cbor2.dumps(cbor2.CBORTag(UINT8_ARRAY, value))
        case int() if abs(value) > 1 << 32:
            return struct.pack(">Bd", 0xFB, value)
    return cbor2.dumps(value)


def plain(value: object) -> object:
    """Converts a value from JavaScript's encodings back to plain values."""
    match value:
        case dict():
            return {key: plain(item) for key, item in value.items()}
        case list():
            return [plain(item) for item in value]
        case cbor2.CBORTag() if value.tag == UINT8_ARRAY:
            return value.value
    return None if value is cbor2.undefined else value
