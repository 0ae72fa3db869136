"""The fixtures of the HTTP tests, which all run in a private network."""

from collections.abc import Iterator

import pytest

from e2e.http.web import Web


@pytest.fixture(scope="module", autouse=True)
def mesh(private_network: None) -> Iterator[Web]:
    """One mesh for all tests of a module. It comes first, so that the other fixtures share its network."""
    with Web() as mesh:
        yield mesh
