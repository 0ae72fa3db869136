"""With GOSSIP_PROTOCOLS='chitchat pulse', a test with the fixture `gossip` runs once per protocol."""

import pytest

from e2e.support.hosts import GOSSIP_PROTOCOLS


@pytest.fixture(params=GOSSIP_PROTOCOLS)
def gossip(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("QMESH_GOSSIP", request.param)
