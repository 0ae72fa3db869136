"""The durable entity of the README."""

from dataclasses import dataclass, field

import qmesh


@qmesh.entity("guests.Book")
@dataclass
class Book:
    lines: list[str] = field(default_factory=list)

    async def sign(self, line: str) -> int:
        self.lines.append(line)
        return len(self.lines)


qmesh.run(Book)
