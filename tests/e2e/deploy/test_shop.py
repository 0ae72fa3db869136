"""Runs examples/shop: customers order and pay while each of its parts is killed and restarted. No request may fail, and nothing that was
confirmed may be lost.

The shop runs through `qmesh up`, with an empty data directory, in a private network namespace where its ports
are free. This requires root, util-linux and iproute2. Before the customers start, the commands in docs/start/shop.md must print what the
page shows, and its code must be excerpts of the shop's files. The page's commands also start it on three hosts.
"""

import contextlib
import difflib
import http.client
import json
import os
import random
import re
import shutil
import signal
import subprocess
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from concurrent import futures
from typing import Any

import pytest

from e2e.manual.pages import excerpt_fault
from e2e.support.hosts import FOLDER, Host, run_line
from e2e.support.isolation import is_isolated
from e2e.support.paths import BUILT, ROOT
from e2e.support.processes import Processes, attempt
from e2e.support.waiting import PATIENCE, wait

SHOP = ROOT / "examples/shop"
PAGE = (ROOT / "docs/start/shop.md").read_text()
# The page's equivalent of what the caller of these tests builds and `Shop` starts.
UP = "qmesh up --copies gateway=2 --restart always"
START = f"cd examples/shop\ncargo build\n{UP}\n"
FIRST_HOST = """\
qmesh up stock --listen 10.0.0.5:4433 &
qmesh ca invite attic --programs orders > attic.token
qmesh ca invite hall --programs gateway=2 > hall.token
"""
OTHER_HOST = "qmesh join - < attic.token\nqmesh up\n"
GATEWAYS = ["http://127.0.0.1:8080", "http://127.0.0.1:8081"]
PARTS = ["stock", "orders", "gateway"]
CUSTOMERS = 8
PIECES = 1_000_000


def test_each_block_is_a_known_start_a_transcript_or_an_excerpt() -> None:
    blocks = re.findall(r"^(?:<!-- excerpt of: (\S+) -->\n)?```(\w*)\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL)
    assert {language for _, language, _ in blocks} >= {"console", "rs"}, "the page needs both commands and excerpts"
    for path, language, code in blocks:
        if language == "console" or (language == "sh" and code in (START, FIRST_HOST, OTHER_HOST)):
            continue
        assert path.startswith("examples/shop/"), f"this block needs `<!-- excerpt of: examples/shop/… -->` above it:\n{code}"
        assert not excerpt_fault(path, code)


def shown_commands() -> Iterator[tuple[str, str]]:
    """Yields the page's commands that query the running shop, with their expected output."""
    for block in re.findall(r"^```console\n(.*?)^```$", PAGE, re.MULTILINE | re.DOTALL):
        yield from re.findall(r"^\$ ([^\n]*)\n((?:(?!\$ )[^\n]*\n)*)", block, re.MULTILINE)


def compare(what: str, shown: str, real: str) -> None:
    # A program's output need not end with a newline.
    if shown.rstrip() != real.rstrip():
        lines = difflib.unified_diff(shown.splitlines(), real.splitlines(), "docs/start/shop.md", what, lineterm="")
        pytest.fail("\n".join(["the page shows something else:", *lines]))


def running_parts() -> dict[int, str]:
    """Returns the programs by process id. The PID namespace has no others."""
    names: dict[int, str] = {}
    for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
        try:
            with open(f"/proc/{pid}/stat") as file:
                names[pid] = file.read().split("(", 1)[1].rsplit(") ", 1)[0]
        except OSError:
            continue
    return {pid: name for pid, name in names.items() if name in PARTS}


class Shop:
    """`qmesh up` and its descendant processes."""

    def __init__(self, processes: Processes) -> None:
        assert is_isolated(), "the shop's ports and the names of its programs must be its own"
        self.environment = os.environ | {
            "PATH": f"{BUILT}:{os.environ['PATH']}",
            "QMESH_DATA_DIR": f"{processes.folder}/mesh",
            "QMESH_STOCK_DATABASE": f"{processes.folder}/stock.db",
        }
        self.log = processes.log("up")
        # Use a new session, so that it can be signalled as a whole, as by Ctrl-C in a terminal.
        self.up = processes.start("up", "setsid", *UP.split(), cwd=SHOP, variables=self.environment)

    def run(self, command: str) -> str:
        done = attempt("sh", "-c", command, cwd=SHOP, env=self.environment, timeout=60)
        return done.stdout + done.stderr

    def ask(self, method: str, path: str, body: object = None) -> Any:
        """Sends a request. Like a load balancer, fails over to the other gateway if one is down."""
        data = None if body is None else json.dumps(body).encode()
        end = time.monotonic() + PATIENCE
        while time.monotonic() < end:
            for gateway in random.sample(GATEWAYS, len(GATEWAYS)):
                request = urllib.request.Request(gateway + path, data, {"Content-Type": "application/json"}, method=method)
                try:
                    with urllib.request.urlopen(request, timeout=PATIENCE) as response:
                        return json.load(response)
                except urllib.error.HTTPError as error:
                    raise RuntimeError(f"{method} {path}: {error.code} {error.read().decode()}") from error
                except (OSError, http.client.HTTPException):
                    time.sleep(0.05)
        raise RuntimeError(f"{method} {path}: no gateway for {PATIENCE} s")

    def restart(self, pid: int, how: signal.Signals) -> None:
        """Stops a program, and waits until it has been replaced."""
        os.kill(pid, how)

        def replaced() -> bool:
            now = running_parts()
            return pid not in now and len(now) == len(GATEWAYS) + 2

        wait("a new program", replaced)

    def end(self) -> None:
        """Ctrl-C."""
        parts = running_parts()
        os.killpg(self.up.pid, signal.SIGINT)
        self.up.wait(PATIENCE)
        assert not any(os.path.exists(f"/proc/{pid}") for pid in parts), "`qmesh up` ends before its programs"
        with open(self.log) as log:
            assert "exiting immediately" not in log.read(), "Ctrl-C does not let the programs end in order"


class Customers:
    """Customers that place and pay for orders in a loop, and record each response."""

    def __init__(self, shop: Shop) -> None:
        self.shop = shop
        self.orders: dict[str, Any] = {}
        self.slowest = 0.0
        self.stopped = threading.Event()
        self.pool = futures.ThreadPoolExecutor(CUSTOMERS)
        self.working = [self.pool.submit(self.buy, customer) for customer in range(CUSTOMERS)]

    def buy(self, customer: int) -> None:
        number = 0
        while not self.stopped.is_set():
            number += 1
            order, began = f"/customer-{customer}/orders/{number}", time.monotonic()
            self.shop.ask("PUT", f"/customer-{customer}/basket/lamp", 1)
            self.shop.ask("PUT", order)
            self.orders[order] = self.shop.ask("PUT", f"{order}/payment")
            self.slowest = max(self.slowest, time.monotonic() - began)

    def go_on(self) -> None:
        """Waits until every customer has made another purchase. Reports the first that could not."""
        before = len(self.orders)
        wait("customers buy", lambda: len(self.orders) > before + 10 * CUSTOMERS or any(one.done() for one in self.working))
        for one in self.working:
            if one.done():
                one.result()

    def end(self) -> None:
        self.stopped.set()
        for one in self.working:
            one.result()


def check_statuses(shop: Shop) -> None:
    """Checks requests for the orders that the page has placed, and for one that does not exist."""
    for method, path, status in [
        ("PUT", "/ada/orders/1/payment", "200"),
        ("GET", "/ada/orders/2", "404"),
        ("PUT", "/ada/orders/2/payment", "404"),
        ("PUT", "/ada/orders/2", "409"),
        ("GET", "/bob/orders/1", "409"),
        ("PUT", "/bob/orders/1/payment", "409"),
    ]:
        response = shop.run(f"curl -s -w ' %{{http_code}}' -X {method} {GATEWAYS[0]}{path}")
        assert response.endswith(status), f"{method} {path}: expected {status}, got {response}"


def every_part_fails(shop: Shop, customers: Customers) -> None:
    """Each program is killed once, and stopped gracefully once."""
    for how in (signal.SIGKILL, signal.SIGTERM):
        for pid in running_parts():
            shop.restart(pid, how)
            customers.go_on()


@pytest.mark.isolated
def test_no_order_is_lost_while_every_part_fails(full: bool) -> None:
    with Processes() as processes:
        shop = Shop(processes)
        shop.ask("GET", "/articles")
        for command, output in shown_commands():
            compare(command, output, shop.run(command))
        check_statuses(shop)
        shop.run(f"""qmesh call shop.Stock/Count '{{"article":{{"name":"lamp","cents":4900,"pieces":{PIECES}}}}}'""")
        customers = Customers(shop)
        processes.stack.callback(customers.stopped.set)
        customers.go_on()
        for _ in range(20 if full else 1):
            every_part_fails(shop, customers)
        customers.end()
        for path, order in customers.orders.items():
            kept = shop.ask("GET", path)
            assert kept == order and kept["paid"], f"{path} was answered as {order} and is {kept}"
        left = {article["name"]: article["pieces"] for article in shop.ask("GET", "/articles")}["lamp"]
        assert left == PIECES - len(customers.orders), f"{len(customers.orders)} of {PIECES} lamps were sold, and {left} are left"
        shop.end()
    print(f"shop: {json.dumps({'orders': len(customers.orders), 'failed': 0, 'slowest_s': round(customers.slowest, 1)})}")


class ShopHost(Host):
    """A host on the bridge `lan`, with its own copy of the shop's directory, that runs the lines of the page."""

    def __init__(self, name: str, number: int) -> None:
        super().__init__(name, f"10.1.{number}")
        run_line(f"ip link set {self.device} master lan")
        self.move(f"10.0.0.{number}")
        self.folder = FOLDER / name
        for file in ("Procfile", "qmesh.toml"):
            shutil.copy(SHOP / file, self.folder)

    def shell(self, command: str) -> "subprocess.Popen[str]":
        shell = [*self.command("sh -c"), f"exec {command}"]
        environment = os.environ | {"CARGO_TARGET_DIR": str(SHOP / os.environ.get("CARGO_TARGET_DIR", "target"))}
        return subprocess.Popen(shell, env=environment, stdout=subprocess.PIPE, text=True)

    def output(self, command: str) -> str:
        """The output of a command that may fail."""
        return self.shell(command).communicate(timeout=60)[0]

    def up(self, command: str) -> "subprocess.Popen[str]":
        process = self.shell(f"{command.removesuffix('&')} > log 2>&1")
        wait(f"{self.name} starts", lambda: "has started" in self.log() or process.poll() is not None)
        assert process.poll() is None, self.log()
        return process

    def log(self) -> str:
        with contextlib.suppress(FileNotFoundError), open(f"{self.folder}/log") as log:
            return log.read()
        return ""


def check_default_ports(host: ShopHost) -> None:
    """The console and the gateway close, with their connections, when a node listens beyond loopback."""
    up = host.up("qmesh up stock --data-dir alone --gateway 0")
    console, gateway = (re.findall(rf"{name} +(http://\S+)", host.log())[0] for name in ("console", "gateway"))
    port = gateway.rsplit(":", 1)[1]
    request = r"GET /qmesh/health HTTP/1.1\r\nhost: localhost\r\n\r\n"
    connection = host.shell(f"""bash -c 'exec 3<>/dev/tcp/127.0.0.1/{port}; printf "{request}" >&3; cat <&3'""")
    assert connection.stdout is not None and "HTTP" in connection.stdout.readline(), "the gateway does not answer"
    other = host.shell("qmesh serve echo.Echo --data-dir alone --listen 10.0.0.5:0 --log error")
    connection.wait(PATIENCE)
    wait("both ports close", lambda: not host.output(f"curl -si {console} {gateway}"))
    for process in (other, up):
        process.terminate()
        process.wait(PATIENCE)


@pytest.mark.isolated
@pytest.mark.usefixtures("router")
def test_on_three_hosts() -> None:
    run_line("ip link add name lan up type bridge")
    hosts = [ShopHost(name, number) for number, name in enumerate(("cellar", "attic", "hall"), 5)]
    cellar, attic, hall = hosts
    start, *invitations = FIRST_HOST.splitlines()
    running = [cellar.up(start)]
    for host, invitation in zip((attic, hall), invitations, strict=True):
        cellar.output(invitation)
        shutil.copy(f"{cellar.folder}/{host.name}.token", host.folder)
        join, start = OTHER_HOST.replace("attic", host.name).splitlines()
        host.output(join)
        running.append(host.up(start))
    wait("both gateways answer", lambda: all(hall.output(f"curl -s {url}/articles") == "[]" for url in GATEWAYS))
    for command, output in shown_commands():
        compare(command, output, (hall if command.startswith("curl") else cellar).output(command))
    nodes = cellar.output("qmesh nodes")
    assert len(re.findall(r"(?:attic|hall) .* (?:quic|tcp) ", nodes)) == 5, f"five nodes must use the network:\n{nodes}"
    for host, process in zip(hosts, running, strict=True):
        assert "http://" not in host.log(), f"{host.name} has opened a console or a gateway:\n{host.log()}"
        process.send_signal(signal.SIGINT)
        assert process.wait(PATIENCE) == 0, host.log()
    assert not running_parts(), "a program has outlived `qmesh up`"
    os.remove(f"{cellar.folder}/log")
    check_default_ports(cellar)
