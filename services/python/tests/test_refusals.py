"""What the host refuses of a worker that breaks the protocol, or describes a service wrongly."""

import json
import struct
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import msgspec
import pytest
from qmesh import _attachment, _frames, _settings

pytestmark = pytest.mark.usefixtures("node")

FLAGS = dict.fromkeys(("download", "one_way", "idempotent", "reads"), False)
METHOD: dict[str, object] = {"name": "add", "docs": "", "parameters": [], "answer": {}, **FLAGS}
SERVICE: dict[str, object] = {"name": "test.Refused", "docs": "", "methods": [], "definitions": {}}
ENTITY: dict[str, object] = {"schema": {}, "version": 1, "migrates": [], "reminders": []}
WORKFLOW: dict[str, object] = {"version": 1, "input": {}, "output": {}}
SCHEDULE: dict[str, object] = {"name": "nightly", "cron": "0 0 * * *", "zone": "UTC", "input": "wA=="}


class RawWorker:
    """Sends frames without the checks of the package."""

    def __init__(self, **hello: object) -> None:
        self.address = _attachment._run_host(_settings.current)
        self.socket = self.address.connect()
        self.reader = self.socket.makefile("rb")
        self.last_id = -1
        self.send(_frames.HELLO, {"version": 1, "token": self.address.token, "language": "python", "pid": 1, "linger_ms": 0, **hello})
        self.greeting = self.receive()

    def close(self) -> None:
        self.reader.close()
        self.socket.close()

    def send(self, *frame: object) -> None:
        self.socket.sendall(_frames.encode(frame))

    def receive(self) -> Any:
        """The next frame apart from pings, or None once the host has closed the connection."""
        while header := self.reader.read(4):
            frame = msgspec.msgpack.decode(self.reader.read(*struct.unpack(">I", header)))
            if frame[0] != _frames.PING:
                return frame
        return None

    def operate(self, method: str, options: object = None, **arguments: object) -> Any:
        self.last_id += 2
        self.send(_frames.CALL, self.last_id, "", method, None, options, arguments)
        return self.receive()

    def serve(self, **description: object) -> Any:
        return self.operate("serve", offer=1, concurrency=1, service=json.dumps(SERVICE | description))


@pytest.fixture
def worker() -> Iterator[RawWorker]:
    with closing(RawWorker()) as attached:
        assert attached.greeting[0] == _frames.WELCOME
        yield attached


def assert_refused(frame: Any, reason: str, advice: str) -> None:
    kind, _id, outcome, found, _code, message, *_ = frame
    assert (kind, found) == (_frames.FAILURE, reason), frame
    assert outcome in ("not_sent", "not_executed")
    assert advice in message


@pytest.mark.parametrize(("hello", "advice"), [({"token": "guessed"}, "the token is wrong"), ({"version": 2}, "speaks version 1")])
def test_a_wrong_token_or_version_is_refused(hello: dict[str, object], advice: str) -> None:
    with closing(RawWorker(**hello)) as worker:
        assert_refused(worker.greeting, "refused", advice)
        assert worker.receive() is None


@pytest.mark.parametrize("frame", [(_frames.CANCEL, 2), (_frames.CALL, 2, "", "ready", None, None, {}), (_frames.WELCOME, 1), (99, 1)])
def test_a_frame_out_of_place_ends_only_its_connection(worker: RawWorker, frame: tuple[object, ...]) -> None:
    with closing(RawWorker()) as broken:
        broken.send(*frame)
        assert broken.receive() is None
    assert worker.operate("withdraw", offer=1)[0] == _frames.REPLY


def test_an_invalid_operation_fails_alone(worker: RawWorker) -> None:
    assert_refused(worker.operate("reboot"), "unknown_method", "no operation `reboot`")
    assert_refused(worker.operate("withdraw", {"timeout_ms": "soon"}, offer=1), "bad_arguments", "an option is invalid")
    assert_refused(worker.operate("consume", offer=1, concurrency=1), "bad_arguments", "an argument of `consume` is missing")
    assert_refused(worker.operate("consume", offer=1, concurrency=1, mailbox=""), "bad_arguments", "not a mailbox name")
    assert_refused(worker.operate("send", mailbox="", payload=b""), "bad_arguments", "not a mailbox name")
    assert_refused(worker.operate("replay_runs", offer=1, service=json.dumps(SERVICE), exported=""), "bad_arguments", "only a workflow has runs")
    assert worker.serve(methods=[METHOD])[0] == _frames.REPLY
    assert_refused(worker.serve(methods=[METHOD]), "bad_arguments", "each with its own number")


@pytest.mark.parametrize(
    ("description", "advice"),
    [
        ({"methods": [METHOD | {"name": "Add"}]}, "a name like `add_item`"),
        ({"methods": [METHOD | {"parameters": [{"name": "a b", "schema": {}, "optional": False}]}]}, "a name like `item_id`"),
        ({"methods": [METHOD | {"download": True}], "entity": ENTITY}, "mark it as `reads`"),
        ({"methods": [METHOD], "workflow": WORKFLOW}, "no methods or entities of its own"),
        ({"workflow": WORKFLOW | {"retention_ms": 59_000}}, "at least a minute"),
        ({"workflow": WORKFLOW | {"operations_max": 0}}, "at least 1"),
        ({"workflow": WORKFLOW | {"schedules": [SCHEDULE | {"overlap": "queue"}]}}, "skip, wait, cancel or allow"),
        ({"workflow": WORKFLOW | {"schedules": [SCHEDULE, SCHEDULE]}}, "a name of its own"),
    ],
)
def test_an_invalid_description_is_refused_with_advice(worker: RawWorker, description: dict[str, object], advice: str) -> None:
    assert_refused(worker.serve(**description), "bad_arguments", advice)
