"""What the node sends to an execution of a workflow, as docs/protocol/worker-workflows.md specifies it."""

from typing import Any

import msgspec
from msgspec import Raw, Struct

from ._frames import NIL

DECIDE, ATTEMPT, CLOSE = range(3)


class Start(Struct, array_like=True, tag="start"):
    input: Raw
    version: int
    patches: list[str]


class Done(Struct, array_like=True, tag="done", gc=False):
    operation: int
    value: Raw = NIL


class Stopped(Struct, array_like=True, tag="stopped"):
    operation: int
    cause: str
    message: str


class Rejected(Struct, array_like=True, tag="error"):
    operation: int
    code: int
    message: str
    value: Any = None


class Failed(Struct, array_like=True, tag="failure"):
    operation: int
    outcome: str
    reason: str
    code: int | None
    message: str


Ending = Done | Stopped | Rejected | Failed


class Decide(Struct, array_like=True):
    execution: int
    event: Start | Ending
    is_live: bool
    is_long: bool


class Attempted(Struct, array_like=True):
    execution: int
    operation: int
    id: str
    number: int
    checkpoint: Raw = NIL


class Close(Struct, array_like=True):
    execution: int


decode_decide = msgspec.msgpack.Decoder(Decide).decode
decode_attempt = msgspec.msgpack.Decoder(Attempted).decode
decode_close = msgspec.msgpack.Decoder(Close).decode
