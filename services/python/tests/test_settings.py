"""Settings from several calls."""

from pathlib import Path

import pytest
import qmesh
from qmesh import _left_state, _settings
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


COUNT = """
import asyncio, qmesh, worker
async def main():
    async with qmesh.serve(worker.Counter, zone="a"):
        print(await qmesh.client(worker.Counter, key="a").add())
try:
    asyncio.run(main())
except qmesh.StartError as error:
    print(error)
"""


@pytest.mark.parametrize(("setting", "folder"), [("data_dir='volume'", "volume/nodes/worker"), ("name='till'", "data/nodes/till")])
def test_state_from_before_settings_merged_is_not_left_behind(site: Site, setting: str, folder: str) -> None:
    old, new = site.directory / "data/nodes/worker", site.directory / folder
    configured = f"import qmesh; qmesh.configure({setting}){COUNT}"
    assert site.run("-c", COUNT) == "1\n"
    assert f"would start empty in {new.resolve()}, but {old.resolve()} has state" in site.run("-c", configured)
    if old.parent != new.parent:
        old.parents[1].rename(new.parents[1])
    else:
        new.mkdir()
        for file in [*old.glob("*.db*"), *old.glob("*.json")]:
            file.rename(new / file.name)
    assert site.run("-c", configured) == "2\n"


def test_a_store_that_now_applies_gets_a_warning(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    (tmp_path / "nodes/a").mkdir(parents=True)
    (tmp_path / "nodes/a/state-a.db").touch()
    qmesh.configure(state_store="postgres://localhost/a")
    qmesh.configure(data_dir=tmp_path, name="a")
    _left_state.check(_settings.current)
    assert "qmesh backup" in caplog.text
