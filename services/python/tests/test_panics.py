"""Panics in the program's node. `QMESH_BINARY` must be the one that `cargo test` builds, which can inject them."""

import asyncio
import contextlib
from collections.abc import Iterator
from pathlib import Path

import pytest
import qmesh
from qmesh.testing import temporary_node


@pytest.fixture
def injection(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    file = tmp_path / "panic"
    monkeypatch.setenv("__QMESH_INJECT_PANIC", str(file))
    with temporary_node():
        yield file


async def inject(file: Path, row: str) -> None:
    await asyncio.to_thread(file.write_text, f"node/{row}")
    while await asyncio.to_thread(file.exists):
        await asyncio.sleep(0.01)


async def test_a_subscription_survives_a_panic_and_reports_the_gap(injection: Path) -> None:
    gaps: list[str] = []

    @qmesh.topic("news")
    async def read(publication: qmesh.Publication) -> None:
        if publication.interrupted:
            gaps.append(publication.text)

    async with qmesh.serve(read), asyncio.timeout(30):
        for row in ("workers/subscriptions", "service/topics.Topics/exchange"):
            await inject(injection, row)
            while row not in gaps:
                # Publishing fails while the topic service restarts.
                with contextlib.suppress(qmesh.Failure):
                    await qmesh.publish("news", row)
                await asyncio.sleep(0.05)
