"""A mesh where UDP is switched off, and a mesh with nothing but a web server between its hosts.

This needs openssl, curl and nginx.
"""

import json
import re
import subprocess
from pathlib import Path
from typing import Any

import pytest

from e2e.support.hosts import FOLDER, run_line
from e2e.support.mesh import Node
from e2e.support.paths import ROOT
from e2e.support.processes import Process, spawn
from e2e.support.waiting import wait

pytestmark = [pytest.mark.isolated, pytest.mark.usefixtures("without_udp")]

PAGE = ROOT / "docs/operate/networks.md"
# Each host shares a network only with the web server, which forwards no packets.
HOSTS = {"cellar": "10.0.1", "attic": "10.0.2"}


@pytest.fixture
def without_udp(router: None) -> None:
    run_line("nft add table inet cut")
    run_line("nft add chain inet cut leaving { type filter hook output priority 0 ; }")
    run_line("nft add rule inet cut leaving meta l4proto udp drop")


def start(name: str, *command: str) -> Node:
    log = FOLDER / f"{name}.log"
    return Node(spawn(log, *command, "-o", "json", stdout=subprocess.PIPE), log)


def test_first_steps() -> None:
    """Checks the README's demo and first call, and a browser that connects to the node's port."""
    demo = json.loads(run_line("qmesh demo -o json"))
    assert demo["verified"] is True and demo["failed"] == 0, f"the demo reports {demo}"
    start("dev", "qmesh", "dev", "--listen", "127.0.0.1:4433", "--console", "127.0.0.1:7433")
    for node in ("", "--node 127.0.0.1:4433"):
        answer = run_line(f'qmesh call echo.Echo/Say {{"text":"hello"}} {node}')
        assert json.loads(answer) == "hello", f"the first call gives {answer}"
    page = run_line("curl --silent --include --noproxy * http://127.0.0.1:4433/")
    assert page.startswith("HTTP/1.1 400") and "http://127.0.0.1:7433/" in page, f"a browser reads {page}"
    print("without UDP, the demo and the first call work")


def start_web_server() -> Process:
    """Starts nginx with the documented settings."""
    [server] = re.findall(r"^```nginx\n(.*?)^```$", PAGE.read_text(), re.MULTILINE | re.DOTALL)
    Path("nginx.conf").write_text(f"daemon off; master_process off; pid nginx.pid; events {{}} http {{ access_log off; {server} }}")
    return spawn(FOLDER / "nginx.log", "nginx", "-p", FOLDER, "-c", "nginx.conf", "-e", "nginx.log")


def start_host(name: str, service: str, *more: str) -> None:
    network = HOSTS[name]
    run_line(f"ip netns add {name}")
    run_line(f"ip link add to-{name} up type veth peer name eth0 netns {name}")
    run_line(f"ip addr add {network}.1/24 dev to-{name}")
    for setting in ("link set lo up", "link set eth0 up", f"addr add {network}.2/24 dev eth0", f"route add 10.0.0.1 via {network}.1"):
        run_line(f"ip -n {name} {setting}")
    run_line(f"qmesh ca issue {name}")
    # Each host has a data directory of its own. Otherwise the nodes would talk over their Unix sockets.
    host = ["ip", "netns", "exec", name, "unshare", "--mount", "sh", "-c", 'mount -t tmpfs tmpfs /mnt && exec "$@"', "sh"]
    node = f"qmesh serve {service} --cert {name}/{name}.pem --data-dir /mnt/data --web-authority web.pem"
    addresses = f"--listen ws://{network}.2:8080/{name} --advertise wss://10.0.0.1/{name}"
    start(name, *host, *node.split(), *addresses.split(), *more)


def ask(host: str, command: str) -> Any:
    return json.loads(run_line(f"qmesh {command} --node ws://{HOSTS[host]}.2:8080/{host} -o json"))


def paths(host: str) -> list[str]:
    return [node["path"] for node in ask(host, "nodes") if node.get("path")]


def test_web_server() -> None:
    run_line("qmesh ca init")
    run_line("ip addr add 10.0.0.1/32 dev lo")
    run_line("openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout web.key -out web.pem -subj /CN=web"
        " -addext subjectAltName=IP:10.0.0.1 -addext basicConstraints=CA:FALSE")
    start_host("cellar", "echo.Echo")
    start_host("attic", "clock.Clock", "--seed", "wss://10.0.0.1/cellar")
    for _ in range(2):
        wait("without nginx, the hosts have no session", lambda: paths("cellar") == paths("attic") == [], interval=0.1)
        nginx = start_web_server()
        # nginx terminates TLS, so the node behind it sees plain WebSocket.
        wait("the mesh forms through nginx", lambda: sorted(paths("cellar") + paths("attic")) == ["ws", "wss"], interval=0.1)
        text = "x" * 100_000
        assert ask("attic", f'call echo.Echo/Say {{"text":"{text}"}}') == text, "a text has changed on its way"
        assert ask("cellar", 'call clock.Clock/Wait {"millis":1}')["node"] == "attic", "attic does not answer"
        nginx.kill()
        nginx.wait()
    print("two hosts call each other through nginx over wss, also after its restart")
