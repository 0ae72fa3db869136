"""For generated types and values: a value is equal after three turns and a restart, or was refused."""

import asyncio
import dataclasses
import html
import itertools
import tempfile
from datetime import UTC
from decimal import Decimal
from types import GenericAlias
from typing import Annotated, Any, Literal, NamedTuple
from uuid import UUID

import pydantic
import qmesh
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from hypothesis.configuration import set_hypothesis_home_dir
from qmesh._contract import contract_of
from qmesh._errors import InvalidValueError
from qmesh._invocation import RejectedError
from qmesh._services import _store
from qmesh.testing import temporary_node
from test_fidelity import holder
from test_types import echo_service

HOME = tempfile.TemporaryDirectory(prefix="qmesh-")
set_hypothesis_home_dir(HOME.name)
SEEDED = settings(derandomize=True, database=None, max_examples=60, deadline=None, suppress_health_check=list(HealthCheck))
NUMBERS = itertools.count()


class Kind(NamedTuple):
    hint: Any
    values: st.SearchStrategy[Any]
    #: Whether none of its values may be refused as state.
    is_ordinary: bool = True
    #: Whether all of it has a declared type. An argument under `Any` arrives as JSON.
    is_typed: bool = True


TEXT = st.sampled_from(["", "abcd", "a&b", "1", str(UUID(int=1))])
SCALARS = [
    Kind(int, st.integers(-(2**63), 2**63 - 1)),
    Kind(str, TEXT),
    Kind(bytes, st.binary(max_size=3)),
    Kind(UUID, st.uuids()),
    Kind(Decimal, st.decimals(allow_nan=False, allow_infinity=False, places=2, min_value=-9, max_value=9)),
    Kind(set[str], st.sets(TEXT)),
    Kind(Annotated[str, pydantic.AfterValidator(html.escape)], TEXT),
    Kind(Any, st.one_of(st.integers(), st.uuids(), st.datetimes(timezones=st.just(UTC)), TEXT), is_ordinary=False, is_typed=False),
]


@st.composite
def records(draw: st.DrawFn, parts: st.SearchStrategy[Kind]) -> Kind:
    """A dataclass or a model. Its few field names make the variants of a union alike."""
    fields = draw(st.dictionaries(st.sampled_from("abc"), parts, min_size=1))
    name, is_model, is_tagged, is_derived = f"Record{next(NUMBERS)}", draw(st.booleans()), draw(st.booleans()), draw(st.integers(0, 5)) == 5
    tag: Any = {"kind": (Literal[name], name)} if is_tagged else {}
    has_default, has_hook = draw(st.booleans()), draw(st.booleans())
    optional: Any = {"note": (str, "a")} if has_default else {}
    cls: Any
    if is_model:
        declared: Any = {key: (kind.hint, pydantic.Field(exclude=draw(st.booleans()))) for key, kind in fields.items()}
        hooks: Any = {"escape": pydantic.field_validator("note")(lambda note: html.escape(note))} if has_default and has_hook else {}
        cls = pydantic.create_model(name, __validators__=hooks, **declared, **tag, **optional)
        made = pydantic.create_model(f"{name}Child", __base__=cls, more=(int, 1)) if is_derived else cls
    else:
        hooks = {"__post_init__": lambda self: setattr(self, "note", self.note.upper())} if has_default and has_hook else {}
        defaults = [(key, *each) for key, each in (tag | optional).items()]
        cls = dataclasses.make_dataclass(name, [*((key, kind.hint) for key, kind in fields.items()), *defaults], namespace=hooks)
        made = dataclasses.make_dataclass(f"{name}Child", [("more", int, dataclasses.field(default=1))], bases=(cls,)) if is_derived else cls
    drawn = st.fixed_dictionaries({key: kind.values for key, kind in fields.items()}, optional=dict.fromkeys(optional, TEXT))
    is_ordinary = not is_derived and all(kind.is_ordinary for kind in fields.values())
    return Kind(cls, drawn.map(lambda values: made(**values)), is_ordinary, all(kind.is_typed for kind in fields.values()))


def union(one: Kind, other: Kind) -> Kind:
    return Kind(one.hint | other.hint, one.values | other.values, is_ordinary=False, is_typed=one.is_typed and other.is_typed)


def listed(kind: Kind) -> Kind:
    return kind._replace(hint=GenericAlias(list, kind.hint), values=st.lists(kind.values, max_size=2))


def keyed(kind: Kind) -> Kind:
    return kind._replace(hint=GenericAlias(dict, (int, kind.hint)), values=st.dictionaries(st.integers(0, 3), kind.values, max_size=2))


def composed(parts: st.SearchStrategy[Kind]) -> st.SearchStrategy[Kind]:
    variants = records(parts) | parts
    return st.one_of(records(parts), st.builds(union, variants, variants), parts.map(listed), parts.map(keyed))


KINDS = composed(st.recursive(st.sampled_from(SCALARS), composed, max_leaves=3))


@SEEDED
@given(KINDS, st.data())
def test_state_is_equal_after_three_turns_or_refused(kind: Kind, data: st.DataObject) -> None:
    value, state = data.draw(kind.values), contract_of(holder(kind.hint, None, [])).state
    assert state is not None
    commit: dict[str, Any] = {}
    try:
        _store(state, state.cls(value), None, commit)
    except RejectedError as error:
        assert not kind.is_ordinary and ": value" in str(error), error
        return
    for _ in range(3):
        entity = state.load(state.version, commit["state"])
        assert entity.value == value
        entity.turns += 1
        _store(state, entity, commit["state"], commit)


@SEEDED
@given(KINDS, st.data())
def test_a_sent_argument_is_read_with_its_class(kind: Kind, data: st.DataObject) -> None:
    value, method = data.draw(kind.values), contract_of(echo_service("test.Echo", [kind.hint])).methods[0]
    try:
        sent = method.bind((value,), {})[0]
    except InvalidValueError as error:
        assert error.path.startswith(".value"), error
        return
    read = method.arguments.decode(sent)["value"]
    # The service is the first to run a validator that no model holds.
    if kind.is_typed and "&" not in repr(value):
        assert read == value


def test_state_is_equal_after_three_turns_and_a_restart_or_refused() -> None:
    cases: list[tuple[Kind, Any]] = []

    @settings(SEEDED, max_examples=40)
    @given(KINDS, st.data())
    def collect(kind: Kind, data: st.DataObject) -> None:
        cases.append((kind, data.draw(kind.values)))

    collect()
    seen: list[Any] = []
    entity = batch_holder(cases, seen)
    stored = {}

    async def store() -> None:
        async with qmesh.serve(entity):
            for index, (kind, value) in enumerate(cases):
                try:
                    await qmesh.client(entity, key=str(index)).put(index)
                except qmesh.Failure as failure:
                    assert not kind.is_ordinary and f": value{index}" in failure.message, failure
                else:
                    stored[index] = value
            for _ in range(3):
                await take_turns()

    async def reload() -> None:
        async with qmesh.serve(entity):
            await take_turns()

    async def take_turns() -> None:
        seen.clear()
        await asyncio.gather(*(qmesh.client(entity, key=str(index)).turn(index) for index in range(len(cases))))
        assert dict(seen) == {index: stored.get(index) for index in range(len(cases))}

    with tempfile.TemporaryDirectory(prefix="qmesh-") as directory:
        for run in (store, reload):
            with temporary_node(data_dir=directory):
                asyncio.run(run())
    assert len(stored) > len(cases) / 2


def batch_holder(cases: list[tuple[Kind, Any]], seen: list[Any]) -> Any:
    """Like `holder`, with a field for each case, because each service needs a state file of its own."""

    async def put(self: Any, index: int) -> None:
        setattr(self, f"value{index}", cases[index][1])

    async def turn(self: Any, index: int) -> None:
        seen.append((index, getattr(self, f"value{index}")))
        self.turns += 1

    fields = [(f"value{index}", kind.hint | None, None) for index, (kind, _) in enumerate(cases)]
    return qmesh.entity("test.Batch")(dataclasses.make_dataclass("Batch", [*fields, ("turns", int, 0)], namespace={"put": put, "turn": turn}))
