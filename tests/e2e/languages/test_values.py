"""Values pass unchanged between any two languages.

This process calls the first service of a route with the generated client, and that one calls the second.
"""

import dataclasses
import datetime
import itertools
import math
from collections.abc import AsyncIterator
from typing import Any, Protocol, TypeVar

import pytest
import qmesh
from hypothesis import example, given
from hypothesis import strategies as st

from e2e.languages.generated import Rust, Sample, ShapeBitmap, ShapeCircle, ShapeEmpty, Tree
from e2e.languages.mesh import ProgramMesh
from e2e.languages.programs import HERE, STAGE
from e2e.languages.spelling import spell

T = TypeVar("T")

pytestmark = pytest.mark.usefixtures("mesh")


@qmesh.contract("languages.Python")
class Python(Rust, Protocol):
    pass


@qmesh.contract("languages.Node")
class Node(Rust, Protocol):
    pass


CLIENTS: dict[str, Rust] = {"languages.Python": qmesh.client(Python), "languages.Node": qmesh.client(Node), "languages.Rust": qmesh.client(Rust)}
ROUTES = list(itertools.product(CLIENTS, repeat=2))


def integers(low: int, high: int) -> st.SearchStrategy[int]:
    """Prefers the values at which MessagePack or JavaScript change their representation."""
    edges = {sign * 2**bits + offset for sign in [1, -1] for bits in [0, 5, 7, 8, 15, 16, 31, 32, 53, 63, 64] for offset in [-1, 0, 1]}
    return st.sampled_from(sorted(edge for edge in edges if low <= edge <= high)) | st.integers(low, high)


int32s, int64s, uint64s = integers(-(2**31), 2**31 - 1), integers(-(2**63), 2**63 - 1), integers(0, 2**64 - 1)
reals = st.sampled_from([math.nan, math.inf, -math.inf, -0.0, 5e-324, 1.0, 2.0**32, 2.0**53, 2.0**63, 2.0**64]) | st.floats()
texts = st.sampled_from(["__proto__", "constructor", "toJSON", "0", "\ufeff", "\0", "𝄞" * 70]) | st.text() | st.text(st.characters(min_codepoint=0x10000))
zones = st.integers(-1439, 1439).map(lambda minutes: datetime.timezone(datetime.timedelta(minutes=minutes)))
leaves = texts.map(lambda label: Tree(label=label, children=[]))
samples = st.builds(
    Sample,
    int32=int32s,
    uint32=integers(0, 2**32 - 1),
    int64=int64s,
    uint64=uint64s,
    real=reals,
    flag=st.booleans(),
    text=texts,
    data=st.binary(),
    maybe=st.none() | int64s,
    reals=st.lists(st.none() | reals),
    by_name=st.dictionaries(texts, int64s),
    by_number=st.dictionaries(int64s, texts),
    pair=st.tuples(int32s, texts),
    color=st.sampled_from(["red", "dark_green"]),
    shapes=st.lists(st.builds(ShapeCircle, radius=reals) | st.builds(ShapeBitmap, pixels=st.binary(), serial=uint64s) | st.just(ShapeEmpty())),
    tree=st.recursive(leaves, lambda trees: st.builds(Tree, label=texts, children=st.lists(trees)), max_leaves=6),
    day=st.dates(),
    instant=st.datetimes(timezones=zones),
)
HIGHEST = Sample(
    int32=2**31 - 1,
    uint32=2**32 - 1,
    int64=2**63 - 1,
    uint64=2**64 - 1,
    real=math.nan,
    flag=True,
    text="\ufeff\0𝄞\U0010ffff",
    data=bytes(range(256)) * 300,
    maybe=2**53 + 1,
    reals=[math.nan, math.inf, -math.inf, -0.0, 5e-324, 1.0, 2.0**63, None],
    by_name={"__proto__": 1, "constructor": 2, "": 3, "7": 4},
    by_number={-(2**63): "lowest", 2**63 - 1: "highest", 0: "zero"},
    pair=(-1, "𝄞"),
    color="dark_green",
    shapes=[ShapeCircle(radius=-0.0), ShapeCircle(radius=math.nan), ShapeBitmap(pixels=b"\xff\0", serial=2**64 - 1), ShapeEmpty()],
    tree=Tree(label="a", children=[Tree(label="b", children=[Tree(label="c", children=[])])]),
    day=datetime.date.max,
    instant=datetime.datetime.max.replace(tzinfo=datetime.timezone(datetime.timedelta(hours=5, minutes=45))),
)
LOWEST = dataclasses.replace(
    HIGHEST,
    int32=-(2**31),
    uint32=0,
    int64=-(2**63),
    uint64=0,
    real=-0.0,
    text="",
    data=b"",
    maybe=None,
    day=datetime.date.min,
    instant=datetime.datetime.min.replace(tzinfo=datetime.UTC),
)


def exact(value: Any) -> object:
    """A form whose equality tells 0.0 from -0.0 and 1 from 1.0, holds for NaN, and ignores the order of maps."""
    if dataclasses.is_dataclass(value):
        return type(value).__name__, exact(vars(value))
    if isinstance(value, dict):
        return {repr(key): exact(each) for key, each in value.items()}
    if isinstance(value, list | tuple):
        return type(value)(map(exact, value))
    return value.isoformat() if isinstance(value, datetime.date) else repr(value)


@given(samples)
@example(HIGHEST)
@example(LOWEST)
def test_a_call_returns_its_value(sample: Sample) -> None:
    for first, second in ROUTES:
        assert exact(qmesh.wait(CLIENTS[first].echo([second], sample))) == exact(sample), (first, second)


@given(samples)
@example(HIGHEST)
@example(LOWEST)
def test_a_handler_sees_the_value_that_was_sent(sample: Sample) -> None:
    for first, second in ROUTES:
        assert sorted(qmesh.wait(CLIENTS[first].spell([second], sample))) == sorted(spell(sample)), (first, second)


@given(st.lists(samples, max_size=2))
@example([HIGHEST, LOWEST])
def test_streams_carry_their_values_in_both_directions(drawn: list[Sample]) -> None:
    for first, second in ROUTES:
        sent = [sendable(sample, first, second) for sample in drawn]
        assert exact(list(qmesh.iterate(CLIENTS[first].repeat([second], upload(sent))))) == exact(sent), (first, second)


@given(st.lists(reals))
# More items than a stream's initial credit.
@example([math.nan, math.inf, -math.inf, -0.0] * 20)
def test_streams_carry_every_float(sent: list[float]) -> None:
    for first, second in ROUTES:
        assert exact(list(qmesh.iterate(CLIENTS[first].repeat_reals([second], upload(sent))))) == exact(sent), (first, second)


@given(samples)
@example(HIGHEST)
@example(LOWEST)
def test_a_one_way_send_delivers_its_value(drawn: Sample) -> None:
    for first, second in ROUTES:
        sent = sendable(drawn, first, second)
        qmesh.wait(CLIENTS[first].note([second], sent))
        assert exact(qmesh.wait(CLIENTS[second].noted())) == exact(sent), (first, second)


def test_json_cannot_carry_nan_to_rust() -> None:
    """An upload or a one-way send to Rust is JSON if its type has a map with string keys."""
    with pytest.raises(qmesh.Failure, match=r"sample\.real: expected a finite number"):
        qmesh.wait(qmesh.client(Rust).note([], HIGHEST))
    with pytest.raises(qmesh.CallError, match="real: expected a finite number"):
        list(qmesh.iterate(qmesh.client(Rust).repeat([], upload([HIGHEST]))))


def sendable(sample: Sample, *route: str) -> Sample:
    """Replaces the floats that the previous test shows to be rejected, if the route has Rust."""
    if "languages.Rust" not in route:
        return sample

    def finite(real: float) -> float:
        return real if math.isfinite(real) else 0.1

    return dataclasses.replace(
        sample,
        real=finite(sample.real),
        reals=[real and finite(real) for real in sample.reals],
        shapes=[ShapeCircle(radius=finite(shape.radius)) if isinstance(shape, ShapeCircle) else shape for shape in sample.shapes],
    )


async def upload(items: list[T]) -> AsyncIterator[T]:
    for item in items:
        yield item


def check_error(code: int, message: str) -> None:
    for first, second in ROUTES:
        with pytest.raises(qmesh.ServiceError) as raised:
            qmesh.wait(CLIENTS[first].fail([second], code, message))
        assert (raised.value.code, raised.value.message) == (qmesh.Code(code), message), (first, second)


@pytest.mark.parametrize("code", range(1, 17))
def test_an_error_keeps_its_code(code: int) -> None:
    check_error(code, "no pears")


@given(texts)
def test_an_error_keeps_its_message(message: str) -> None:
    check_error(5, message)


@pytest.mark.parametrize(("language", "file", "header"), [("python", "generated.py", "# ruff: noqa: E501\n"), ("ts", "generated.ts", "")])
def test_the_generated_clients_are_current(mesh: ProgramMesh, language: str, file: str, header: str) -> None:
    current = STAGE / f"{file}.current"
    current.write_text(header + mesh.output(mesh.qmesh, "contract", "show", "languages.Rust", "languages.Middle", "--as", language))
    assert (HERE / file).read_text() == current.read_text(), f"copy {current} to {HERE / file}"
