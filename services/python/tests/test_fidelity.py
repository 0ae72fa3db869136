"""A value arrives and reloads as it was, or is refused with its path before anything is confirmed."""

import html
import uuid
from collections.abc import Sequence
from dataclasses import dataclass, field, make_dataclass
from datetime import datetime
from decimal import Decimal
from typing import Annotated, Any, Literal, NamedTuple
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest
import qmesh
from qmesh._contract import contract_of
from test_types import Color, echo_service

pytestmark = pytest.mark.usefixtures("node")


@dataclass
class Pending:
    id: str


@dataclass
class Paid:
    id: str
    cents: int


@dataclass
class Urgent(Pending):
    level: int


@dataclass
class Deposit:
    cents: int


@dataclass
class Withdrawal:
    cents: int


@dataclass
class Price:
    cents: int
    currency: str = "EUR"


@dataclass
class Doubling:
    count: int

    def __post_init__(self) -> None:
        self.count *= 2


class Draft(pydantic.BaseModel, frozen=True):
    id: str


class Sent(pydantic.BaseModel, frozen=True):
    id: str
    cents: int = 0


class Login(pydantic.BaseModel):
    name: str
    digest: str = pydantic.Field(default="", exclude=True)


class Comment(pydantic.BaseModel):
    text: str
    votes: int = 0
    _length: int = 0

    @pydantic.field_validator("text")
    @classmethod
    def escape(cls, text: str) -> str:
        return html.escape(text)

    @pydantic.model_validator(mode="after")
    def measure(self) -> "Comment":
        self._length = len(self.text)
        if self.votes < 0:
            raise ValueError("negative votes")
        return self


class Site(pydantic.BaseModel):
    url: pydantic.HttpUrl
    drafts: set[Draft] = set()
    comments: list[Comment] = []
    extra: dict[Any, Any] = {}
    logins: list[Login] = []


class Scaled(pydantic.BaseModel):
    count: Annotated[int, pydantic.AfterValidator(lambda count: count // 10), pydantic.PlainSerializer(lambda count: count * 10)]


class Masked(pydantic.BaseModel):
    password: Annotated[str, pydantic.PlainSerializer(lambda _: "***")]


class Growing(pydantic.BaseModel):
    marks: Annotated[list[int], pydantic.AfterValidator(lambda marks: [*marks, 0])]
    cents: Annotated[int, pydantic.AfterValidator(lambda cents: cents // 10)]
    tags: Annotated[list[str], pydantic.BeforeValidator(lambda tags: tags.split(",") if isinstance(tags, str) else tags)]
    name: Annotated[str, pydantic.WrapValidator(lambda name, handler: f"{handler(name)}!")]
    runs: int = 0

    @pydantic.model_validator(mode="after")
    def count(self) -> "Growing":
        self.runs += 1
        return self


class Point(NamedTuple):
    x: int


class Size(NamedTuple):
    width: int


class Paint(pydantic.BaseModel, use_enum_values=True):
    color: Color = Color.RED


class Patch(pydantic.BaseModel):
    kind: Literal["patch"] = "patch"
    id: uuid.UUID = pydantic.Field(default_factory=uuid.uuid4)
    name: str | None = None
    email: str | None = None


URL = pydantic.HttpUrl("https://example.com/a")
EVERYWHERE: list[tuple[Any, Any]] = [
    (Pending | Paid, Paid("a", 5)),
    (Paid | Pending, Pending("a")),
    (Draft | Sent, Sent(id="a")),
    (Sent | Draft, Draft(id="a")),
    (list[Pending] | list[Paid], [Paid("a", 5)]),
    (dict[int, str] | dict[str, str], {1: "a"}),
    (dict[int, str] | dict[str, str], {"a": "a"}),
    (bytes | str, "abcd"),
    (bytes | str, b"abcd"),
    (pydantic.HttpUrl, URL),
    (Site, Site(url=URL, drafts={Draft(id="a"), Draft(id="b")})),
    (Scaled, Scaled(count=50)),
    (datetime, datetime(2026, 5, 4, tzinfo=ZoneInfo("Europe/Berlin"))),
]
IN_STATE: list[tuple[Any, Any]] = [
    (Login, Login(name="a", digest="x")),
    (Comment, Comment(text="a&b")),
    (Site, Site(url=URL, comments=[Comment(text="a&b")], extra={"a": [1, {2: b"b"}]})),
    (Annotated[int, pydantic.AfterValidator(lambda count: count * 100)], 1),
    (Decimal, sum([])),
    (Annotated[str, pydantic.AfterValidator(uuid.UUID)], uuid.UUID(int=1)),
    (Annotated[str, pydantic.WrapValidator(lambda id, handler: uuid.UUID(handler(id)))], uuid.UUID(int=1)),
    (Growing, Growing.model_validate({"marks": [], "cents": 50, "tags": "a,b", "name": "a"})),
    (Site, Site(url=URL, logins=[Login(name="a", digest="x")])),
]
REFUSED: list[tuple[Any, Any, str]] = [
    (Deposit | Withdrawal, Withdrawal(5), "value: .*Withdrawal.*Deposit.*Literal"),
    (list[Pending], [Urgent("a", 1)], r"value\[0\]: .*Urgent.*union"),
    (str | uuid.UUID, uuid.uuid4(), "value: .*UUID.*str"),
    (list[uuid.UUID] | list[str], [str(uuid.uuid4())], r"value\[0\]: .*str.*UUID"),
    (Doubling, Doubling(1), "value.count: .*__post_init__"),
    (dict[int, str] | dict[str, str], {"1": "a"}, r"value\['1'\]: .*str.*int"),
    (dict[str, str] | dict[int, str], {1: "a"}, r"value\[1\]: .*int.*str"),
    (Point | Size, Size(1), "value: .*Size.*Point"),
    (tuple[Deposit | Withdrawal, Draft], (Withdrawal(5), Draft(id="a")), r"value\[0\]: .*Withdrawal"),
]
REFUSED_IN_STATE: list[tuple[Any, Any, str]] = [
    (dict, {1: 2}, "value: .*key"),
    (Masked, Masked(password="x"), "value.password: .*serializer"),
    (Site, Site(url=URL, extra={"a": {1, 2}}), r"value.extra\['a'\]: .*set"),
    (dict[str, Any], {"a": Decimal(1)}, r"value\['a'\]: .*Decimal.*declare"),
    (dict[str, Any], {"a": 2**70}, r"value\['a'\]: .*int.*declare"),
    (Site, Site(url=URL, extra={1: 2}), "value.extra: .*key"),
    (Comment, Comment(text="").model_copy(update={"votes": -1}), "negative votes"),
]


def holder(hint: Any, value: Any, seen: list[Any]) -> Any:
    """An entity whose `put` stores the value, and whose `turn` notes what it has loaded."""

    async def put(self: Any) -> None:
        self.value = value

    async def turn(self: Any) -> None:
        seen.append(self.value)
        self.turns += 1

    fields = [("value", hint | None, field(default=None)), ("turns", int, field(default=0))]
    return qmesh.entity(f"test.Holder{uuid.uuid4().hex}")(make_dataclass("Holder", fields, namespace={"put": put, "turn": turn}))


@pytest.mark.parametrize(("hint", "value"), EVERYWHERE + IN_STATE)
async def test_state_reloads_as_it_was(hint: Any, value: Any) -> None:
    seen: list[Any] = []
    entity = holder(hint, value, seen)
    async with qmesh.serve(entity):
        client = qmesh.client(entity, key="a")
        await client.put()
        for _ in range(3):
            await client.turn()
    assert seen == [value] * 3


@pytest.mark.parametrize(("hint", "value", "words"), REFUSED + REFUSED_IN_STATE)
async def test_state_that_would_change_is_refused(hint: Any, value: Any, words: str) -> None:
    seen: list[Any] = []
    entity = holder(hint, value, seen)
    async with qmesh.serve(entity):
        with pytest.raises(qmesh.Failure, match=words):
            await qmesh.client(entity, key="a").put()
        await qmesh.client(entity, key="a").turn()
    assert seen == [None]


@pytest.mark.parametrize(("hint", "value"), EVERYWHERE)
async def test_arguments_and_results_arrive_as_they_were(hint: Any, value: Any) -> None:
    echo = echo_service(f"test.Echo{uuid.uuid4().hex}", [hint])
    async with qmesh.serve(echo()):
        assert await qmesh.client(echo).echo0(value) == value


@pytest.mark.parametrize(("hint", "value", "words"), [*REFUSED, (Comment, Comment(text="a&b"), "value.text: .*validator")])
async def test_an_argument_that_would_change_is_not_sent(hint: Any, value: Any, words: str) -> None:
    with pytest.raises(qmesh.Failure, match=words) as raised:
        await qmesh.client(echo_service("test.Absent", [hint]), fail_fast=True).echo0(value)
    assert raised.value.outcome == "not_sent"


async def test_values_in_place_of_the_declared_type_are_still_converted() -> None:
    id = uuid.uuid4()
    cases: list[tuple[Any, Any, Any]] = [
        (Pending | Paid, {"id": "a", "cents": 1}, Paid("a", 1)),
        (Sequence[Pending], (Pending("a"),), [Pending("a")]),
        (tuple[uuid.UUID, Pending], [str(id), Pending("a")], (id, Pending("a"))),
        (tuple[Any, Pending], ({1: id}, Pending("a")), ({1: str(id)}, Pending("a"))),
        (Annotated[str, pydantic.AfterValidator(html.escape)], "&", "&amp;"),
        (Comment, {"text": "a&b"}, Comment(text="a&b")),
    ]
    echo = echo_service("test.Loose", [hint for hint, _, _ in cases])
    async with qmesh.serve(echo()):
        for index, (_, value, expected) in enumerate(cases):
            assert await getattr(qmesh.client(echo), f"echo{index}")(value) == expected


@qmesh.entity("test.Profile")
@dataclass
class Profile:
    token: uuid.UUID = field(default_factory=uuid.uuid4)
    last: Deposit | Withdrawal = field(default_factory=lambda: Deposit(5))
    visits = 0

    async def get_token(self) -> uuid.UUID:
        return self.token

    async def visit(self) -> None:
        self.visits += 1

    async def withdraw(self) -> None:
        self.last = Withdrawal(5)

    async def update(self, patch: Patch) -> list[str]:
        return sorted(patch.model_fields_set)

    async def quote(self, price: Price) -> Price:
        return price

    async def total(self) -> Decimal:
        return sum([])  # type: ignore[return-value]

    async def login(self, login: Login) -> tuple[str, Login]:
        return login.digest, login

    async def withdrawal(self) -> Deposit | Withdrawal:
        return Withdrawal(5)


async def test_defaults_and_hidden_fields() -> None:
    async with qmesh.serve(Profile):
        profile, untyped = qmesh.client(Profile, key="a"), qmesh.client("test.Profile", key="a")
        assert await profile.get_token() == await profile.get_token()
        assert await profile.update(Patch(name="a")) == ["id", "kind", "name"]
        assert await untyped.quote(price={"cents": 1}) == {"cents": 1, "currency": "EUR"}
        assert await profile.total() == 0
        assert await profile.login(Login(name="a", digest="x")) == ("x", Login(name="a"))


@pytest.mark.parametrize(("method", "words"), [("visit", "visits: .*type hint"), ("withdraw", "last: .*Withdrawal"), ("withdrawal", "result.*Withdrawal")])
async def test_a_turn_that_would_lose_something_fails(method: str, words: str) -> None:
    async with qmesh.serve(Profile):
        await qmesh.client(Profile, key="b").get_token()
        with pytest.raises(qmesh.Failure, match=words):
            await qmesh.client("test.Profile", key="b")[method]()


def test_an_attribute_that_may_be_a_cache_gets_a_warning(caplog: pytest.LogCaptureFixture) -> None:
    contract_of(qmesh.entity("test.Lists")(make_dataclass("Lists", [], namespace={"items": [], "owner": None, "RATES": [1]}))).describe()
    assert [message.partition(";")[0] for message in caplog.messages] == ["Lists.items is not stored", "Lists.owner is not stored"]


def test_an_omitted_default_is_stored() -> None:
    echo = contract_of(echo_service("test.Echo", [Price])).methods[0]
    price = echo.arguments.decode(msgspec.Raw(msgspec.msgpack.encode({"value": {"cents": 1}})))["value"]
    entity = holder(Price, price, [])
    state = contract_of(entity).state
    assert state is not None
    assert msgspec.msgpack.decode(state.codec.encode(entity(price)))["value"] == {"cents": 1, "currency": "EUR"}


def test_a_model_may_hold_an_enum_as_its_value() -> None:
    state = contract_of(holder(Paint, None, [])).state
    assert state is not None
    assert state.codec.encode_changed(state.cls(Paint()), None)


def test_sets_are_sent_in_order() -> None:
    names = [f"n{index:02}" for index in range(20)]
    site = Site(url=URL, drafts={Draft(id=name) for name in names})
    sets, sites = contract_of(echo_service("test.Echo", [set[str], Site])).methods
    assert msgspec.msgpack.decode(sets.bind((set(names),), {})[0]) == {"value": names}
    assert msgspec.msgpack.decode(sites.bind((site,), {})[0])["value"]["drafts"] == [{"id": name} for name in names]
