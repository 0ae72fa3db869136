"""Tests of PostgreSQL failover and shards. They need root.

A test's processes and files end with its namespaces, but its logs are copied to target/failover. `-rP` shows the
figures that the tests print.
"""

import shutil
from collections.abc import Iterator

import pytest

from e2e.support.hosts import FOLDER, run_line
from e2e.support.paths import TARGET

pytest.register_assert_rewrite("e2e.failover.application", "e2e.failover.patroni", "e2e.failover.servers")


@pytest.fixture(autouse=True)
def database_hosts(router: None, request: pytest.FixtureRequest) -> Iterator[None]:
    run_line("mount -t tmpfs tmpfs /dev/shm")
    yield
    kept = TARGET / "failover" / request.node.name
    shutil.rmtree(kept, ignore_errors=True)
    kept.mkdir(parents=True)
    for log in FOLDER.glob("*.log"):
        shutil.copy(log, kept)
