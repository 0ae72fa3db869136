"""Tests across Python, Node.js and Rust.

    tests/e2e/languages/stage
    python -m pytest tests/e2e/languages

The binary `languages` must be beside `qmesh`. QMESH_EXAMPLES sets the number of examples of each property test.
"""

import os
from collections.abc import Iterator

import pytest
import qmesh
from hypothesis import HealthCheck, settings
from hypothesis.configuration import set_hypothesis_home_dir
from qmesh import _blocking

from e2e.languages.mesh import ProgramMesh, started
from e2e.languages.programs import PATIENCE_SECONDS, STAGE

set_hypothesis_home_dir(STAGE / "hypothesis")
examples = int(os.environ.get("QMESH_EXAMPLES", "15"))
settings.register_profile("seeded", derandomize=True, max_examples=examples, deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("seeded")


@pytest.fixture(scope="session")
def mesh() -> Iterator[ProgramMesh]:
    """A mesh without OpenTelemetry, which this process calls as the node `tests`."""
    with started() as mesh:
        qmesh.configure(name="tests", data_dir=mesh.data_dir, call_timeout=f"{PATIENCE_SECONDS}s")
        # The node would otherwise write to its data directory while that is removed.
        mesh.stack.callback(_blocking.leave)
        yield mesh
