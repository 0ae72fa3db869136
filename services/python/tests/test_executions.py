"""The function of a workflow, without a node: its commands, values and errors."""

import asyncio
import json
import sys
import uuid
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any

import pydantic
import pytest
import qmesh
from executions import driver, names, reason


@dataclass
class Receipt:
    number: int
    tags: set[str] = field(default_factory=set)


class Even(pydantic.BaseModel):
    number: int

    @pydantic.field_validator("number")
    @classmethod
    def is_even(cls, number: int) -> int:
        assert number % 2 == 0, "it is odd"
        return number


async def work(*args: object, **kwargs: object) -> None:
    pass


async def charge() -> "Receipt":
    return Receipt(1)


def test_each_operation_becomes_its_command() -> None:
    stock = qmesh.client("test.Stock", key="fig")
    limit = qmesh.Limit("mail", per="acme", concurrency=2, rate=(100, 1))

    async def function(flow: qmesh.Flow, count: int) -> datetime:
        flow.set_attribute("count", count)
        await flow.with_policy(attempts=5, backoff=(1, 60), timeout=2, limits=[limit]).step("a", work, count)
        flow.undo_step("b", work)
        await flow.call("c", stock.reserve, count=count)
        flow.undo("d", stock.release)
        await flow.sleep("e", timedelta(days=1))
        await flow.sleep_until("f", datetime.fromtimestamp(7, UTC))
        flow.set_progress(await flow.signal("g", bool, within=3))
        await flow.child("h", qmesh.Workflow("test.Child", int, str), count, id="x")
        return await flow.now("i")

    def type_of(**schema: str) -> str:
        return json.dumps({"schema": schema, "definitions": {}}, separators=(",", ":"))

    run = driver(function)
    limits = [{"name": "mail", "per": "acme", "concurrency": 2, "rate": [100, 1000]}]
    policy = {"attempts": 5, "backoff_ms": [1000, 60000], "timeout_ms": 2000, "limits": limits}
    assert run.start(3) == [["attribute", "count", "3"], ["step", "a", [[3], {}], policy]]
    assert run.done(0) == [
        ["undo_step", "b"],
        ["call", "c", "test.Stock", "reserve", {"key": "fig"}, {"count": 3}],
    ]
    assert run.done(2) == [
        ["undo", "d", "test.Stock", "release", {"key": "fig"}, {}],
        ["sleep", "e", 86_400_000, False],
    ]
    assert run.done(3) == [["sleep", "f", 7000, True]]
    assert run.done(4) == [["signal", "g", type_of(type="boolean"), 3000]]
    child = [
        "child",
        "h",
        "test.Child",
        "x",
        type_of(type="integer", format="int64"),
        3,
        type_of(type="string"),
    ]
    assert run.done(5, True) == [["progress", type_of(type="boolean"), True], child]
    assert run.done(6, "") == [["now", "i"]]
    assert run.done(7, 1500.0) == [["return", "1970-01-01T00:00:01.500000Z"]]


def test_only_data_is_a_fingerprint_and_it_is_copied() -> None:
    numbers = iter([1, 2])

    async def function(flow: qmesh.Flow) -> None:
        skus = ["fig"]
        flow.undo_step("copied", work, skus)
        skus.append("pear")
        await asyncio.gather(
            flow.step("none", work),
            flow.step("data", work, Receipt(1, set("cab")), z=Decimal(1), a=None),
            flow.step("iterator", work, 1, numbers),
            flow.step("tuples", work, {(1, 2): 3}),
        )

    run = driver(function)
    fingerprint = [[{"number": 1, "tags": ["a", "b", "c"]}], {"a": None, "z": "1"}]
    assert run.start()[1:] == [
        ["step", "none"],
        ["step", "data", fingerprint],
        ["step", "iterator"],
        ["step", "tuples"],
    ]
    run.execution.steps[0].arguments()[0][0].clear()
    assert run.execution.steps[0].arguments() == ((["fig"],), {})
    assert list(numbers) == [1, 2]


@pytest.mark.parametrize(
    ("recorded", "expected"),
    [
        ({"number": 1, "tags": ["a"]}, None),
        ({"number": 1, "note": None}, None),
        ({"number": 1, "note": "x"}, "note: the type no longer has this field"),
        ({"number": "1"}, "number: expected `int`"),
    ],
)
def test_a_recorded_result_is_read_without_loss(recorded: object, expected: str | None) -> None:
    async def function(flow: qmesh.Flow) -> int:
        try:
            return (await flow.step("charge", charge)).number
        except Exception:
            return 0

    run = driver(function)
    run.start()
    commands = run.done(0, recorded)
    assert commands == [["return", 1]] if expected is None else expected in reason(commands)


def test_an_invalid_input_fails_a_new_run_and_blocks_an_old_one() -> None:
    async def function(flow: qmesh.Flow, input: Even) -> None:
        pass

    [[kind, message]] = driver(function).start({"number": 1})
    assert kind == "fail" and "number: Assertion failed, it is odd" in message
    assert "no longer fits" in reason(driver(function).start({"number": 1}, is_live=False))


def test_an_invalid_signal_is_dropped(caplog: pytest.LogCaptureFixture) -> None:
    async def function(flow: qmesh.Flow) -> int:
        return (await flow.signal("next", Even)).number

    run = driver(function)
    assert run.start() == run.done(0, {"number": 1})
    assert "dropped an invalid signal `next`: number" in caplog.text
    assert run.done(1, {"number": 2}) == [["return", 2]]


@pytest.mark.parametrize(
    ("event", "kind"),
    [
        (("stopped", 0, "error", "no"), qmesh.OperationError),
        (("stopped", 0, "timeout", "no"), TimeoutError),
        (("stopped", 0, "cancelled", "no"), qmesh.RunCancelledError),
        (("error", 0, 5, "no", None), qmesh.ServiceError),
        (("failure", 0, "not_executed", "refused", 7, "no"), qmesh.Failure),
    ],
)
def test_the_error_of_an_operation_fails_the_run(event: tuple[Any, ...], kind: type[Exception]) -> None:
    async def function(flow: qmesh.Flow) -> None:
        with pytest.raises(kind) as raised:
            await flow.step("a", work)
        raise raised.value

    run = driver(function)
    run.start()
    assert run.send(*event) == [["fail", "no", 0]]


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (qmesh.Error(qmesh.Code.ABORTED, "no"), None),
        (ExceptionGroup("", [qmesh.Error(qmesh.Code.ABORTED, "no")]), None),
        (KeyError("sku"), "KeyError: 'sku' (at test_executions.py:"),
        (ExceptionGroup("", [qmesh.Error(qmesh.Code.ABORTED, "no"), KeyError("sku")]), "KeyError"),
        (qmesh.Failure(qmesh.Code.INTERNAL, "no", "not_sent", "bad_arguments"), "Failure"),
        (asyncio.CancelledError(), "CancelledError"),
        (SystemExit(1), "SystemExit"),
    ],
)
def test_only_a_declared_error_fails_the_run(
    error: BaseException, expected: str | None, caplog: pytest.LogCaptureFixture
) -> None:
    async def function(flow: qmesh.Flow) -> None:
        flow.undo_step("refund", work)
        raise error

    commands = driver(function).start()
    if expected is None:
        assert commands == [["undo_step", "refund"], ["fail", "no"]]
    else:
        assert expected in reason(commands)
        assert "raise error" in caplog.text


async def buggy(flow: qmesh.Flow) -> None:
    await flow.step("buggy", work)
    raise KeyError("sku")


@pytest.mark.parametrize("ending", ["returns", "waits"])
def test_an_exception_that_nothing_awaits_blocks_the_run(ending: str) -> None:
    async def function(flow: qmesh.Flow) -> None:
        task = asyncio.create_task(buggy(flow))
        await flow.sleep("pause", 1)
        if ending == "waits":
            await asyncio.Event().wait()
        assert task.done()

    run = driver(function)
    assert names(run.start()) == ["sleep pause", "step buggy"]
    assert run.done(1) == []
    assert "in buggy" in reason(run.done(0))


def test_an_exception_that_is_caught_later_blocks_nothing() -> None:
    async def function(flow: qmesh.Flow) -> None:
        task = asyncio.create_task(buggy(flow))
        await flow.sleep("pause", 1)
        with pytest.raises(KeyError):
            await task

    run = driver(function)
    run.start()
    assert run.done(1) + run.done(0) == [["return"]]


def test_the_other_tasks_of_a_failed_run_still_register_compensations_or_block() -> None:
    async def reserve(flow: qmesh.Flow) -> None:
        await flow.step("reserve", work)
        flow.undo_step("release", work)

    async def function(flow: qmesh.Flow) -> None:
        await asyncio.gather(reserve(flow), reserve(flow), buggy(flow))

    run = driver(function)
    run.start()
    assert run.stop(0, "permanent") == [["fail", "permanent", 0]]
    assert run.done(1) == [["undo_step", "release"]]
    assert "KeyError" in reason(run.done(2))


def test_a_patch_is_taken_only_beyond_the_journal() -> None:
    async def function(flow: qmesh.Flow) -> list[bool]:
        first = flow.patched("new")
        await flow.sleep("pause", 1)
        return [first, flow.patched("new"), flow.patched("later")]

    for patches, is_live, is_taken in [((), True, True), ((), False, False), (("new",), False, True)]:
        run = driver(function)
        assert (["patch", "new"] in run.start(None, *patches, is_live=is_live)) == is_taken
        assert run.done(0) == [["patch", "later"], ["return", [is_taken, is_taken, True]]]


def test_a_long_run_restarts_at_the_same_place_in_a_replay() -> None:
    async def function(flow: qmesh.Flow, rounds: int) -> None:
        while not flow.is_long():
            await flow.sleep("month", 1)
            rounds += 1
        try:
            flow.restart(rounds)
        finally:
            flow.set_attribute("left", True)

    ending = [["patch", "long/2"], ["attribute", "left", "True"], ["restart", 2]]
    run = driver(function)
    assert run.start(0) == run.done(0)
    assert run.send("done", 1, None, is_long=True) == ending
    replay = driver(function)
    assert replay.start(0, "long/2", is_live=False) == replay.send(
        "done", 0, None, is_live=False, is_long=True
    )
    assert replay.done(1, is_live=False) == ending


@dataclass
class Ticket:
    id: str = field(default_factory=lambda: uuid.uuid4().hex)


def test_an_input_that_differs_in_each_replay_blocks_the_run() -> None:
    async def function(flow: qmesh.Flow, ticket: Ticket) -> None:
        await flow.sleep("pause", 1)

    assert "another value each time" in reason(driver(function).start({}))
    assert driver(function).start({"id": "given"})[0][0] == "sleep"


def test_a_restart_with_an_invalid_input_blocks_the_run() -> None:
    async def function(flow: qmesh.Flow, even: Even) -> None:
        even.number += 1
        flow.restart(even)

    assert "it is odd" in reason(driver(function).start({"number": 2}))


@pytest.mark.parametrize(
    ("misuse", "expected"),
    [
        (lambda flow: flow.step("a", work()), "takes a function and then its arguments"),
        (lambda flow: flow.sleep(5, 5), "the first argument is a name"),
        (lambda flow: flow.sleep_until("a", datetime(2030, 1, 1)), "give it a `tzinfo`"),
        (lambda flow: flow.with_policy(retries=1), "unknown option 'retries'"),
        (lambda flow: flow.with_policy(attempts=0), "attempts must be an integer of at least 1"),
        (lambda flow: flow.with_policy(timeout=1).call("a", qmesh.client("a.B").c), "only a step has"),
        (lambda flow: flow.call("a", work), "expected a client's method"),
        (lambda flow: sys.exit(), "SystemExit"),
    ],
)
def test_a_misuse_blocks_the_run_with_a_remedy(misuse: Any, expected: str) -> None:
    async def function(flow: qmesh.Flow) -> None:
        await misuse(flow)

    assert expected in reason(driver(function).start())


def test_a_wrong_definition_is_refused() -> None:
    def blocking(flow: qmesh.Flow) -> None: ...
    async def several(flow: qmesh.Flow, first: int, second: int) -> None: ...
    async def unhinted(flow, input) -> None: ...  # type: ignore[no-untyped-def]

    for function, expected in [(blocking, "async def"), (several, "one input"), (unhinted, "type hint")]:
        with pytest.raises(qmesh.DefinitionError, match=expected):
            driver(function)
    with pytest.raises(qmesh.DefinitionError, match="version must be"):
        qmesh.workflow("test.Flow", version=0)
