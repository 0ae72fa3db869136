"""Tests of the gateway and of `qmesh import` with third-party clients and servers.

NODE_PATH must contain the packages of package.json, which `.ci/run npm` installs into target/clients.
"""

import os
import resource
from collections.abc import Iterator

import pytest

from e2e.gateway.servers import GatewayMesh


@pytest.fixture
def mesh() -> Iterator[GatewayMesh]:
    with GatewayMesh() as mesh:
        yield mesh


@pytest.fixture
def without_proxies(monkeypatch: pytest.MonkeyPatch) -> None:
    """Hides the user's proxies from the fixtures that follow this one."""
    for variable in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(variable)


@pytest.fixture(scope="module")
def many_files() -> Iterator[None]:
    """Lets the tests open as many connections as the system allows."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
