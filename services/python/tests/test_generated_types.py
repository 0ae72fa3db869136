"""For generated types and values: a value is equal after three turns, or was refused."""

import dataclasses
import html
import itertools
import tempfile
from datetime import UTC
from decimal import Decimal
from typing import Annotated, Any, Literal, NamedTuple, get_args
from uuid import UUID

import pydantic
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from hypothesis.configuration import set_hypothesis_home_dir
from qmesh._contract import contract_of
from qmesh._errors import InvalidValueError
from qmesh._invocation import RejectedError
from qmesh._services import _store
from test_fidelity import holder
from test_types import echo_service

HOME = tempfile.TemporaryDirectory(prefix="qmesh-")
set_hypothesis_home_dir(HOME.name)
SEEDED = settings(derandomize=True, database=None, max_examples=120, deadline=None, suppress_health_check=list(HealthCheck))
NUMBERS = itertools.count()


class Kind(NamedTuple):
    hint: Any
    values: st.SearchStrategy[Any]
    #: Whether none of its values may be refused as state.
    is_ordinary: bool = True


TEXT = st.sampled_from(["", "abcd", "a&b", "1", str(UUID(int=1))])
SCALARS = [
    Kind(int, st.integers(-(2**63), 2**63 - 1)),
    Kind(str, TEXT),
    Kind(bytes, st.binary(max_size=3)),
    Kind(UUID, st.uuids()),
    Kind(Decimal, st.decimals(allow_nan=False, allow_infinity=False, places=2, min_value=-9, max_value=9)),
    Kind(set[str], st.sets(TEXT)),
    Kind(Annotated[str, pydantic.AfterValidator(html.escape)], TEXT),
    Kind(Any, st.one_of(st.integers(), st.uuids(), st.datetimes(timezones=st.just(UTC)), TEXT), is_ordinary=False),
]


@st.composite
def records(draw: st.DrawFn, parts: st.SearchStrategy[Kind]) -> Kind:
    """A dataclass or a model. Its few field names make the variants of a union alike."""
    fields = draw(st.dictionaries(st.sampled_from("abc"), parts, min_size=1))
    name, is_model, is_tagged, is_derived = f"Record{next(NUMBERS)}", draw(st.booleans()), draw(st.booleans()), draw(st.integers(0, 5)) == 5
    tag: Any = {"kind": (Literal[name], name)} if is_tagged else {}
    cls: Any
    if is_model:
        declared: Any = {key: (kind.hint, pydantic.Field(exclude=draw(st.booleans()))) for key, kind in fields.items()}
        cls = pydantic.create_model(name, **declared, **tag)
        made = pydantic.create_model(f"{name}Child", __base__=cls, more=(int, 1)) if is_derived else cls
    else:
        cls = dataclasses.make_dataclass(name, [*((key, kind.hint) for key, kind in fields.items()), *((key, *each) for key, each in tag.items())])
        made = dataclasses.make_dataclass(f"{name}Child", [("more", int, dataclasses.field(default=1))], bases=(cls,)) if is_derived else cls
    values = st.fixed_dictionaries({key: kind.values for key, kind in fields.items()}).map(lambda values: made(**values))
    return Kind(cls, values, not is_derived and all(kind.is_ordinary for kind in fields.values()))


def composed(parts: st.SearchStrategy[Kind]) -> st.SearchStrategy[Kind]:
    variants = records(parts) | parts
    return st.one_of(
        records(parts),
        st.builds(lambda one, other: Kind(one.hint | other.hint, one.values | other.values, is_ordinary=False), variants, variants),
        parts.map(lambda kind: Kind(list[kind.hint], st.lists(kind.values, max_size=2), kind.is_ordinary)),  # type: ignore[name-defined]
        parts.map(lambda kind: Kind(dict[int, kind.hint], st.dictionaries(st.integers(0, 3), kind.values, max_size=2), kind.is_ordinary)),  # type: ignore[name-defined]
    )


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
    if dataclasses.is_dataclass(value) or isinstance(value, pydantic.BaseModel):
        assert type(read) is type(value) or Any in get_args(kind.hint)
