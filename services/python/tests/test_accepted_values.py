"""The check of values lets programs run that lose nothing."""

import functools
import uuid
from collections import Counter, defaultdict
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Annotated, Any, ClassVar, Protocol

import msgspec
import pydantic
import pytest
import qmesh
from qmesh._contract import contract_of
from test_types import echo_service

pytestmark = pytest.mark.usefixtures("node")


@qmesh.entity("test.Tally")
@dataclass
class Tally:
    words: dict[str, int] = field(default_factory=Counter)
    pairs: dict[str, dict[str, int]] = field(default_factory=lambda: defaultdict(lambda: defaultdict(int)))

    async def add(self, word: str) -> int:
        self.words[word] += 1
        self.pairs["all"][word] += 1
        return sum(self.pairs["all"].values())


class Shelf(pydantic.BaseModel):
    words: dict[str, list[int]] = pydantic.Field(default_factory=lambda: defaultdict[str, list[int]](list))


@qmesh.entity("test.Shelves")
@dataclass
class Shelves:
    shelves: list[Shelf] = field(default_factory=lambda: [Shelf()])

    async def add(self, word: str) -> int:
        self.shelves[0].words[word].append(1)
        return len(self.shelves[0].words)


@qmesh.entity("test.Derived")
@dataclass
class Derived:
    words: list[str] = field(default_factory=list)
    counts: dict[str, int] = field(default_factory=dict)
    total: int | None = None

    def __post_init__(self) -> None:
        self.words.sort(reverse=True)
        self.counts = defaultdict(int, self.counts)
        self.total = len(self.words) or None

    async def add(self, word: str) -> int:
        self.words.append(word)
        self.counts[word] += 1
        return (self.total or 0) + 1


@qmesh.entity("test.DerivedModel")
class DerivedModel(pydantic.BaseModel):
    words: list[str] = []
    total: int = 0

    @pydantic.model_validator(mode="after")
    def _count(self) -> "DerivedModel":
        self.total = len(self.words)
        return self

    @functools.cached_property
    def following(self) -> int:
        return self.total + 1

    async def add(self, word: str) -> int:
        self.words.append(word)
        return self.following


@qmesh.entity("test.DerivedField")
class DerivedField(pydantic.BaseModel):
    words: list[str] = []
    total: int = 0

    @pydantic.field_validator("total")
    @classmethod
    def count(cls, total: int, info: pydantic.ValidationInfo) -> int:
        return len(info.data["words"])

    async def add(self, word: str) -> int:
        self.words.append(word)
        return self.total + 1


@qmesh.entity("test.Caching")
@dataclass
class Caching:
    words: list[str] = field(default_factory=list)
    LIMITS: ClassVar[list[int]] = []
    cache = None
    known = 0

    def __post_init__(self) -> None:
        self.known = len(self.words)

    @functools.cached_property
    def total(self) -> int:
        return self.known

    async def add(self, word: str) -> int:
        self.words.append(word)
        self.cache = self.scratch = object()
        self.known += 1
        return self.total


@pytest.mark.parametrize("entity", [Tally, Shelves, Derived, DerivedModel, DerivedField, Caching])
async def test_an_entity_counts_three_words(entity: Any) -> None:
    async with qmesh.serve(entity):
        assert [await qmesh.client(entity, key="a").add(word) for word in "abc"] == [1, 2, 3]


class User(pydantic.BaseModel):
    name: str

    @pydantic.field_validator("name")
    @classmethod
    def lower(cls, name: str) -> str:
        return name.lower()


class UserInDb(User):
    digest: str


class Guest(User):
    pass


class Bill(pydantic.BaseModel):
    amount: Annotated[Decimal, pydantic.PlainSerializer(lambda cents: cents / 100)]


class Noted(User):
    note: str = pydantic.Field(default="", exclude=True)


@qmesh.service("test.Users")
class Users:
    async def find(self) -> list[User]:
        return [UserInDb(name="ada", digest="x")]

    async def greet(self, user: User) -> str:
        return user.name

    async def bill(self) -> Bill:
        return Bill(amount=Decimal(250))


@qmesh.contract("test.Users")
class DeclaredUsers(Protocol):
    async def greet(self, user: Noted) -> str: ...


async def test_a_result_has_the_public_form_of_its_declared_type() -> None:
    async with qmesh.serve(Users()):
        assert await qmesh.client(Users).find() == [User(name="ada")]
        assert await qmesh.client("test.Users").find() == [{"name": "ada"}]
        assert await qmesh.client("test.Users").bill() == {"amount": "2.5"}


async def test_arguments_that_lose_nothing_are_sent() -> None:
    async with qmesh.serve(Users()):
        assert await qmesh.client(Users).greet(Guest(name="ada")) == "ada"
        assert await qmesh.client(Users).greet(User(name="").model_copy(update={"name": "ADA"})) == "ada"
        assert await qmesh.client(DeclaredUsers).greet(Noted(name="ada", note="local")) == "ada"


def test_a_validator_that_works_only_in_the_service_does_not_stop_the_caller() -> None:
    sessions: dict[str, str] = {}
    method = contract_of(echo_service(f"test.Echo{uuid.uuid4().hex}", [Annotated[str | int, pydantic.AfterValidator(lambda id: sessions[id])]])).methods[0]
    assert msgspec.msgpack.decode(method.bind(("a",), {})[0]) == {"value": "a"}
