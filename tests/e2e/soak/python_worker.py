"""A Python worker that books the messages of a mailbox in a Python entity, once each."""

from dataclasses import dataclass

import qmesh


@qmesh.entity("soak.Tally")
@dataclass
class Tally:
    #: Runs of consecutive numbers, as first and last. A loss or a duplicate starts another run.
    runs: tuple[tuple[int, int], ...] = ()

    async def book(self, number: int) -> None:
        if self.runs and self.runs[-1][1] == number - 1:
            self.runs = (*self.runs[:-1], (self.runs[-1][0], number))
        else:
            self.runs = (*self.runs, (number, number))

    @qmesh.reads
    async def booked(self) -> list[int]:
        return [number for first, last in self.runs for number in range(first, last + 1)]


@qmesh.mailbox("work")
async def work(message: qmesh.Message) -> None:
    tally = qmesh.client(Tally, key=str(message.key), idempotency_key=message.id, metadata={"idempotency-scope": "workers"})
    await tally.book(int(message.text))


qmesh.run(Tally, work)
