"""Type hints become the contract, and values cross the node unchanged."""

import enum
import math
import uuid
from collections.abc import AsyncIterable, AsyncIterator, Callable
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Annotated, Any, Generic, Literal, NamedTuple, NotRequired, TypedDict, TypeVar

import generated
import msgspec
import pydantic
import pytest
import qmesh
from qmesh._contract import contract_of

T = TypeVar("T")


class Color(enum.Enum):
    RED = "red"
    GREEN = "green"


class Level(enum.IntEnum):
    LOW = 1
    HIGH = 2


@dataclass
class Tree:
    """A node with children."""

    name: str
    children: list["Tree"] = field(default_factory=list)


class Cat(msgspec.Struct, tag=True, rename="camel"):
    lives_left: int


class Dog(msgspec.Struct, tag=True):
    born: datetime


class User(pydantic.BaseModel):
    name: str = pydantic.Field(min_length=1, alias="userName")
    seen: datetime | None = None
    photo: bytes = b""
    scores: dict[int, Decimal] = {}
    color: Color = Color.RED
    friends: list["User"] = []


class Card(pydantic.BaseModel):
    kind: Literal["card"] = "card"
    number: str


class Cash(pydantic.BaseModel):
    kind: Literal["cash"] = "cash"


@dataclass
class Team:
    members: list[User]
    color: Color


class Movie(TypedDict):
    title: str
    year: NotRequired[int]


class Point(NamedTuple):
    x: float
    y: float


@dataclass
class Page(Generic[T]):
    items: list[T]


NOW = datetime(2026, 5, 4, 3, 2, 1, 5, UTC)
ADA = User(userName="ada", seen=NOW, photo=b"\xff\0", scores={-1: Decimal("1.50")}, friends=[User(userName="bo")])
ITEM = generated.Item(sku="a", from_="b", color="red", photo=b"\xff", sizes={1: (1.5, "m")}, parts=[], id=uuid.uuid4(), added=NOW, serial=-(2**100), extra=[1])
VALUES: list[tuple[Any, list[Any]]] = [
    (int, [0, -(2**63), 2**63 - 1]),
    (qmesh.UInt64, [2**64 - 1]),
    (qmesh.Int32, [-(2**31)]),
    (qmesh.BigInt, [1, 2**100]),
    (float, [0.1, math.inf]),
    (bool, [True]),
    (str, ["", "größe 🍐"]),
    (bytes, [b"", bytes(range(256)) * 2000]),
    (datetime, [NOW]),
    (date, [NOW.date()]),
    (timedelta, [timedelta(days=1, seconds=1.5)]),
    (uuid.UUID, [uuid.uuid4()]),
    (Decimal, [Decimal("0.10")]),
    (Color, [Color.GREEN]),
    (Level, [Level.HIGH]),
    (Literal["a", "b"], ["b"]),
    (int | None, [None, 1]),
    (int | str, [1, "1"]),
    (dict[int, bytes], [{-5: b"a"}]),
    (dict[Color, set[int]], [{Color.RED: {1, 2}}]),
    (tuple[int, str], [(1, "a")]),
    (tuple[int, ...], [(1, 2, 3)]),
    (Tree, [Tree("a", [Tree("b", [Tree("c")])])]),
    (Cat | Dog | None, [Cat(9), Dog(NOW), None]),
    (User, [ADA]),
    (list[User] | None, [[ADA], None]),
    (Team, [Team([ADA], Color.RED)]),
    (Annotated[Card | Cash, pydantic.Field(discriminator="kind")], [Card(number="1"), Cash()]),
    (Card | Cash, [Card(number="1"), Cash()]),
    (Movie, [{"title": "Up"}, {"title": "Up", "year": 2009}]),
    (Point, [Point(1, 2.5)]),
    (Page[Tree], [Page([Tree("a")])]),
    (Any, [{"a": [1, None, 2.5, "x"]}]),
    (generated.Item, [ITEM]),
    (generated.Shape, [generated.ShapeCircle(radius=1), generated.ShapeEmpty()]),
    (generated.Event, [generated.EventAdded(c=ITEM), generated.EventCleared()]),
    (generated.Payment, ["Cash", generated.PaymentSplit(Split=["Cash", generated.PaymentCard(Card="1")])]),
    (generated.Lookup, [1, "a", ITEM]),
]


def echo_service(name: str, hints: list[Any]) -> Any:
    """A service with the method `echoN` for each hint."""

    def method(hint: Any) -> Any:
        async def echo(self: Any, value: Any) -> Any:
            return value

        echo.__annotations__ = {"value": hint, "return": hint}
        return echo

    return qmesh.service(name)(type("Echo", (), {f"echo{index}": method(hint) for index, hint in enumerate(hints)}))


@pytest.mark.parametrize(("hint", "values"), VALUES, ids=lambda each: "" if isinstance(each, list) else str(each)[:40])
def test_values_are_decoded_as_they_were_encoded(hint: Any, values: list[Any]) -> None:
    contract = contract_of(echo_service("test.Echo", [hint]))
    msgspec.json.encode(contract.describe())
    codec = contract.methods[0].answer
    for value in values:
        assert codec.decode(codec.encode(value)) == value == codec.read(msgspec.msgpack.decode(codec.encode(value)))


@pytest.mark.usefixtures("node")
async def test_values_cross_the_node_unchanged() -> None:
    echo = echo_service("test.Echo", [hint for hint, _ in VALUES])
    async with qmesh.serve(echo()):
        for index, (hint, values) in enumerate(VALUES):
            for value in values:
                answer = await getattr(qmesh.client(echo), f"echo{index}")(value)
                assert (answer, type(answer)) == (value, type(value)), hint


@pytest.mark.usefixtures("node")
async def test_wrong_arguments_fail_with_their_path_and_are_not_executed() -> None:
    cases: list[tuple[Any, Any, str]] = [
        (int, "x", "value"),
        (int, 2**63, "value"),
        (Tree, {"name": "a", "children": [{"name": 1}]}, "value.children[0].name"),
        (Annotated[int, msgspec.Meta(ge=1)], 0, "value"),
        (Annotated[str, pydantic.Field(max_length=1)], "ab", "value"),
        (list[uuid.UUID], ["x"], "value[0]"),
        (Team, {"color": "red", "members": [{"userName": "a", "seen": "never"}]}, "value.members[0].seen"),
        (Annotated[list[User], msgspec.Meta(min_length=1)], [], "value"),
        (generated.Shape, {"kind": "circle", "radius": "x"}, "value.radius"),
    ]
    async with qmesh.serve(echo_service("test.Strict", [hint for hint, _, _ in cases])()):
        for index, (_, value, path) in enumerate(cases):
            with pytest.raises(qmesh.Failure) as raised:
                await qmesh.client("test.Strict")[f"echo{index}"](value=value)
            assert raised.value.outcome in ("not_sent", "not_executed")
            assert (raised.value.reason, raised.value.code) == ("bad_arguments", qmesh.Code.INVALID_ARGUMENT)
            assert f"{path}:" in raised.value.message


@qmesh.service("shop.Orders")
class Orders(generated.Orders):
    async def add_item(self, item: generated.Item, count: int = 3, note: str | None = None) -> int:
        return count * item.count

    async def find(self, lookup: generated.Lookup) -> generated.Item | None:
        return None

    async def pay(self, payment: generated.Payment, shape: generated.Shape) -> generated.Event:
        return generated.EventCleared()

    async def touch(self) -> None:
        pass

    async def import_(self, from_: Annotated[str, qmesh.named("from")], items: AsyncIterable[generated.Item]) -> int:
        return len(from_) + len([item async for item in items])

    async def events(self, limit: int = 2, *, after: int) -> AsyncIterator[generated.Event]:
        for _ in range(limit):
            yield generated.EventCleared()


@pytest.mark.usefixtures("node")
async def test_a_generated_contract_calls_its_implementation() -> None:
    async def items() -> AsyncIterator[generated.Item]:
        yield ITEM

    async with qmesh.serve(Orders()):
        orders = qmesh.client(generated.Orders)
        assert (await orders.add_item(ITEM), await orders.add_item(ITEM, 5)) == (3, 5)
        assert await orders.import_("ab", items()) == 3
        assert await qmesh.client("shop.Orders")["import"]([ITEM], **{"from": "abc"}) == 4
        assert [event async for event in orders.events(after=0)] == [generated.EventCleared()] * 2


def test_the_description_has_docs_marks_and_each_type_once() -> None:
    described = contract_of(echo_service("test.Echo", [Tree, Team, User])).describe()
    assert described["definitions"].keys() == {"Tree", "Team", "User", "Color"}
    assert described["definitions"]["Tree"]["description"] == "A node with children."
    assert described["definitions"]["User"]["properties"]["photo"]["contentEncoding"] == "base64"
    methods = {method["name"]: method for method in contract_of(Orders).describe()["methods"]}
    assert (methods["find"]["reads"], methods["touch"]["one_way"], methods["events"]["download"]) == (True, True, True)
    assert methods["add_item"]["parameters"][1] == {"name": "count", "schema": {"type": "integer", "format": "int64", "default": 3}, "optional": True}


class Secret(pydantic.BaseModel):
    password: pydantic.SecretStr


@pytest.mark.parametrize(
    ("hint", "advice"),
    [(object, "use a dataclass"), (Callable[[], int], "use a dataclass"), (dict[float, int], "str or int keys"), ("Missing", "import"), (Secret, "use str")],
)
def test_an_unsupported_hint_says_what_to_do(hint: Any, advice: str) -> None:
    with pytest.raises(qmesh.DefinitionError, match=advice):
        contract_of(echo_service("test.Echo", [hint])).describe()


@pytest.mark.parametrize(
    ("decorators", "body", "advice"),
    [
        ("@qmesh.service('a.B')", "def f(self) -> int: ...", "must be `async def`"),
        ("@qmesh.service('a.B')", "async def f(self, x) -> int: ...", "needs a type hint"),
        ("@qmesh.service('a.B')", "async def f(self): ...", "needs a return type"),
        ("@qmesh.service('a.B')", "async def f(self, *x: int) -> None: ...", "sent by name"),
        ("@qmesh.service('a.B')", "async def f(self) -> int: yield 1", "AsyncIterator"),
        ("@qmesh.service('a.B')", "@qmesh.one_way\n async def f(self) -> int: ...", "must return None"),
        ("@qmesh.service('a.B')", "@qmesh.reminder\n async def f(self) -> None: ...", "needs @qmesh.entity"),
        ("@qmesh.service", "pass", "needs the name"),
        ("@qmesh.entity('a.B')", "pass", "put @dataclass below"),
        ("@qmesh.entity('a.B')\n@dataclass", "x: int", "give each field a default"),
        ("@qmesh.entity('a.B')\n@dataclass", "async def f(self) -> AsyncIterator[int]: yield 1", "mark it with @qmesh.reads"),
    ],
)
def test_a_wrong_definition_says_what_to_do(decorators: str, body: str, advice: str) -> None:
    with pytest.raises(qmesh.DefinitionError, match=advice):
        exec(f"{decorators}\nclass B:\n {body}\ncontract_of(B).describe()", dict(globals()))
