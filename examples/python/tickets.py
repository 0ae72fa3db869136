"""Indexes, a schedule, a warm-up and an error with data. Run it with `python tickets.py`."""

from dataclasses import dataclass, field

import qmesh


@dataclass
class Taken:
    owner: str


@qmesh.entity("desk.Ticket", indexes=["owner", "tags"])
@dataclass
class Ticket:
    owner: str | None = None
    tags: list[str] = field(default_factory=list)

    @qmesh.raises(Taken)
    async def assign(self, owner: str) -> None:
        if self.owner is not None:
            raise qmesh.Error(qmesh.Code.ALREADY_EXISTS, "the ticket is taken", data=Taken(self.owner))
        self.owner = owner
        qmesh.send_after_commit("assignments", owner)

    @qmesh.schedule("0 3 * * *", zone="Europe/Berlin")
    async def mark_overnight(self) -> None:
        self.tags = ["overnight"]

    @qmesh.reads
    async def labels(self) -> list[str]:
        return self.tags


@qmesh.service("desk.Answers")
class Answers:
    @qmesh.warm_up
    async def load(self) -> None:
        self._answers = {"printer": "Turn it off and on again."}

    async def suggest(self, subject: str) -> str | None:
        return self._answers.get(subject)


if __name__ == "__main__":
    qmesh.run(Ticket, Answers())
