"""The record of a soak, in JSON Lines. Every process appends to it, and the verdict reads nothing else.

| kind | subject | value |
|---|---|---|
| `confirmed`, `unknown` | a workload | an effect that must exist once, or may exist once |
| `effect` | a workload | an effect that was found |
| `failure` | a workload | the error of one attempt |
| `gap` | a workload | a notice that messages may be missing |
| `start` | a workload that begins after the upgrade | none |
| `step` | a workload | a run, and the idempotency key with which its step was executed |
| `backup` | `written` or `refused` | its duration and hold, or the error |
| `resumption` | `shards` | the seconds from a new primary with a standby to a write on each shard |
| `sample` | a resource | its amount, by owner |
| `action` | a fault or an operator's task | its duration in seconds |
| `dropped` | `packets` | their number, during the action that is recorded next |
| `phase` | `upgrade`, `steady`, `calm` or `end` | the workloads, in the first |
| `finding` | anything | why the soak fails |
"""

import contextlib
import json
import os
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple


class Entry(NamedTuple):
    time: float
    kind: str
    subject: str
    value: Any


class Ledger:
    """A finished record. Its times are in seconds from the start of the load."""

    def __init__(self, folder: Path) -> None:
        entries = [Entry(*json.loads(line)) for line in (folder / "ledger.jsonl").read_text().splitlines()]
        start = next(entry.time for entry in entries if entry.kind == "phase")
        self.entries = [entry._replace(time=entry.time - start) for entry in entries]
        self.phases = {entry.subject: entry.time for entry in self.select("phase")}
        self.workloads: list[str] = self.select("phase")[0].value

    def select(self, kind: str, subject: str | None = None) -> list[Entry]:
        return [entry for entry in self.entries if entry.kind == kind and subject in (None, entry.subject)]

    def series(self, resource: str) -> dict[str, list[tuple[float, float]]]:
        """Returns the times and amounts of each owner."""
        series: dict[str, list[tuple[float, float]]] = {}
        for sample in self.select("sample", resource):
            for owner, amount in sample.value.items():
                series.setdefault(owner, []).append((sample.time, amount))
        return series


def output() -> Path:
    return Path(os.environ["SOAK_OUTPUT"])


def record(kind: str, subject: str, value: object = None) -> None:
    with open(output() / "ledger.jsonl", "ab", buffering=0) as file:
        file.write(f"{json.dumps([round(time.time(), 3), kind, subject, value])}\n".encode())


@contextlib.contextmanager
def reporting(subject: str) -> Iterator[None]:
    """Turns an error or a failed check into a finding, so that the soak goes on."""
    try:
        yield
    except Exception as error:
        print(f"{subject}: {error!r}", flush=True)
        record("finding", subject, repr(error))
