"""The fixtures of the console's tests. They need `chromium` and the package `playwright`."""

from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser

from e2e.console.browser import Tab, chromium
from e2e.console.nodes import NamedMesh


@pytest.fixture(scope="module")
def mesh() -> Iterator[NamedMesh]:
    """One mesh for all tests of a module."""
    with NamedMesh() as mesh:
        yield mesh
        mesh.stop_all()


@pytest.fixture(scope="module")
def browser(pytestconfig: pytest.Config) -> Iterator[Browser]:
    Tab.screenshots = pytestconfig.getoption("screenshots")
    with chromium() as browser:
        yield browser
