"""The fixtures of the tests of mailboxes and topics."""

from collections.abc import Iterator

import pytest

from e2e.messages.nodes import BrokerMesh


@pytest.fixture
def mesh() -> Iterator[BrokerMesh]:
    with BrokerMesh() as mesh:
        yield mesh


@pytest.fixture
def seeds(request: pytest.FixtureRequest) -> range:
    """The seeds of a randomised test. Without `--seeds`, its module's `SEEDS` is their count."""
    first = request.config.getoption("first_seed")
    return range(first, first + (request.config.getoption("seeds") or request.module.SEEDS))
