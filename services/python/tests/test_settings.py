"""Settings from several calls."""

import pytest
import qmesh
from qmesh import _settings
from support import Site


@pytest.fixture(autouse=True)
def no_settings(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_settings, "current", _settings.Settings())


def test_serving_keeps_the_configured_data_directory(site: Site) -> None:
    script = """
import asyncio, qmesh, shop
async def main():
    async with qmesh.serve(shop.Cart, name="till"):
        try:
            async with qmesh.serve(shop.Stock, zone="refused"):
                pass
        except qmesh.StartError:
            print("refused")
        async with qmesh.serve(shop.Prices(), name="till") as node:
            print(node.name)
qmesh.configure(data_dir="volume")
asyncio.run(main())
"""
    assert site.run("-c", script) == "refused\ntill\n"
    assert (site.directory / "volume/nodes/till").is_dir()
    assert not (site.directory / "data").exists()


def test_a_later_value_replaces_only_its_own_setting() -> None:
    qmesh.configure(name="a", seed=["x:1", "y:1"], mdns=True, zone="z", dns=["d:1"], linger_ms=7)
    qmesh.configure(seed=["z:1"], mdns=False, zone=None, dns=[])
    assert _settings.current.flags == ("--name=a", "--seed=z:1", "--mdns=false", "--zone=z")
    assert _settings.current.linger() == 7


def test_a_command_line_merges_with_keywords() -> None:
    qmesh.configure(name="a", flags=["--data-dir", "old", "--service-weight", "-1", "--seed", "x:1", "--seed=y:1"])
    qmesh.configure(data_dir="new")
    qmesh.configure(flags=["--name", "b"])
    assert _settings.current.flags == ("--name", "b", "--data-dir=new", "--service-weight", "-1", "--seed", "x:1", "--seed=y:1")
