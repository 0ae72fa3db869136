"""Installs the Debian package, runs its unit's command, and removes it. test_package.py runs this in private namespaces.

    python -m e2e.deploy.installation BASE FOLDER

BASE is a root file system of this Debian release, which is not modified. The package is in FOLDER/out. systemd does not run
there, so this starts the unit's command as systemd would.
"""

import glob
import json
import os
import re
import shlex
import sys

from e2e.support.isolation import isolate_program
from e2e.support.processes import Processes, attempt, run, stop
from e2e.support.waiting import wait_for_value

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
    ask = ["chroot", host, "qmesh", "nodes", "--data-dir", "/var/lib/qmesh", "-o", "json"]
    with Processes() as processes:
        node = processes.start("node", "chroot", host, *command, variables=variables)
        asked = wait_for_value(
            f"{shlex.join(command)} serves",
            lambda: attempt(*ask, timeout=60),
            lambda asked: asked.returncode == 0 or node.poll() is not None,
            PATIENCE,
            interval=0.2,
        )
        assert asked.returncode == 0, f"{shlex.join(command)} does not serve: {asked.stderr}"
        assert len(json.loads(asked.stdout)) == 1, asked.stdout
        code = stop(node, seconds=PATIENCE)
        assert code == 0, f"the node ended with {code}"


def install(base: str, folder: str) -> None:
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
    assert not missing, f"the package has no {missing}"
    serve(host)
    run("chroot", host, "apt-get", "purge", "--yes", "qmesh")
    left = [file for file in FILES if os.path.exists(host + file)]
    assert not left, f"the package leaves {left}"


if __name__ == "__main__":
    isolate_program()
    os.umask(0o022)
    install(*sys.argv[1:])
