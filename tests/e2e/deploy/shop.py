#!/usr/bin/env python3
"""Runs examples/shop: customers order and pay while each of its parts is killed and restarted. No request may fail, and nothing that was
confirmed may be lost.

    shop.py QMESH [ROUNDS]

QMESH is the binary. The shop runs through `qmesh up`, with an empty data directory, in a private network namespace where its ports
are free. This requires root, util-linux and iproute2. Before the customers start, the commands in docs/start/shop.md must print what the
page shows, and its code must be excerpts of the shop's files. Finally, the page's commands start it on three hosts.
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
import sys
import tempfile
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from concurrent import futures
from typing import Any

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), ".."))
sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "../manual"))
from failures import check, fail
from pages import excerpt_fault

ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
SHOP = os.path.join(ROOT, "examples/shop")
PAGE = os.path.join(ROOT, "docs/start/shop.md")
# The page's equivalent of what the caller of this script builds and `Shop` starts.
UP = "qmesh up --copies gateway=2 --restart always"
START = f"cd examples/shop\ncargo build\n{UP}\n"
FIRST_HOST = """\
qmesh up stock --listen 10.0.0.5:4433 &
qmesh ca invite attic --programs orders > attic.token
qmesh ca invite hall --programs gateway=2 > hall.token
"""
OTHER_HOST = "qmesh join - < attic.token\nqmesh up\n"
INSIDE = "--inside"
GATEWAYS = ["http://127.0.0.1:8080", "http://127.0.0.1:8081"]
PARTS = ["stock", "orders", "gateway"]
CUSTOMERS = 8
PIECES = 1_000_000
PATIENCE = 30


def wait(what: str, ready: Callable[[], object]) -> None:
    end = time.monotonic() + PATIENCE
    while not ready():
        check(time.monotonic() < end, f"{what}: not within {PATIENCE} s")
        time.sleep(0.05)


def enter() -> None:
    """Re-executes this program in a new network namespace."""
    unshare = ["unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc", "--"]
    os.execvp(unshare[0], [*unshare, sys.executable, os.path.abspath(__file__), INSIDE, *sys.argv[1:]])


def check_excerpts(page: str) -> None:
    """Checks that each code block is a known start, a transcript or an excerpt."""
    blocks = re.findall(r"^(?:<!-- excerpt of: (\S+) -->\n)?```(\w*)\n(.*?)^```$", page, re.MULTILINE | re.DOTALL)
    check({language for _, language, _ in blocks} >= {"console", "rs"}, "the page needs both commands and excerpts")
    for path, language, code in blocks:
        if language == "console" or (language == "sh" and code in (START, FIRST_HOST, OTHER_HOST)):
            continue
        check(path.startswith("examples/shop/"), f"this block needs `<!-- excerpt of: examples/shop/… -->` above it:\n{code}")
        if fault := excerpt_fault(path, code):
            fail(fault)


def shown_commands(page: str) -> Iterator[tuple[str, str]]:
    """Yields the page's commands that query the running shop, with their expected output."""
    for block in re.findall(r"^```console\n(.*?)^```$", page, re.MULTILINE | re.DOTALL):
        yield from re.findall(r"^\$ ([^\n]*)\n((?:(?!\$ )[^\n]*\n)*)", block, re.MULTILINE)


def compare(what: str, shown: str, real: str) -> None:
    # A program's output need not end with a newline.
    if shown.rstrip() != real.rstrip():
        lines = difflib.unified_diff(shown.splitlines(), real.splitlines(), "docs/start/shop.md", what, lineterm="")
        fail("\n".join(["the page shows something else:", *lines]))


class Shop:
    """`qmesh up` and its descendant processes."""

    def __init__(self, qmesh: str, folder: str) -> None:
        self.environment = os.environ | {
            "PATH": f"{os.path.dirname(os.path.abspath(qmesh))}:{os.environ['PATH']}",
            "QMESH_DATA_DIR": f"{folder}/mesh",
            "QMESH_STOCK_DATABASE": f"{folder}/stock.db",
        }
        self.log = f"{folder}/log"
        with open(self.log, "w") as log:
            # Use a new session, so that it can be signalled as a whole, as by Ctrl-C in a terminal.
            self.up = subprocess.Popen(UP.split(), cwd=SHOP, env=self.environment, stdout=log, stderr=log, start_new_session=True)

    def run(self, command: str) -> str:
        done = subprocess.run(command, shell=True, cwd=SHOP, env=self.environment, capture_output=True, text=True, timeout=60)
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

    def parts(self) -> dict[int, str]:
        """Returns the programs by process id. The PID namespace has no others."""
        names: dict[int, str] = {}
        for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
            try:
                with open(f"/proc/{pid}/stat") as file:
                    names[pid] = file.read().split("(", 1)[1].rsplit(") ", 1)[0]
            except OSError:
                continue
        return {pid: name for pid, name in names.items() if name in PARTS}

    def restart(self, pid: int, how: signal.Signals) -> None:
        """Stops a program, and waits until it has been replaced."""
        os.kill(pid, how)

        def replaced() -> bool:
            now = self.parts()
            return pid not in now and len(now) == len(GATEWAYS) + 2

        wait("a new program", replaced)

    def end(self) -> None:
        """Ctrl-C."""
        parts = self.parts()
        os.killpg(self.up.pid, signal.SIGINT)
        self.up.wait(PATIENCE)
        check(not any(os.path.exists(f"/proc/{pid}") for pid in parts), "`qmesh up` ends before its programs")
        with open(self.log) as log:
            check("exiting immediately" not in log.read(), "Ctrl-C does not let the programs end in order")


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
        check(response.endswith(status), f"{method} {path}: expected {status}, got {response}")


def every_part_fails(shop: Shop, customers: Customers) -> None:
    """Each program is killed once, and stopped gracefully once."""
    for how in (signal.SIGKILL, signal.SIGTERM):
        for pid in shop.parts():
            shop.restart(pid, how)
            customers.go_on()


class Host:
    """A network namespace on the bridge `lan`, with its own copy of the shop's directory."""

    def __init__(self, name: str, address: str, folder: str, search_path: str) -> None:
        self.name = name
        self.folder = f"{folder}/{name}"
        built = os.path.join(SHOP, os.environ.get("CARGO_TARGET_DIR", "target"))
        self.environment = os.environ | {"PATH": search_path, "CARGO_TARGET_DIR": built}
        os.mkdir(self.folder)
        for file in ("Procfile", "qmesh.toml"):
            shutil.copy(f"{SHOP}/{file}", self.folder)
        for step in (
            f"netns add {name}",
            f"link add name {name} up master lan type veth peer name eth0 netns {name}",
            f"-n {name} address add {address}/24 dev eth0",
            f"-n {name} link set eth0 up",
            f"-n {name} link set lo up",
        ):
            subprocess.run(["ip", *step.split()], check=True)

    def start(self, command: str) -> "subprocess.Popen[str]":
        # The mount hides the other hosts' directories, whose Unix sockets would bypass the network.
        line = f'mount --bind "$PWD" "$0" && cd "$0" && exec {command}'
        shell = ["ip", "netns", "exec", self.name, "sh", "-c", line, os.path.dirname(self.folder)]
        return subprocess.Popen(shell, cwd=self.folder, env=self.environment, stdout=subprocess.PIPE, text=True)

    def run(self, command: str) -> str:
        return self.start(command).communicate(timeout=60)[0]

    def up(self, command: str) -> "subprocess.Popen[str]":
        process = self.start(f"{command.removesuffix('&')} > log 2>&1")
        wait(f"{self.name} starts", lambda: "has started" in self.log() or process.poll() is not None)
        check(process.poll() is None, self.log())
        return process

    def log(self) -> str:
        with contextlib.suppress(FileNotFoundError), open(f"{self.folder}/log") as log:
            return log.read()
        return ""


def check_default_ports(host: Host) -> None:
    """The console and the gateway close, with their connections, when a node listens beyond loopback."""
    up = host.up("qmesh up stock --data-dir alone --gateway 0")
    console, gateway = (re.findall(rf"{name} +(http://\S+)", host.log())[0] for name in ("console", "gateway"))
    port = gateway.rsplit(":", 1)[1]
    request = r"GET /qmesh/health HTTP/1.1\r\nhost: localhost\r\n\r\n"
    connection = host.start(f"""bash -c 'exec 3<>/dev/tcp/127.0.0.1/{port}; printf "{request}" >&3; cat <&3'""")
    check(connection.stdout is not None and "HTTP" in connection.stdout.readline(), "the gateway does not answer")
    other = host.start("qmesh serve echo.Echo --data-dir alone --listen 10.0.0.5:0 --log error")
    connection.wait(PATIENCE)
    wait("both ports close", lambda: not host.run(f"curl -si {console} {gateway}"))
    for process in (other, up):
        process.terminate()
        process.wait(PATIENCE)


def on_three_hosts(shop: Shop, page: str, folder: str) -> None:
    # The names of the namespaces stay in this mount namespace.
    subprocess.run("mount -t tmpfs none /run && ip link add name lan up type bridge", shell=True, check=True)
    addresses = {"cellar": "10.0.0.5", "attic": "10.0.0.6", "hall": "10.0.0.7"}
    hosts = [Host(name, address, folder, shop.environment["PATH"]) for name, address in addresses.items()]
    cellar, attic, hall = hosts
    start, *invitations = FIRST_HOST.splitlines()
    running = [cellar.up(start)]
    for host, invitation in zip((attic, hall), invitations, strict=True):
        cellar.run(invitation)
        shutil.copy(f"{cellar.folder}/{host.name}.token", host.folder)
        join, start = OTHER_HOST.replace("attic", host.name).splitlines()
        host.run(join)
        running.append(host.up(start))
    wait("both gateways answer", lambda: all(hall.run(f"curl -s {url}/articles") == "[]" for url in GATEWAYS))
    for command, output in shown_commands(page):
        compare(command, output, (hall if command.startswith("curl") else cellar).run(command))
    nodes = cellar.run("qmesh nodes")
    check(len(re.findall(r"(?:attic|hall) .* (?:quic|tcp) ", nodes)) == 5, f"five nodes must use the network:\n{nodes}")
    for host, process in zip(hosts, running, strict=True):
        check("http://" not in host.log(), f"{host.name} has opened a console or a gateway:\n{host.log()}")
        process.send_signal(signal.SIGINT)
        check(process.wait(PATIENCE) == 0, host.log())
    check(not shop.parts(), "a program has outlived `qmesh up`")
    os.remove(f"{cellar.folder}/log")
    check_default_ports(cellar)


def main() -> None:
    if sys.argv[1] != INSIDE:
        enter()
    del sys.argv[1]
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    qmesh, rounds = sys.argv[1], int(sys.argv[2]) if len(sys.argv) > 2 else 1
    with open(PAGE) as file:
        page = file.read()
    check_excerpts(page)
    with tempfile.TemporaryDirectory() as folder:
        shop = Shop(qmesh, folder)
        try:
            shop.ask("GET", "/articles")
            for command, output in shown_commands(page):
                compare(command, output, shop.run(command))
            check_statuses(shop)
            shop.run(f"""qmesh call shop.Stock/Count '{{"article":{{"name":"lamp","cents":4900,"pieces":{PIECES}}}}}'""")
            customers = Customers(shop)
            customers.go_on()
            for _ in range(rounds):
                every_part_fails(shop, customers)
            customers.end()
            for path, order in customers.orders.items():
                kept = shop.ask("GET", path)
                check(kept == order and kept["paid"], f"{path} was answered as {order} and is {kept}")
            left = {article["name"]: article["pieces"] for article in shop.ask("GET", "/articles")}["lamp"]
            check(left == PIECES - len(customers.orders), f"{len(customers.orders)} of {PIECES} lamps were sold, and {left} are left")
            shop.end()
        except BaseException:
            with open(shop.log) as log:
                print(log.read()[-8000:], file=sys.stderr)
            with contextlib.suppress(ProcessLookupError):
                os.killpg(shop.up.pid, signal.SIGKILL)
            raise
        on_three_hosts(shop, page, folder)
    print(f"shop: {json.dumps({'orders': len(customers.orders), 'failed': 0, 'slowest_s': round(customers.slowest, 1)})}")


main()
