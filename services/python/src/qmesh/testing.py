"""The pytest plugin. Its fixture `qmesh_node` gives each test a real node in a temporary directory."""

import contextlib
import tempfile
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import msgspec
import pytest

from . import _blocking, _settings, _worker
from ._calls import Duration, milliseconds, operate
from ._contract import contract_of
from ._effects import reminder_name
from ._settings import Setting
from ._workflow_offer import WorkflowOffer
from ._workflows import Workflow, definition_of

__all__ = ["TemporaryNode", "qmesh_node", "temporary_node"]


@dataclass(frozen=True)
class TemporaryNode:
    """A node with mailboxes and maps. While it exists, `qmesh.serve` and all clients of this process use it."""

    data_dir: Path

    async def run_reminder(self, entity: type, key: str, job: Callable[[Any], Awaitable[object]], *, suffix: str | None = None) -> None:
        """Runs a reminder that is set, such as `Cart.expire`, or a schedule's method now, and waits for its commit."""
        name = job.__name__ if hasattr(job, "__qmesh_schedule__") and suffix is None else reminder_name(job, suffix)
        await operate("run_reminder", service=contract_of(entity).name, key=key, name=name)

    async def skip_time(self, duration: Duration) -> None:
        """Lets this time pass for the runs of this node's workflows, and returns when they wait again."""
        await operate("skip_time", ms=milliseconds(duration))

    async def replay_runs(self, workflow: Workflow[Any, Any], exported: str) -> int:
        """Replays the text of `qmesh workflow export` without running a step or a call, and returns the number of runs.

        If the function departs from a journal, this raises a `ServiceError` that names the operation.
        """
        offer = WorkflowOffer(definition_of(workflow), skips_time=False)
        return msgspec.msgpack.decode(await _worker.current().lend(offer, "replay_runs", exported=exported), type=int)


@contextlib.contextmanager
def temporary_node(**settings: Setting) -> Iterator[TemporaryNode]:
    """Runs a node, for a fixture of another scope. It ignores the program's settings and the `QMESH_` variables, so it joins no real mesh."""

    async def attach() -> None:
        await _worker.current().connect()

    # pytest's own directories are often too long for a Unix socket.
    with tempfile.TemporaryDirectory(prefix="qmesh-") as directory:
        _blocking.leave()
        before = _settings.current
        flags = _settings.flags_of({"data_dir": directory, "with": "mailboxes,maps", **settings})
        _settings.current = _settings.Settings(tuple(flags), default_name="test", linger_ms=0, is_pinned=True)
        try:
            # This worker keeps the node running between the `serve` blocks and event loops of the test.
            _blocking.submit(attach()).result()
            yield TemporaryNode(Path(directory))
        finally:
            _blocking.leave()
            _settings.current = before


@pytest.fixture
def qmesh_node(request: pytest.FixtureRequest) -> Iterator[TemporaryNode]:
    """A node for one test. The marker `@pytest.mark.qmesh(name="shop")` adds settings."""
    marker = request.node.get_closest_marker("qmesh")
    with temporary_node(**(marker.kwargs if marker else {})) as node:
        yield node


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "qmesh(**settings): further settings for the node of the fixture qmesh_node")
