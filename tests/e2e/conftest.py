"""The options, fixtures and hooks of all end-to-end tests. See support/README.md."""

import os
import subprocess
import sys
from collections.abc import Generator, Iterator
from pathlib import Path

import pytest

from e2e.support import hosts, isolation, logs
from e2e.support.mesh import Mesh
from e2e.support.paths import PYTHONPATH, QMESH

ISOLATED_SECONDS_MAX = 900


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("qmesh")
    group.addoption("--full", action="store_true", help="run the long form of the tests that have one")
    group.addoption("--seeds", type=int, help="how many seeds a randomised test runs")
    group.addoption("--first-seed", type=int, default=1, help="the first of those seeds")
    group.addoption("--screenshots", type=Path, help="a folder for pictures of the console")


def pytest_configure() -> None:
    os.environ.update(PYTHONPATH=PYTHONPATH, QMESH_BINARY=str(QMESH))


@pytest.fixture(scope="session")
def full(pytestconfig: pytest.Config) -> bool:
    """Whether to run the long form of a test."""
    return bool(pytestconfig.getoption("full"))


@pytest.fixture
def mesh() -> Iterator[Mesh]:
    """A mesh without nodes, for one test."""
    with Mesh() as mesh:
        yield mesh


@pytest.fixture(scope="module")
def private_network() -> Iterator[None]:
    """Runs a module's tests, and the fixtures that follow this one, in a network namespace."""
    with isolation.private_network():
        yield


@pytest.fixture
def router() -> Iterator[None]:
    """Lets an isolated test create hosts."""
    with hosts.as_router():
        yield


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed and (tails := logs.tails()):
        report.sections.append(("The end of the logs", tails))
    return report


class IsolatedTest(pytest.Item):
    """Stands for a test with the marker `isolated`, and runs it with its fixtures in a second pytest."""

    def runtest(self) -> None:
        test = f"{self.path}::{self.nodeid.partition('::')[2]}"
        command = [sys.executable, "-m", "pytest", "-qq", "--capture=no", test]
        if self.config.getoption("full"):
            command.append("--full")
        done = subprocess.run(
            isolation.isolated(*command),
            env=os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
            stdin=subprocess.DEVNULL,
            timeout=ISOLATED_SECONDS_MAX,
        )
        if done.returncode != 0:
            pytest.fail(
                "the test has failed in its namespaces, which need root; see its output", pytrace=False
            )

    def reportinfo(self) -> tuple[Path, int, str]:
        return self.path, 0, self.name


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    if isolation.is_isolated():
        return
    for index, item in enumerate(items):
        if item.parent and item.get_closest_marker("isolated"):
            items[index] = IsolatedTest.from_parent(item.parent, name=item.name)
            items[index].own_markers = item.own_markers
