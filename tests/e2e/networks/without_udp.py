#!/usr/bin/env python3
"""A mesh where UDP is switched off, and a mesh with nothing but a web server between its hosts.

    without_udp.py QMESH

QMESH is the binary. This needs root, iproute2, nftables, openssl, curl and nginx. Everything runs in namespaces that end with this program.
"""

import json
import os
import re
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from namespaces import FOLDER, check

INSIDE = "--inside"
PATIENCE = 30
PAGE = Path(__file__).resolve().parents[2] / "docs/operate/networks.md"
# Each host shares a network only with the web server, which forwards no packets.
HOSTS = {"cellar": "10.0.1", "attic": "10.0.2"}


def wait(what: str, ready: Callable[[], object]) -> None:
    end = time.monotonic() + PATIENCE
    while not ready():
        check(time.monotonic() < end, f"{what}: not within {PATIENCE} s")
        time.sleep(0.1)


def run(line: str) -> str:
    done = subprocess.run(line.split(), stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=120)
    check(done.returncode == 0, f"{line}: {done.stderr}{done.stdout}")
    return done.stdout


def start(name: str, *command: str) -> Any:
    """Starts a node, and returns the information that it prints about itself."""
    with open(f"{name}.log", "ab") as log:
        process = subprocess.Popen([*command, "-o", "json"], stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=log)
    assert process.stdout
    said = process.stdout.readline()
    check(said, f"{name} does not start")
    return json.loads(said)


def check_first_steps() -> None:
    """Checks the README's demo and first call, and a browser that connects to the node's port."""
    run("nft add table inet cut")
    run("nft add chain inet cut leaving { type filter hook output priority 0 ; }")
    run("nft add rule inet cut leaving meta l4proto udp drop")
    demo = json.loads(run("qmesh demo -o json"))
    check(demo["verified"] is True and demo["failed"] == 0, f"the demo reports {demo}")
    start("dev", "qmesh", "dev", "--listen", "127.0.0.1:4433", "--console", "127.0.0.1:7433")
    for node in ("", "--node 127.0.0.1:4433"):
        answer = run(f'qmesh call echo.Echo/Say {{"text":"hello"}} {node}')
        check(json.loads(answer) == "hello", f"the first call gives {answer}")
    page = run("curl --silent --include --noproxy * http://127.0.0.1:4433/")
    check(page.startswith("HTTP/1.1 400") and "http://127.0.0.1:7433/" in page, f"a browser reads {page}")
    print("without UDP, the demo and the first call work")


def start_web_server() -> subprocess.Popen[bytes]:
    """Starts nginx with the documented settings."""
    [server] = re.findall(r"^```nginx\n(.*?)^```$", PAGE.read_text(), re.MULTILINE | re.DOTALL)
    Path("nginx.conf").write_text(f"daemon off; master_process off; pid nginx.pid; events {{}} http {{ access_log off; {server} }}")
    return subprocess.Popen(["nginx", "-p", FOLDER, "-c", "nginx.conf", "-e", "nginx.log"])


def start_host(name: str, service: str, *more: str) -> None:
    network = HOSTS[name]
    run(f"ip netns add {name}")
    run(f"ip link add to-{name} up type veth peer name eth0 netns {name}")
    run(f"ip addr add {network}.1/24 dev to-{name}")
    for setting in ("link set lo up", "link set eth0 up", f"addr add {network}.2/24 dev eth0", f"route add 10.0.0.1 via {network}.1"):
        run(f"ip -n {name} {setting}")
    run(f"qmesh ca issue {name}")
    # Each host has a data directory of its own. Otherwise the nodes would talk over their Unix sockets.
    host = ["ip", "netns", "exec", name, "unshare", "--mount", "sh", "-c", 'mount -t tmpfs tmpfs /mnt && exec "$@"', "sh"]
    node = f"qmesh serve {service} --cert {name}/{name}.pem --data-dir /mnt/data --web-authority web.pem"
    addresses = f"--listen ws://{network}.2:8080/{name} --advertise wss://10.0.0.1/{name}"
    start(name, *host, *node.split(), *addresses.split(), *more)


def ask(host: str, command: str) -> Any:
    return json.loads(run(f"qmesh {command} --node ws://{HOSTS[host]}.2:8080/{host} -o json"))


def paths(host: str) -> list[str]:
    return [node["path"] for node in ask(host, "nodes") if node.get("path")]


def check_web_server() -> None:
    run("ip addr add 10.0.0.1/32 dev lo")
    run("openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout web.key -out web.pem -subj /CN=web"
        " -addext subjectAltName=IP:10.0.0.1 -addext basicConstraints=CA:FALSE")
    start_host("cellar", "echo.Echo")
    start_host("attic", "clock.Clock", "--seed", "wss://10.0.0.1/cellar")
    for _ in range(2):
        wait("without nginx, the hosts have no session", lambda: paths("cellar") == paths("attic") == [])
        nginx = start_web_server()
        # nginx terminates TLS, so the node behind it sees plain WebSocket.
        wait("the mesh forms through nginx", lambda: sorted(paths("cellar") + paths("attic")) == ["ws", "wss"])
        text = "x" * 100_000
        check(ask("attic", f'call echo.Echo/Say {{"text":"{text}"}}') == text, "a text has changed on its way")
        check(ask("cellar", 'call clock.Clock/Wait {"millis":1}')["node"] == "attic", "attic does not answer")
        nginx.kill()
        nginx.wait()
    print("two hosts call each other through nginx over wss, also after its restart")


def main() -> None:
    if sys.argv[1] != INSIDE:
        unshare = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", "--"]
        os.execvp(unshare[0], [*unshare, sys.executable, __file__, INSIDE, *sys.argv[1:]])
    os.environ["PATH"] = f"{Path(sys.argv[2]).resolve().parent}:{os.environ['PATH']}"
    run("mount -t tmpfs tmpfs /run")
    run("ip link set lo up")
    FOLDER.mkdir()
    os.chdir(FOLDER)
    check_first_steps()
    check_web_server()


if __name__ == "__main__":
    main()
