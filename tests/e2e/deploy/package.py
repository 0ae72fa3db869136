#!/usr/bin/env python3
"""Tests the Debian package: it installs, its unit's command serves, and removing it leaves nothing behind.

    package.py QMESH BASE

QMESH is the binary. BASE is a directory with a root file system of this Debian release, as created by debootstrap; it is not modified.
Requires root. systemd does not run there, so the test starts the unit's command as systemd would.
"""

import glob
import json
import os
import re
import shlex
import signal
import subprocess
import sys
import tempfile
import time

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), ".."))
from failures import check

ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
INSIDE = "--inside"
PATIENCE = 20
UNIT = "/usr/lib/systemd/system/qmesh.service"
FILES = [
    "/usr/bin/qmesh",
    "/usr/share/man/man1/qmesh.1.gz",
    "/usr/share/man/man1/qmesh-serve.1.gz",
    "/usr/share/bash-completion/completions/qmesh",
    "/usr/share/zsh/vendor-completions/_qmesh",
    "/usr/share/fish/vendor_completions.d/qmesh.fish",
    "/usr/share/doc/qmesh/copyright",
    "/usr/share/doc/qmesh/LICENSES-OF-DEPENDENCIES",
    UNIT,
]


def run(*command: str, umask: int = 0o022) -> str:
    ended = subprocess.run(command, capture_output=True, text=True, timeout=120, umask=umask)
    check(ended.returncode == 0, f"{' '.join(command)}: exit code {ended.returncode}\n{ended.stdout}{ended.stderr}")
    return ended.stdout


def command_of_unit(host: str) -> tuple[list[str], dict[str, str]]:
    """Returns the command that systemd would start, and its environment."""
    with open(host + UNIT) as file:
        unit = file.read().replace("%S", "/var/lib").replace("%H", os.uname().nodename)
    variables = dict(shlex.split(line)[0].split("=", 1) for line in re.findall(r"^Environment=(.*)$", unit, re.MULTILINE))
    (start,) = re.findall(r"^ExecStart=(.*)$", unit, re.MULTILINE)
    words = [variables[word[1:]].split() if word.startswith("$") else [word] for word in start.split()]
    return [word for part in words for word in part], variables


def serve(host: str) -> None:
    """The unit's node starts, the installed CLI finds it, and it shuts down gracefully."""
    command, variables = command_of_unit(host)
    node = subprocess.Popen(["chroot", host, *command], env={**os.environ, **variables}, stderr=subprocess.PIPE, text=True)
    ask = ["chroot", host, "qmesh", "nodes", "--data-dir", "/var/lib/qmesh", "-o", "json"]
    end = time.monotonic() + PATIENCE
    while (asked := subprocess.run(ask, capture_output=True, text=True, timeout=60)).returncode:
        check(node.poll() is None and time.monotonic() < end, f"{shlex.join(command)} does not serve: {asked.stderr}")
        time.sleep(0.2)
    check(len(json.loads(asked.stdout)) == 1, asked.stdout)
    node.send_signal(signal.SIGTERM)
    _, said = node.communicate(timeout=PATIENCE)
    check(node.returncode == 0, f"the node ended with {node.returncode}: {said}")


def make(qmesh: str, folder: str) -> None:
    """Builds the release files under a strict umask, and checks that they are complete."""
    run(sys.executable, f"{ROOT}/services/cli/release/release.py", "--binary", qmesh, "--out", f"{folder}/out", umask=0o077)
    (archive,) = glob.glob(f"{folder}/out/*.tar.gz")
    run("sh", "-c", f"cd {folder}/out && sha256sum --check SHA256SUMS")
    packed = run("tar", "--list", "--file", archive)
    for file in ["bin/qmesh", "share/man/man1/qmesh.1", "lib/systemd/system/qmesh.service", "share/doc/qmesh/LICENSE-MIT"]:
        check(re.search(rf"/{file}$", packed, re.MULTILINE), f"the archive has no {file}")


def install(base: str, folder: str) -> None:
    """Runs in private namespaces."""
    run("ip", "link", "set", "lo", "up")
    (package,) = glob.glob(f"{folder}/out/*.deb")
    host = f"{folder}/host"
    for part in ["host", "changes"]:
        os.mkdir(f"{folder}/{part}")
    run("mount", "-t", "tmpfs", "tmpfs", f"{folder}/changes")
    for part in ["new", "work"]:
        os.mkdir(f"{folder}/changes/{part}")
    layers = f"lowerdir={base},upperdir={folder}/changes/new,workdir={folder}/changes/work"
    run("mount", "-t", "overlay", "overlay", "-o", layers, host)
    run("mount", "--rbind", "/dev", f"{host}/dev")
    run("mount", "-t", "proc", "proc", f"{host}/proc")
    # An installed Debian system can resolve its own host name.
    with open(f"{host}/etc/hosts", "w") as hosts:
        hosts.write(f"127.0.0.1 localhost\n127.0.1.1 {os.uname().nodename}\n")
    run("cp", package, f"{host}/qmesh.deb")
    run("chroot", host, "apt-get", "install", "--yes", "/qmesh.deb")
    missing = [file for file in FILES if not os.path.exists(host + file)]
    check(not missing, f"the package has no {missing}")
    serve(host)
    run("chroot", host, "apt-get", "purge", "--yes", "qmesh")
    left = [file for file in FILES if os.path.exists(host + file)]
    check(not left, f"the package leaves {left}")
    print("package: it is installed, its unit's command serves, and it is removed")


def main() -> None:
    if sys.argv[1] == INSIDE:
        install(*sys.argv[2:4])
        return
    qmesh, base = map(os.path.abspath, sys.argv[1:3])
    with tempfile.TemporaryDirectory() as folder:
        make(qmesh, folder)
        # Its mounts, processes and network are destroyed when it exits.
        unshare = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc", "--"]
        ended = subprocess.run([*unshare, sys.executable, os.path.abspath(__file__), INSIDE, base, folder], timeout=300)
    sys.exit(ended.returncode)


if __name__ == "__main__":
    main()
