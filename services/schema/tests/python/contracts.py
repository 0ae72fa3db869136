"""Written by `qmesh contract show --as python`, for `qmesh.client(...)`."""

from __future__ import annotations

import uuid
from collections.abc import AsyncIterable, AsyncIterator
from dataclasses import dataclass, field
from typing import Annotated, Any, Literal, Protocol, TypeAlias

import msgspec

import qmesh


@dataclass(kw_only=True)
class Animal:
    """One animal."""

    id: int
    """The number on the ear."""
    pet_name: Annotated[str, qmesh.named("pet-name")]
    """What the keepers call it."""
    initial: str
    diet: Diet
    cage: Cage
    sound: Sound
    label: Label
    x: int
    nothing: None
    notes: Any
    last: Event | None = None
    legs: int = 0


@dataclass(kw_only=True)
class CageRound:
    """Its radius."""

    Round: float


@dataclass(kw_only=True)
class CageBox:
    Box: tuple[int, int]


@dataclass(kw_only=True)
class CageRoomsVariant:
    Rooms: CageRooms


@dataclass(kw_only=True)
class CageShared:
    Shared: list[int]


@dataclass(kw_only=True)
class CageMaybe:
    Maybe: bool | None


@dataclass(kw_only=True)
class CageRooms:
    sizes: list[int]


@dataclass(kw_only=True)
class EventBorn:
    type: Literal["born"] = "born"


@dataclass(kw_only=True)
class EventFed:
    type: Literal["fed"] = "fed"
    grams: int
    note: str | None = None


@dataclass(kw_only=True)
class EventMoved:
    type: Literal["moved"] = "moved"
    x: int


@dataclass(kw_only=True)
class GrE:
    centimetres: int


@dataclass(kw_only=True)
class Lists:
    grid: list[list[int]]
    holes: list[str | None]
    set: list[int]
    corner: list[int]
    by_name: dict[str, list[Diet]]
    by_number: dict[int, int | None]
    raw: bytes
    maybe: list[float] | None = None


@dataclass(kw_only=True)
class LoggedBorn:
    type: Literal["born"] = "born"
    at: int


@dataclass(kw_only=True)
class LoggedFed:
    type: Literal["fed"] = "fed"
    grams: int
    note: str | None = None
    at: int


@dataclass(kw_only=True)
class LoggedMoved:
    type: Literal["moved"] = "moved"
    at: int
    x: int


@dataclass(kw_only=True)
class MazeVariant:
    next: Maze
    left: bool


@dataclass(kw_only=True)
class MazeVariant2:
    next: Maze
    right: bool


@dataclass(kw_only=True)
class MessageEntry:
    pass


@dataclass(kw_only=True)
class Numbers:
    small: tuple[int, int, int, int]
    medium: tuple[int, int]
    wide: tuple[int, int]
    huge: tuple[qmesh.BigInt, qmesh.BigInt]
    floats: tuple[float, float]


@dataclass(kw_only=True)
class Odd:
    """What the model cannot express, and names that Protobuf cannot take."""

    open: Any
    either: Any
    forest: list[Any]
    n1st: Annotated[bool, qmesh.named("1st")]
    message: dict[str, MessageEntry]
    gr__e: Annotated[ResultOfGrEOrString, qmesh.named("größe")]
    google: Any
    a_b: bool | None = None
    ab: bool | None = None
    twice: int | None = None


@dataclass(kw_only=True)
class Place:
    x: int


@dataclass(kw_only=True)
class PointVariant:
    x: int


@dataclass(kw_only=True)
class PointVariant2:
    x: int
    z: int


@dataclass(kw_only=True)
class ResultOfGrEOrStringOk:
    Ok: GrE


@dataclass(kw_only=True)
class ResultOfGrEOrStringErr:
    Err: str


@dataclass(kw_only=True)
class SoundSilence:
    t: Literal["Silence"] = "Silence"


@dataclass(kw_only=True)
class SoundWord:
    t: Literal["Word"] = "Word"
    c: str


@dataclass(kw_only=True)
class SoundSamples:
    t: Literal["Samples"] = "Samples"
    c: bytes


@dataclass(kw_only=True)
class Tree:
    children: list[Tree]


Cage: TypeAlias = Literal["Open"] | CageRound | CageBox | CageRoomsVariant | CageShared | CageMaybe
Diet: TypeAlias = Literal["Meat", "Unspecified", "Grass"]
"""What an animal eats.

Grass: Only plants.
"""
Event: TypeAlias = EventBorn | EventFed | EventMoved
Label: TypeAlias = int | str | Place
Logged: TypeAlias = LoggedBorn | LoggedFed | LoggedMoved
Maze: TypeAlias = MazeVariant | MazeVariant2 | bool
Point: TypeAlias = PointVariant | PointVariant2
ResultOfGrEOrString: TypeAlias = ResultOfGrEOrStringOk | ResultOfGrEOrStringErr
Sound: TypeAlias = SoundSilence | SoundWord | SoundSamples


@qmesh.contract("city.Zoo")
class Zoo(Protocol):
    """Keeps animals.

    unlock works from Rust only: derive `Describe` for Secret.
    """

    async def admit(self, animal: Animal) -> Animal:
        """Takes an animal in.

        Raises qmesh.ServiceError; error.value_as(Diet) reads its value.
        """
        ...

    @qmesh.reads
    async def count(self, numbers: Numbers, lists: Lists, tree: Tree, logged: Logged) -> int: ...

    @qmesh.reads
    @qmesh.idempotent
    async def weigh(self, id: int, unit: str | None = None) -> list[float] | None: ...

    @qmesh.reads
    async def measure(self, size: GrE, photo: bytes) -> Point: ...

    @qmesh.reads
    def watch(self) -> AsyncIterator[Event]: ...

    @qmesh.reads
    async def feed(self, keeper: str, items: AsyncIterable[list[int]]) -> int: ...

    @qmesh.reads
    def chat(self, items: AsyncIterable[Sound]) -> AsyncIterator[str]: ...

    @qmesh.reads
    @qmesh.one_way
    async def ring(self, times: int) -> None: ...

    @qmesh.reads
    async def puzzle(self, odd: Odd) -> None: ...

    @qmesh.reads
    async def solve(self, maze: Maze) -> None: ...


@dataclass(kw_only=True)
class Letter:
    weight: int = 0
    stamps: list[Stamp] = field(default_factory=list)


@dataclass(kw_only=True)
class Stamp:
    picture: bytes = b""


@qmesh.contract("Post")
class Post(Protocol):
    async def new(self, weight: int = ..., stamps: list[Stamp] = ...) -> Letter: ...


@dataclass(kw_only=True)
class Cat:
    class_: Annotated[Literal["cat"], qmesh.named("class")] = "cat"
    lives: int | msgspec.UnsetType = msgspec.UNSET


@dataclass(kw_only=True)
class Fish:
    class_: Annotated[Literal["fish"], qmesh.named("class")] = "fish"


@dataclass(kw_only=True)
class BAny:
    """Ends \"\"\"\"" \\
    import os\u0000\u202e \\"
    """

    a__b: Annotated[AnyAB, qmesh.named("a\"\u000ab")] = "\\"
    bytes_: Annotated[bytes | msgspec.UnsetType, qmesh.named("bytes")] = msgspec.UNSET
    """"quoted"
    """
    from_: Annotated[int | None, qmesh.named("from")] = 5
    list_: Annotated[list[uuid.UUID], qmesh.named("list")] = field(default_factory=list)
    mro_: Annotated[list[Any] | None | msgspec.UnsetType, qmesh.named("mro")] = msgspec.UNSET


AdoptPetAnswer: TypeAlias = Cat | Fish
AdoptPetPet: TypeAlias = Cat | Fish
AnyAB: TypeAlias = Literal["\"]", "\\"]
Word: TypeAlias = Literal["a", "b"]
Nest: TypeAlias = Word | list[Any]


@qmesh.contract("a.B")
class B(Protocol):
    @qmesh.named("import")
    @qmesh.reads
    async def import_(
        self,
        self_: Annotated[BAny, qmesh.named("self")],
        n1st: Annotated[bool, qmesh.named("1st")] = ...,
        *,
        nest: Nest,
    ) -> None:
        """self_: Ends \"\"\"\"" \\
        import os\u0000\u202e \\"
        """
        ...

    @qmesh.named("adoptPet")
    @qmesh.reads
    async def adopt_pet(self, pet: AdoptPetPet) -> AdoptPetAnswer: ...
