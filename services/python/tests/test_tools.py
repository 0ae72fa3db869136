"""The command line, the gateway and mypy work with Python services."""

import json
import re
import subprocess
import sys
import urllib.error

import pytest
from support import PATIENCE_SECONDS, SOURCES, Site, free_port, line_of, post

SHOP = """
import asyncio, qmesh, shop
async def main():
    async with qmesh.serve(shop.Prices(), shop.Cart, shop.Stock, gateway={port}, gateway_allow=["shop.Cart/*", "shop.Prices/*"], without_proof="anonymous"):
        print("serving")
        await asyncio.Event().wait()
asyncio.run(main())
"""
MISUSE = """
import qmesh
from generated import Orders
from shop import Cart, Prices, Stock

async def main() -> None:
    cents: int = await qmesh.client(Cart, key="a", timeout=1).add("pear")
    await qmesh.client(Cart, key="a").add(1)  # wrong
    await qmesh.client(Cart, key="a").remove("pear")  # wrong
    await qmesh.client(Orders).add_item("pear")  # wrong
    qmesh.client(Cart, kee="a")  # wrong
    qmesh.after_commit(qmesh.client(Stock, key="a").reserve, count="1")  # wrong
    text: str = qmesh.wait(qmesh.client(Prices).quote("pear"))  # wrong
    await qmesh.Map("limits", int).set("a", "b")  # wrong
"""


def test_commands_and_the_gateway_use_the_hints(site: Site) -> None:
    port = free_port()
    shop = site.start("-c", SHOP.format(port=port))
    assert line_of(shop) == "serving"
    assert json.loads(site.run("-m", "qmesh", "call", "shop.Cart/add", '{"sku": "pear"}', "--by-key", "ada")) in (120, "120")
    assert post(port, "/shop.Cart/Add", {"sku": "fig"}, qmesh_key="ada") == "200"
    assert post(port, "/graphql", {"query": '{ shopPrices_quote(sku: "fig") }'}) == {"data": {"shopPrices_quote": "80"}}
    for arguments, status in (({"sku": "plum"}, 404), ({"sku": 1}, 400)):
        with pytest.raises(urllib.error.HTTPError) as raised:
            post(port, "/shop.Prices/Quote", arguments)
        assert raised.value.code == status

    (site.directory / "contracts.py").write_text(site.run("-m", "qmesh", "contract", "show", "shop.Prices", "--as", "python"))
    script = "import contracts, qmesh; print([price.cents for price in qmesh.blocking_client(contracts.Prices).export()])"
    assert site.run("-c", script) == "[120, 80]\n"

    site.run("-m", "qmesh", "contract", "export")
    site.run("-m", "qmesh", "contract", "check")
    changed = site.start("-c", SHOP.format(port=port).replace("async def main", "shop.Prices.quote.__annotations__['sku'] = int\nasync def main"))
    assert line_of(changed) == "serving"
    check = site.start("-m", "qmesh", "contract", "check")
    assert "sku" in check.communicate(timeout=PATIENCE_SECONDS)[0] and check.returncode != 0


def test_mypy_rejects_wrong_calls(site: Site) -> None:
    (site.directory / "misuse.py").write_text(MISUSE)
    environment = site.environment | {"MYPYPATH": site.environment["PYTHONPATH"], "PYTHONPATH": ""}
    command = [sys.executable, "-m", "mypy", "--strict", f"--cache-dir={SOURCES.parents[2] / 'target/python-mypy'}", "misuse.py"]
    output = subprocess.run(command, cwd=site.directory, env=environment, capture_output=True, text=True).stdout
    wrong = {number for number, line in enumerate(MISUSE.splitlines(), 1) if line.endswith("# wrong")}
    assert {int(number) for number in re.findall(r"^misuse.py:(\d+): error", output, re.MULTILINE)} == wrong, output
