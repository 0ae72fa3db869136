"""Fixtures. The tests need `QMESH_BINARY`."""

import faulthandler
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from qmesh.testing import TemporaryNode, temporary_node
from support import Site

TEST_SECONDS_MAX = 90


@pytest.fixture(scope="module")
def node() -> Iterator[TemporaryNode]:
    with temporary_node() as started:
        yield started


@pytest.fixture
def site() -> Iterator[Site]:
    with tempfile.TemporaryDirectory(prefix="qmesh-", ignore_cleanup_errors=True) as directory:
        made = Site(Path(directory))
        yield made
        made.close()


@pytest.fixture(autouse=True)
def time_limit() -> Iterator[None]:
    assert sys.__stderr__ is not None
    faulthandler.dump_traceback_later(TEST_SECONDS_MAX, exit=True, file=sys.__stderr__)
    yield
    faulthandler.cancel_dump_traceback_later()
