"""The frames of the worker protocol, which docs/protocol/workers.md specifies. Values stay encoded until their type is known."""

from typing import Any

import msgspec
from msgspec import Raw, Struct

HELLO, WELCOME, CALL, INVOKE, REPLY, ERROR, FAILURE, CANCEL, ITEM, END, CREDIT, PING, PONG, LOG = range(1, 15)
VERSION = 1
#: The credit with which each stream starts.
STREAM_CREDIT = 32
NIL = Raw(b"\xc0")


class Welcomed(Struct):
    node: str
    frame_bytes_max: int


class Welcome(Struct, array_like=True, tag=WELCOME):
    body: Welcomed


class Invoke(Struct, array_like=True, tag=INVOKE, gc=False):
    id: int
    offer: int
    method: int | str
    context: Raw
    state: Raw
    arguments: Raw


class Reply(Struct, array_like=True, tag=REPLY, gc=False):
    id: int
    value: Raw = NIL


class Error(Struct, array_like=True, tag=ERROR):
    id: int
    code: int
    message: str
    value: Any = None
    commit: Any = None
    is_internal: bool = False


class Failure(Struct, array_like=True, tag=FAILURE):
    id: int
    outcome: str
    reason: str
    code: int | None
    message: str | None
    retry_after_ms: float | None = None
    is_internal: bool = False


class Cancel(Struct, array_like=True, tag=CANCEL):
    id: int


class Item(Struct, array_like=True, tag=ITEM, gc=False):
    id: int
    value: Raw


class End(Struct, array_like=True, tag=END):
    id: int
    code: int | None = None
    message: str | None = None
    is_internal: bool = False


class Credit(Struct, array_like=True, tag=CREDIT):
    id: int
    count: int


class Ping(Struct, array_like=True, tag=PING):
    #: The offers whose endless streams should end.
    draining: list[int] | None = None


class CallContext(Struct, array_like=True):
    caller: str | None = None
    on_behalf_of: str | None = None
    key: str | None = None
    timeout_ms: float | None = None
    traceparent: str | None = None
    tracestate: str | None = None
    metadata: dict[str, str] | None = None


class StoredState(Struct, array_like=True):
    version: int
    value: Raw


Incoming = Welcome | Invoke | Reply | Error | Failure | Cancel | Item | End | Credit | Ping

decode = msgspec.msgpack.Decoder(Incoming).decode
decode_context = msgspec.msgpack.Decoder(CallContext).decode
decode_state = msgspec.msgpack.Decoder(StoredState).decode
_encode = msgspec.msgpack.Encoder().encode


def encode(frame: tuple[Any, ...]) -> bytes:
    body = _encode(frame)
    return len(body).to_bytes(4) + body
